"""The locks of a worker that was killed on this machine pass on without a wait for its session."""

import os
import subprocess
import sys
from contextlib import ExitStack
from copy import deepcopy
from unittest.mock import Mock

import pytest

import coord
from coord._backends.postgres.neighbours import Neighbours
from coord._features.calls.caller import caller_of
from coord._host import processes
from support.waiting import MAX_WAIT, until

_HOLDER = """
import sys, coord
here = coord.connect(sys.argv[1], group=sys.argv[2], options=coord.Options(session_ttl=300), timeout=60)
hold = here.lock("x").acquire()
print("held", flush=True)
sys.stdin.read()
"""
_EXEC = "import os; os.execvp('sh', ['sh', '-c', 'echo held; read line'])"


@pytest.fixture
def hold(url, group, connect, monkeypatch, tmp_path):
    """Return a function that starts a holder. By default, its session lasts longer than any test waits."""
    monkeypatch.setenv("TMPDIR", str(tmp_path))
    connect().stop()  # creates the group with the default TTL
    with ExitStack() as stack:

        def start(*arguments):
            command = [sys.executable, *(arguments or ("-c", _HOLDER, url, group))]
            child = stack.enter_context(subprocess.Popen(command, stdin=-1, stdout=-1, text=True))
            stack.callback(child.kill)
            assert child.stdout.readline() == "held\n"
            return child

        yield start


def kill(child):
    child.kill()
    child.wait()


def closings(here, neighbours, now):
    loop = caller_of(here).running_loop()
    return loop.call(lambda: neighbours.closings(loop.engine.machine, now), MAX_WAIT)


def test_a_running_worker_gets_the_lock(hold, connect):
    holder = hold()
    lock = connect(options=coord.Options(default_timeout=MAX_WAIT)).lock("x")
    assert lock.acquire(blocking=False) is None
    kill(holder)
    assert lock.acquire(timeout=MAX_WAIT)


@pytest.mark.parametrize(("ending", "level"), [("", "INFO"), (".release(); here.config['done'] = True", "DEBUG")])
def test_an_exit_is_announced_only_if_it_leaves_a_lock(ending, level, hold, connect, url, group, caplog):
    caplog.set_level("DEBUG", "coord.session")
    kill(hold("-c", _HOLDER.replace(".acquire()", f".acquire(){ending}"), url, group))
    connect()
    until(lambda: "Ending the session" in caplog.text, "the end of the session")
    assert {record.levelname for record in caplog.records if "Ending the session" in record.getMessage()} == {level}


def test_a_poll_reads_the_status_of_the_blocking_holder_and_of_one_other_process(hold, connect, monkeypatch):
    holder = hold()
    clients = [connect(options=coord.Options(default_timeout=MAX_WAIT)) for _ in range(3)]
    for client in clients:
        assert client.lock("x").acquire(blocking=False) is None
    loop = caller_of(clients[-1]).running_loop()
    machine = loop.call(lambda: deepcopy(loop.engine.machine), MAX_WAIT)
    neighbours = Neighbours(0, lambda: ["x"])
    assert not neighbours.closings(machine, 0)
    for client in clients:
        client.stop()  # their own polls must not be counted
    holder.kill()
    os.waitid(os.P_PID, holder.pid, os.WEXITED | os.WNOWAIT)  # leaves a zombie
    monkeypatch.setattr(processes, "_READING_SECONDS", MAX_WAIT)
    monkeypatch.setattr(processes, "_status", status := Mock(wraps=processes._status))
    for now in range(1, 21):
        assert len(neighbours.closings(machine, now)) == 1
    assert status.call_count == 2 * 20


def test_the_first_attempt_after_a_restart_succeeds(hold, connect):
    kill(hold())
    assert connect(options=coord.Options(default_timeout=MAX_WAIT)).lock("x").acquire(blocking=False)


def test_the_lock_is_kept_if_the_file_was_cleaned_up(hold, connect, tmp_path):
    holder = hold()
    (file,) = tmp_path.glob("coord-alive*/*")
    here = connect(options=coord.Options(default_timeout=MAX_WAIT))
    neighbours = Neighbours(0)
    assert not closings(here, neighbours, 0)
    file.unlink()
    kill(holder)
    assert not closings(here, neighbours, 1)
    assert here.lock("x").acquire(blocking=False) is None


def test_the_lock_is_kept_if_its_holder_only_closed_the_file(hold, connect, url, group):
    hold("-c", _HOLDER.replace('print("held", flush=True)', _EXEC), url, group)
    assert connect(options=coord.Options(default_timeout=MAX_WAIT)).lock("x").acquire(blocking=False) is None


def test_a_command_leaves_no_proof_because_its_program_may_outlive_it(hold, url, group, tmp_path):
    at = "--endpoints", url, "--group", group
    command = hold("-m", "coord", "lock", "run", *at, "x", "--", "sh", "-c", "echo held; read line")
    assert not list(tmp_path.glob("coord-alive*/*"))
    command.communicate("\n")


def test_a_worker_runs_without_a_writable_directory(connect, monkeypatch, tmp_path):
    monkeypatch.setenv("TMPDIR", str(tmp_path / "missing"))
    assert connect().lock("x").acquire(timeout=MAX_WAIT)
