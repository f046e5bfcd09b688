"""A command's program continues when the worker that runs the member exits."""

import json
import signal
import sys
from argparse import Namespace
from contextlib import ExitStack

import pytest

import coord
from coord._backends.control.client import ControlClient
from coord.cli.connection.selection import Selection
from coord.cli.connection.takeover import is_standby
from support.command_line import Process, output
from support.ports import free_addresses
from support.waiting import MAX_WAIT, until

#: A pause of the machine must not end a program.
OPTIONS = coord.Options(session_ttl=25.0)
COMMANDS = {"x": "lock run x", "once:x": "once run x monday", "election:leader": "run-if-leader --once"}


def start_programs(stack, directory, flag, **variables):
    program = f"echo started; until [ -e {flag} ]; do sleep 0.05; done"
    commands = []
    for words in COMMANDS.values():
        commands.append(Process(*words.split(), "-d", str(directory), "--", "sh", "-c", program, **variables))
        stack.callback(commands[-1].end, signal.SIGKILL)
        commands[-1].wait_for("started")
    return commands


def holders(directory):
    return [(row[0], *row[3:5]) for row in map(str.split, output("lock", "ls", "-d", str(directory)).splitlines()[1:])]


def test_on_one_machine(workdir):
    directory = workdir / "d"
    with ExitStack() as stack:
        with coord.open("web", data_dir=directory, registry=None, options=OPTIONS) as worker:
            worker.wait_ready(MAX_WAIT)
            commands = start_programs(stack, directory, workdir / "flag")
            before = holders(directory)
        assert {name: owner for name, owner, _ in before} == dict.fromkeys(COMMANDS, "web")
        until(lambda: is_standby(str(directory)), "a command runs the member")
        with coord.open("web", data_dir=directory, registry=None, options=OPTIONS) as worker:
            until(lambda: worker.status().role == "leader", "the application runs the member again")
            assert holders(directory) == before
            (workdir / "flag").touch()
            assert [command.wait() for command in commands] == [0, 0, 0]
            assert holders(directory) == []


@pytest.mark.parametrize("has_own_session", [True, False])
def test_the_listings_identify_each_command(workdir, monkeypatch, has_own_session):
    monkeypatch.setattr("coord._reporting.work_problems.LONG_WAIT_SECONDS", 0.0)
    directory = str(workdir / "d")
    start = coord.open if has_own_session else coord.Node
    with start("web", data_dir=directory, registry=None, options=OPTIONS) as here, ExitStack() as stack:
        here.wait_ready(MAX_WAIT)
        commands = start_programs(stack, directory, workdir / "flag")
        pids = [one.process.pid if has_own_session or sys.platform == "linux" else None for one in commands]
        here.lock("own").acquire(timeout=MAX_WAIT)
        locks = json.loads(output("lock", "ls", "-d", directory, "-o", "json"))
        found = {lock["name"]: (one.get("command"), one.get("pid")) for lock in locks for one in lock["holders"]}
        assert found == {
            "x": ("coord lock run", pids[0]),
            "once:x": ("coord once run", pids[1]),
            "election:leader": ("coord run-if-leader", pids[2]) if has_own_session else (None, None),
            "own": (None, None),
        }
        label = "coord lock run" + (f", PID {pids[0]}" if pids[0] else "")
        assert output("lock", "ls", "x", "-d", directory).rstrip().endswith(label)
        assert here.election("leader").leader().value is None

        waiter = Process("lock", "run", "x", "-d", directory, "--", "true")
        stack.callback(waiter.end, signal.SIGKILL)
        status = until(lambda: "lock wait" in (text := output("status", "-d", directory)) and text)
        assert f"for web ({label}). If the command hangs or was forgotten, stop it" in status
        if has_own_session:
            assert f"web (coord run-if-leader, PID {pids[2]})" in status
            assert f"coord run-if-leader, PID {pids[2]}" in output("election", "ls", "-d", directory)
        (workdir / "flag").touch()
        assert [command.wait() for command in (*commands, waiter)] == [0] * 4


@pytest.mark.slow
@pytest.mark.parametrize("has_key", [True, False])
def test_on_three_machines(workdir, has_key):
    """Without the key, the command cannot reach the other members, so it needs the next worker."""
    key = str(workdir / "key")
    output("keygen", key)
    peers = dict(zip("abc", free_addresses(), strict=False))
    shared = {"peers": peers, "keys": coord.Keys.load(key), "registry": None, "options": OPTIONS}
    with ExitStack() as stack:
        others = [stack.enter_context(coord.Node(n, bind=peers[n], data_dir=workdir / n, **shared)) for n in "bc"]
        with coord.open("a", bind=peers["a"], data_dir=workdir / "a", **shared) as worker:
            worker.wait_ready(MAX_WAIT)
            commands = start_programs(stack, workdir / "a", workdir / "flag", COORD_KEY=key if has_key else "")
        if not has_key:
            stack.enter_context(coord.open("a", bind=peers["a"], data_dir=workdir / "a", **shared))
        (workdir / "flag").touch()
        others[0].lock("x").acquire(timeout=MAX_WAIT).release()
        assert [command.wait() for command in commands] == [0, 0, 0]
        assert not any("Retrying" in command.errors for command in commands)


def test_a_command_does_not_keep_an_elastic_group_alive(workdir):
    """New hosts could not find the command's member. They would form another group, which grants the same locks."""
    address = next(free_addresses())
    directory = workdir / "d"
    elastic = {"bind": address, "seeds": [address], "voters": 3, "expect": 1}
    with ExitStack() as stack:
        with coord.open("a", data_dir=directory, registry=None, **elastic) as worker:
            worker.wait_ready(MAX_WAIT)
            command = stack.enter_context(join(directory)).node
        with pytest.raises(coord.Unavailable):
            command.config.get("x", linearizable=True, timeout=1.0)
        assert not is_standby(str(directory))
        command.stop(0.0)


def join(directory):
    return Selection(Namespace(data_dir=str(directory), timeout=MAX_WAIT)).connect_for_program()


def test_the_lease_is_the_applications_even_if_its_only_member_is_still_starting(workdir, monkeypatch):
    call = ControlClient.call
    options = coord.Options(session_ttl=20.0, session_grace=100.0, clock_drift=0.1)
    with coord.open("web", data_dir=workdir / "d", registry=None, options=options) as worker:
        worker.wait_ready(MAX_WAIT)
        monkeypatch.setattr(ControlClient, "call", lambda *arguments: call(*arguments) | {"quorum_ok": False})
        with join(workdir / "d") as connection:
            assert connection.node.options == options


@pytest.mark.parametrize(("cause", "code", "state"), [("signal", 0, "done"), ("member stops", 1, "failed")])
def test_a_terminated_program_that_exits_with_0_is_done_only_after_a_signal(workdir, monkeypatch, cause, code, state):
    job = ("once", "run", "x", "monday", "-d", str(workdir / "d"), "--")
    with coord.Node(data_dir=workdir / "d", registry=None, options=OPTIONS) as node:
        command = Process(*job, "sh", "-c", "trap 'exit 0' TERM; echo started; while :; do sleep 0.05; done")
        command.wait_for("started")
        if cause == "signal":
            command.end()
        else:
            monkeypatch.setattr("coord._backends.control.held_locks.CommandHolds.ending", True)
        assert command.wait() == code
        assert node.config.get("coord/once/x/monday", linearizable=True)["state"] == state
