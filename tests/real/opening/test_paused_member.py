"""The messages, and the wait of the other workers, while the worker that runs a host's member is paused."""

import re
import signal
import socket
from contextlib import ExitStack, suppress
from dataclasses import replace
from pathlib import Path

import pytest

import coord
from coord._backends import host_selector
from coord._backends.control import client
from coord._backends.control.listener import address_in
from coord._consensus.storage import holder
from coord._features.calls import outage_monitor
from coord._host.processes import can_inspect_processes, is_paused
from coord.cli.cluster import status
from coord.cli.diagnostics.checks import MemberSetup, check_response
from coord.transports import hangup
from support.command_line import error_line
from support.fork_server import ForkedProcess
from support.node_group import STEADY
from support.waiting import MAX_WAIT, until

pytestmark = pytest.mark.skipif(not can_inspect_processes(), reason="platform: needs /proc")

_WORKER = """
import sys, coord
options = coord.Options(default_timeout=60)
with coord.open(data_dir=sys.argv[1], options=options, registry=None, mode="thread", timeout=60) as here:
    here.config["key"] = 1
    print(flush=True)
    sys.stdin.read()
"""


@pytest.fixture
def worker(directory):
    """The process that runs the member."""
    with ForkedProcess("-c", _WORKER, directory, stderr=None) as process:
        try:
            assert process.stdout.readline()
            yield process
        finally:
            process.kill()


def pause(worker):
    """Pause the worker, and return the expected advice."""
    worker.pause()
    assert is_paused(worker.pid)
    return f"is paused, so resume it with `kill -CONT {worker.pid}` or end it with `kill -KILL {worker.pid}`"


def error_of(function, *arguments, **keywords):
    with pytest.raises(coord.Unavailable) as caught:
        function(*arguments, **keywords)
    return str(caught.value)


def test_commands_name_the_process(worker, directory, monkeypatch):
    monkeypatch.setattr(status, "_REPLY_SECONDS", 0.1)
    monkeypatch.setattr(client, "MARGIN_SECONDS", 0.1)
    monkeypatch.setattr("coord.cli.connection.takeover._TAKEOVER_SECONDS", 0.1)
    advice = pause(worker)
    assert advice in error_line(5, "status", "-d", str(directory))
    assert advice in error_line(5, "get", "key", "--timeout", "0.1", "-d", str(directory))
    assert advice in check_response(MemberSetup(str(directory), control_error=client.CommandError("silent"))).fix
    with suppress(BlockingIOError):
        while True:  # until the backlog is full, as after many checks by a monitoring script
            with socket.socket(socket.AF_UNIX) as connection:
                connection.setblocking(False)
                connection.connect(address_in(str(directory), listen=False).path)
    assert advice in error_line(1, "status", "-d", str(directory))


@pytest.mark.parametrize("remedy", ["SIGCONT", pytest.param("SIGKILL", marks=pytest.mark.slow)])
def test_workers_name_the_process(remedy, worker, directory, monkeypatch, caplog):
    monkeypatch.setattr(outage_monitor, "OUTAGE_SECONDS", 0.0)
    monkeypatch.setattr(outage_monitor, "_STARTUP_SECONDS", 0.0)
    settings = {"data_dir": directory, "registry": None, "mode": "thread"}
    with (
        coord.open(**settings, options=replace(STEADY, session_ttl=3.0), timeout=MAX_WAIT) as here,
        ExitStack() as stack,
    ):
        advice = pause(worker)
        until(lambda: advice in error_of(here.config.get, "key", linearizable=True, timeout=0.1), "a call's error")
        until(lambda: advice in error_of(coord.open, **settings, options=STEADY, timeout=0.2), "a start's error")
        lazy = coord.from_env(**settings, options=STEADY)
        stack.callback(lazy.stop)
        starting = re.compile(f"still starting.*{advice}")
        until(lambda: starting.search(error_of(lazy.config.get, "key", timeout=0.1)), "the first call's error")
        until(lambda: any(advice in line and "cannot use" in line for line in caplog.messages), "the warning")
        worker.send_signal(getattr(signal, remedy))
        assert here.config.get("key", linearizable=True, timeout=MAX_WAIT) == 1


@pytest.mark.parametrize("remedy", ["SIGCONT", "SIGKILL", "stop"])
def test_a_waiting_worker_neither_polls_nor_dials(remedy, worker, directory, monkeypatch):
    # Without these two fallbacks, only an event can end the wait.
    monkeypatch.setattr(hangup, "_CHECK_SECONDS", 10 * MAX_WAIT)
    monkeypatch.setattr(host_selector, "_SILENT_REDIAL_SECONDS", 10 * MAX_WAIT)
    monkeypatch.setattr("coord._client.remote.member_selector.WELCOME_TIMEOUT", 0.5)
    options = replace(STEADY, session_ttl=3.0)
    with coord.open(data_dir=directory, registry=None, mode="thread", options=options, timeout=MAX_WAIT) as here:
        own, remote = here._backend._host, here._backend._view.remote
        pause(worker)
        until(lambda: remote.connection.selector._next_at > remote.now + MAX_WAIT, "the end of the dialling")
        before = own._fruitless, remote.counters.frames_sent
        iterations = remote.counters.iterations
        until(lambda: remote.counters.iterations > iterations + 1, "two wake-ups of the client")
        assert (own._fruitless, remote.counters.frames_sent) == before
        if remedy != "stop":
            worker.send_signal(getattr(signal, remedy))
            assert here.config.get("key", linearizable=True, timeout=MAX_WAIT) == 1
    until(lambda: not own._thread.is_alive(), "the end of the host's thread")


def test_only_a_verified_holder_is_called_paused(worker, directory):
    path = str(directory)
    condition = "runs the member, so resume or end that process if it is paused or hangs"
    assert holder.holder_advice(path) == f"process {worker.pid} {condition}"
    with ForkedProcess("-c", "input()") as other:
        try:
            pause(other)
            # The holder's PID in its own container belongs to an unrelated process here.
            Path(path, "LOCK").write_text(f"{other.pid}\n")
            assert holder.holder_advice(path) == f"process {other.pid} (possibly of another container) {condition}"
            worker.kill()
            worker.wait()
            assert holder.holder_advice(path) == ""
        finally:
            other.kill()
