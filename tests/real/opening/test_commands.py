"""The `coord` command reaches whichever worker runs the member, including after a takeover."""

import os
import signal
from collections.abc import Iterator
from functools import partial
from pathlib import Path

import pytest

from coord._platform.clock import clock
from real.cli.holding import Journal, LeaseProxy, is_gone
from real.opening.harness import SMALL, ManyProcesses
from support.command_line import Process, output, parsed, run
from support.slow import slow
from support.waiting import MAX_WAIT, until

#: Short leases, for tests that wait for one to expire, and election timeouts to match.
SHORT = {**SMALL, "heartbeat": 0.05, "election_timeout": [0.3, 0.6], "session_ttl": 3.0}


@pytest.fixture
def host(directory: Path, request: pytest.FixtureRequest) -> Iterator[ManyProcesses]:
    """A machine whose options are `SMALL`, unless the test passes others as an indirect parameter."""
    with ManyProcesses(directory / "host", getattr(request, "param", SMALL), name="web") as processes:
        yield processes


def test_every_command_reaches_the_member(host: ManyProcesses, directory: Path) -> None:
    host.start(2)
    at = ("-d", str(host.data))
    member = host.member()
    member.call("take", lock="jobs")
    status = parsed("status", *at)
    assert (status["name"], status["role"]) == ("web", "leader")
    (lock,) = parsed("lock", "ls", *at)
    assert (lock["name"], lock["holders"][0]["owner"]) == ("jobs", f"web-{member.pid}")
    output("put", "k", "from outside", *at)
    assert all(process.call("entry", key="k")[0] == "from outside" for process in host.alive)
    output("snapshot", "save", str(directory / "saved"), *at)
    assert "web" in output("snapshot", "inspect", str(directory / "saved"))


@pytest.mark.parametrize("mode", ["thread", pytest.param("process", marks=pytest.mark.slow)])
def test_commands_reach_the_new_member_after_a_takeover(host: ManyProcesses, mode: str) -> None:
    host.start(3, mode=mode)
    for iteration, number in enumerate((signal.SIGKILL, signal.SIGTERM)):
        output("put", "turn", f"turn {iteration}", "-d", str(host.data))
        host.member().kill(number)
        # The exiting process may still accept one command, so retry until there is a response.
        answered = partial(run, "get", "turn", "--linearizable", "-d", str(host.data))
        until(lambda: answered().stdout == f"turn {iteration}\n", "a command succeeds again")  # noqa: B023
    for process in host.alive:
        process.kill(signal.SIGTERM)
    until(lambda: not [name for name in os.listdir(host.data) if name.startswith("control.sock")], "socket cleanup")


def test_a_forked_child_keeps_no_control_socket(host: ManyProcesses) -> None:
    """The child keeps neither the control socket, nor its lock, nor the connection of a running command."""
    host.start(2)
    at = ("-d", str(host.data))
    watching = Process("watch", "k", *at)
    member = host.member()
    try:
        output("put", "k", "one", *at)
        watching.wait_for("one")
        child = member.call("fork")[0]
        output("put", "k", "two", *at)
        watching.wait_for("two")
        member.kill(signal.SIGKILL)
        until(lambda: run("leader", *at).returncode == 0, "the other worker accepts commands")
        output("put", "k", "three", *at)
        watching.wait_for("three")  # the watch resumes only after its first connection has closed
        assert not is_gone(child)
        os.kill(child, signal.SIGKILL)
    finally:
        watching.end(signal.SIGKILL)


@pytest.mark.parametrize("host", [SHORT], indirect=True, ids=["short leases"])
@pytest.mark.parametrize("number", [*slow(signal.SIGTERM), signal.SIGKILL])
def test_a_programs_lock_stays_exclusive_during_a_takeover(host: ManyProcesses, directory: Path, number: int) -> None:
    """The lock is granted again only after the program has been terminated or its lease has expired."""
    host.start(2)
    proxy, journal = LeaseProxy(directory, str(host.data)), Journal(directory / "diary")
    holder = Process("lock", "run", "x", *proxy.at, "--", *journal.command(0))
    try:
        pid = journal.wait_for("start").pid
        host.member().kill(number)
        other = host.member()
        other.call("put", key="k", value="served meanwhile")
        other.call("take", lock="x")
        assert is_gone(pid)
        assert number == signal.SIGTERM or clock() >= proxy.ends_at
        assert holder.process.wait(MAX_WAIT) is not None
    finally:
        holder.end(signal.SIGKILL)
        proxy.close()
