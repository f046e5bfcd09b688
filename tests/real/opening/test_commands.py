"""The `coord` command and the workers of one host: whichever runs the member takes the commands, whatever happens."""

from __future__ import annotations

import os
import signal
from collections.abc import Iterator
from functools import partial
from pathlib import Path

import pytest

from cli.harness import Process, output, parsed, run
from cli.holding import Journal, LeaseProxy, is_gone
from coord.system.clock import clock
from opening.harness import SMALL, ManyProcesses
from support.waiting import MAX_WAIT, until

#: Short leases, for who has to see one end; and elections that leave room for them.
SHORT = {**SMALL, "heartbeat": 0.05, "election_timeout": [0.3, 0.6], "session_ttl": 3.0}


@pytest.fixture
def host(directory: Path, request: pytest.FixtureRequest) -> Iterator[ManyProcesses]:
    """Its options are `SMALL`, or what the test is parametrized with."""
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


@pytest.mark.parametrize("mode", ["thread", "process"])
def test_who_takes_the_member_over_takes_the_commands(host: ManyProcesses, mode: str) -> None:
    host.start(3, mode=mode)
    for turn, number in enumerate((signal.SIGKILL, signal.SIGTERM)):
        output("put", "turn", f"turn {turn}", "-d", str(host.data))
        host.member().kill(number)
        # What ends may take one more before it does; so this looks until there is an answer.
        answered = partial(run, "get", "turn", "--linearizable", "-d", str(host.data))
        until(lambda: answered().stdout == f"turn {turn}\n", "commands are taken again")  # noqa: B023
    for process in host.alive:
        process.kill(signal.SIGTERM)
    until(lambda: not [name for name in os.listdir(host.data) if name.startswith("control.sock")], "its last socket")


def test_a_forked_child_keeps_nothing_of_it(host: ManyProcesses) -> None:
    """Neither the socket, nor the right to it, nor what a command under way waits for."""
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
        assert watching.wait() == 1
        assert "has closed the connection" in watching.errors or "was lost" in watching.errors
        until(lambda: run("leader", *at).returncode == 0, "the other one takes commands")
        assert not is_gone(child)
        os.kill(child, signal.SIGKILL)
    finally:
        watching.end(signal.SIGKILL)


@pytest.mark.parametrize("host", [SHORT], indirect=True, ids=["short leases"])
@pytest.mark.parametrize("number", [signal.SIGTERM, signal.SIGKILL])
def test_what_a_program_holds_when_the_member_moves(host: ManyProcesses, directory: Path, number: int) -> None:
    """It is ended first, or has all the time it was told of: nobody else is granted the lock before."""
    host.start(2)
    ear, diary = LeaseProxy(directory, str(host.data)), Journal(directory / "diary")
    holder = Process("lock", "run", "x", *ear.at, "--", *diary.command(0))
    try:
        pid = diary.wait_for("start").pid
        host.member().kill(number)
        other = host.member()
        other.call("put", key="k", value="served meanwhile")
        other.call("take", lock="x")
        assert is_gone(pid)
        assert number == signal.SIGTERM or clock() >= ear.ends_at
        assert holder.process.wait(MAX_WAIT) is not None
    finally:
        holder.end(signal.SIGKILL)
        ear.close()
