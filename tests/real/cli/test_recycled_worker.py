"""A command's program continues when the worker that runs the member exits."""

import signal
from argparse import Namespace
from contextlib import ExitStack

import pytest

import coord
from coord._backends.control.client import ControlClient
from coord.cli.connection.selection import Selection
from coord.cli.connection.standby import is_standby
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
