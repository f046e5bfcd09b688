"""Tests for `coord once run` and `coord once ls`: a command runs once per key."""

import math
import os
import select
import signal
import socket
import threading
from collections.abc import Iterator
from pathlib import Path

import pytest

import coord
from coord._extensions.jobs.operations import cancel
from coord._extensions.jobs.recorder import RunRecorder
from coord._extensions.jobs.store import CoordinatorStore
from coord._features.calls.caller import caller_of
from coord._features.config.config_map import Transaction
from coord.cli.jobs import once as once_commands
from coord.cli.locks.supervisor import Supervisor
from support.command_line import error_line, output, parsed, run, run_forked
from support.waiting import until


@pytest.fixture
def node(workdir: Path) -> Iterator[coord.Node]:
    with coord.Node("a", data_dir=workdir / "d", registry=None) as node:
        yield node


def once(workdir: Path, *arguments: str, key: str = "monday", command: str = "echo $COORD_JOB_KEY") -> tuple[int, str]:
    done = run_forked("once", "run", *arguments, "report", key, "-d", str(workdir / "d"), "--", "sh", "-c", command)
    return done.returncode, done.stdout + done.stderr


def test_ls_skips_values_that_are_not_records(node: coord.Node, workdir: Path) -> None:
    node.once("report", key="monday")(lambda: None)()
    node.config["coord/once/report/text"] = "not a record"
    node.config["coord/once/report/dict"] = {"state": "done"}
    assert [run["key"] for run in parsed("once", "ls", "-d", str(workdir / "d"))] == ["monday"]
    assert len(output("once", "ls", "-d", str(workdir / "d")).splitlines()) == 2


def test_the_library_and_the_command_share_records(node: coord.Node, workdir: Path) -> None:
    job = node.once("report", key="monday")(lambda: "done by the library")
    assert once(workdir) == (0, "monday\n")
    assert job.run().outcome == "done"
    assert job(key="sunday") == "done by the library"
    assert once(workdir, key="sunday") == (0, "")


def test_a_failed_job_backs_off_and_is_given_up(node: coord.Node, workdir: Path) -> None:
    assert once(workdir, "--retry", "0", command="exit 7") == (7, "")
    assert once(workdir, "--retry", "600", command="exit 7") == (7, "")
    assert once(workdir) == (0, ""), "the job must be in its retry delay"
    (record,) = parsed("once", "ls", "report", "-d", str(workdir / "d"))
    assert (record["state"], record["tries"], record["error"]) == ("failed", 2, "exit code 7")
    del node.config["coord/once-rests/report/monday"]
    assert once(workdir, "--attempts", "2") == (0, ""), "the job must have used up its attempts"
    assert once(workdir) == (0, "monday\n")


@pytest.fixture
def lost(node: coord.Node, monkeypatch: pytest.MonkeyPatch) -> list[str]:
    """A list of job states. The next write of a record in such a state succeeds, but its response is lost."""
    states: list[str] = []
    commit = Transaction.commit

    def commit_and_lose(transaction: Transaction) -> int:
        revision = commit(transaction)
        state = node.config["coord/once/report/monday"]["state"]
        if state in states:
            states.remove(state)
            raise coord.OutcomeUnknown("the answer was lost")
        return revision

    monkeypatch.setattr(Transaction, "commit", commit_and_lose)
    return states


def test_a_run_is_done_if_only_the_response_to_its_last_write_was_lost(
    node: coord.Node, workdir: Path, lost: list[str]
) -> None:
    lost.append("done")
    assert once(workdir) == (0, "monday\n")
    assert not lost and once(workdir) == (0, "")


def test_nothing_runs_before_its_start_is_recorded(node: coord.Node, workdir: Path, lost: list[str]) -> None:
    lost.append("running")
    code, said = once(workdir)
    assert code == 3 and "was not started" in said and "monday" not in said
    assert once(workdir) == (0, "monday\n")


@pytest.fixture
def spared() -> Iterator[None]:
    """Ignore SIGTERM, so that a signal that arrives after the command has returned does not end pytest."""
    before = signal.signal(signal.SIGTERM, lambda number, frame: None)
    yield
    signal.signal(signal.SIGTERM, before)


def test_sigterm_interrupts_the_retries_to_record_the_result(
    node: coord.Node, workdir: Path, spared: None, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The retry delay is infinite, so only the signal can end the command."""
    monkeypatch.setattr(once_commands, "_PAUSE_SECONDS", math.inf)
    runs = workdir / "runs"

    def interrupt() -> None:
        until(runs.exists, "the command runs")
        node.stop()
        os.kill(os.getpid(), signal.SIGTERM)

    interrupting = threading.Thread(target=interrupt)
    interrupting.start()
    command = ("sh", "-c", f"touch {runs}; exec sleep 600")
    done = run("once", "run", "report", "monday", "-d", str(workdir / "d"), "--", *command)
    interrupting.join()
    assert done.returncode == 1 and "was terminated by coord, and its result could not be recorded" in done.stderr


def test_invalid_arguments_are_rejected(node: coord.Node, workdir: Path) -> None:
    at = ("-d", str(workdir / "d"))
    assert "--attempts must be at least 1, got 0" in error_line(
        2, "once", "run", "--attempts", "0", "report", "monday", *at, "--", "true"
    )
    assert "key=''" in error_line(2, "once", "run", "report", "", *at, "--", "true")
    assert "no-such-command" in error_line(127, "once", "run", "report", "monday", *at, "--", "no-such-command")


def test_a_run_that_is_cancelled_while_its_start_is_recorded_does_not_start(
    node: coord.Node, workdir: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    begin, supervise, supervisors = RunRecorder.begin, Supervisor.run, []

    def begin_and_cancel(recorder: RunRecorder) -> str:
        outcome = begin(recorder)
        cancel(CoordinatorStore(caller_of(node)), "report", "an operator")
        connection = supervisors[0]._client._socket
        until(lambda: select.select([connection], [], [], 0)[0] and b"lost" in connection.recv(4096, socket.MSG_PEEK))
        return outcome

    monkeypatch.setattr(RunRecorder, "begin", begin_and_cancel)
    monkeypatch.setattr(Supervisor, "run", lambda self: supervisors.append(self) or supervise(self))
    done = run("once", "run", "report", "monday", "-d", str(workdir / "d"), "--", "touch", str(workdir / "ran"))
    assert done.returncode == 1 and "was not started because its lock was lost" in done.stderr
    assert not (workdir / "ran").exists()
