"""Commands in an elastic group: their `session_ttl`, and the status of a process that has not joined the group."""

import json
import sys
from pathlib import Path
from typing import Any

import pytest

import coord
from coord._backends.settings import Settings
from coord._consensus.machine import commands
from coord._features.calls.caller import Caller, caller_of
from coord._logs import logs
from coord._member import leader_tasks
from coord.cli.connection.in_process import InProcessConnection, start_client
from support.command_line import error_line, run, run_process
from support.ports import free_addresses
from support.waiting import MAX_WAIT, until

SHORT = coord.Options(heartbeat=0.05, election_timeout=(0.5, 1.0), session_ttl=8.0, default_timeout=MAX_WAIT)


def start(directory: Path, address: str, **more: Any) -> coord.Client:
    arguments = {"seeds": [address], "bind": address, "expect": 1, "mode": "thread", "registry": None}
    return coord.open("a", data_dir=directory, options=SHORT, timeout=MAX_WAIT, **arguments, **more)


@pytest.mark.parametrize(("voters", "ttl"), [(None, 10.0), (3, 8.0)])
def test_attaching_does_not_wait_for_a_session(tmp_path, monkeypatch, voters, ttl):
    address = next(free_addresses())
    with start(tmp_path, address, voters=voters) as worker:
        worker.config["key"] = 1
        monkeypatch.setattr(Caller, "await_session", lambda *_: pytest.fail("the command waited for a session"))
        with InProcessConnection.owning(start_client(Settings(endpoints=address), None)) as attached:
            assert caller_of(attached.node).options.session_ttl == ttl


def test_a_command_does_not_warn_about_the_ttl_that_it_replaces(tmp_path, monkeypatch, caplog):
    close = InProcessConnection.close

    def close_after_refusal(attached: InProcessConnection) -> None:
        session = caller_of(attached.node).running_loop().engine.own
        until(lambda: session.refusal or session.is_open, "the reply to the request for a session")
        close(attached)

    monkeypatch.setattr(InProcessConnection, "close", close_after_refusal)
    address = next(free_addresses())
    with start(tmp_path, address, voters=3) as worker:
        worker.config["key"] = 1
        InProcessConnection.owning(start_client(Settings(endpoints=address), None)).close()
    logs.flush(MAX_WAIT)
    assert "cannot open a session" not in caplog.text


def test_once_runs_in_a_group_of_one_with_a_short_ttl(tmp_path, monkeypatch):
    def session_ttls(key: str) -> list[float]:
        listing = f"{sys.executable} -m coord session ls -d {tmp_path} -o json"
        done = run_process("once", "run", "report", key, "-d", str(tmp_path), "--", "sh", "-c", listing)
        assert (done.returncode, done.stderr) == (0, "")
        return [session["ttl"] for session in json.loads(done.stdout) if session["locks"]]

    # Start the group without its wait for the first lock.
    monkeypatch.setattr(leader_tasks, "gate_command", lambda *_, **__: commands.set_epoch(1))
    with start(tmp_path, next(free_addresses()), voters=3) as worker:
        worker.config["key"] = 1
        with worker.lock("first", timeout=MAX_WAIT):
            pass
        assert session_ttls("while the application runs") == [8.0]
    assert session_ttls("while it is stopped") == [8.0]


def test_status_shows_what_a_new_process_waits_for(tmp_path):
    addresses = free_addresses()
    own, absent = next(addresses), next(addresses)
    with coord.open("a", data_dir=tmp_path, seeds=[own, absent], bind=own, voters=3, registry=None, timeout=MAX_WAIT):
        until(
            lambda: "a: this member is waiting" in run("status", "-d", str(tmp_path)).stdout,
            "the status has the reason",
        )
        assert "has not joined its group: this member is waiting" in error_line(3, "members", "-d", str(tmp_path))
