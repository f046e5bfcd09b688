"""Machines with several real processes, which are killed, terminated, paused, forked and started concurrently.

`python tests opening --kills 10 --processes 8` runs a longer version of the first test, with the default session TTL.
COORD_ROUNDS=20 makes the other tests longer.
"""

import os
import signal
import tempfile
from collections.abc import Iterator
from functools import partial
from pathlib import Path

import pytest

import coord
from coord._platform.clock import clock
from real.opening.campaign import run, table
from real.opening.harness import SMALL, HostProcess, ManyProcesses
from support.member_processes import MemberGone
from support.ports import free_addresses
from support.waiting import until

ROUNDS = int(os.environ.get("COORD_ROUNDS", "2"))


@pytest.fixture
def host(directory: Path) -> ManyProcesses:
    return ManyProcesses(directory / "host", SMALL)


def test_the_member_is_killed_while_all_write_and_hold_locks(directory: Path) -> None:
    print(table(run(directory / "host", kills=ROUNDS, processes=4, options=SMALL)))


def test_processes_that_start_at_the_same_time(directory: Path) -> None:
    for iteration in range(ROUNDS):
        with ManyProcesses(directory / f"host-{iteration}", SMALL, name="web") as host:
            processes = host.start(4)
            member = host.member()
            reported = {process.name: process.call("who") for process in processes}
            assert sorted(role for _, role in reported.values()) == ["client", "client", "client", "leader"]
            assert reported[member.name] == [f"web-{member.pid}", "leader"]
            assert len({name for name, _ in reported.values()}) == 4
            assert (host.data / "LOCK").read_text().strip() == str(member.pid)
            for number, process in enumerate(processes):
                process.call("put", key=f"k/{number}", value=number)
            assert len(processes[0].call("everything")) == 4


def test_sigterm_hands_over_and_leaves_nothing(host: ManyProcesses) -> None:
    with host:
        host.start(3)
        for _ in range(2):
            member = host.member()
            others = host.others()
            member.call("take", lock="l")
            began = clock()
            member.kill(signal.SIGTERM)
            others[0].call("put", key="k", value=member.name)
            print(f"SIGTERM to the next write: {1000 * (clock() - began):.0f} ms")
            assert others[0].call("holders", lock="l") == [], "the terminated process did not end its session"
            assert others[0].call("entry", key="k")[0] == member.name
            host.member()
            host.start(1)
            others[0].kill(signal.SIGTERM)
        for process in host.alive:
            process.kill(signal.SIGTERM)
        assert host.left_over() == []


@pytest.mark.slow
def test_a_process_that_starts_during_a_takeover(host: ManyProcesses) -> None:
    with host:
        host.start(2)
        for iteration in range(ROUNDS):
            member = host.member()
            launched = host.launch(1)
            if iteration % 2:
                until(launched[0].tail, "the new process to write its first log line")
            member.kill()
            launched[0].wait_started()
            launched[0].call("put", key="k", value=iteration)
            host.member()
            assert {process.call("entry", key="k", linearizable=True)[0] for process in host.alive} == {iteration}


def test_a_paused_process_keeps_the_member(host: ManyProcesses) -> None:
    with host:
        host.start(3)
        member = host.member()
        others = host.others()
        session = others[0].call("session")[0]
        others[0].call("take", lock="l")
        others[0].call("put", key="k", value=1)
        member.pause()
        with pytest.raises((coord.Unavailable, coord.OutcomeUnknown)) as caught:
            others[0].call("put", key="k", value=2, timeout=1.0)
        assert "no answer within 1 s" in str(caught.value)
        until(lambda: others[1].call("home") is None, "the worker to detach from the paused member")
        with pytest.raises(coord.Unavailable, match=f"process {member.pid} runs the member and is paused"):
            others[1].call("entry", key="k", linearizable=True, timeout=0.5)
        assert not any(process.call("runs") for process in others), "two processes run the member"
        member.resume()
        others[1].call("put", key="k", value=3, timeout=60)
        others[0].call("put", key="after", value=3, timeout=60)
        assert member.call("runs")
        assert others[0].call("session")[0] == session
        assert others[0].call("holds") == {"l": True}
        # Killing a paused process also releases the directory.
        member.pause()
        until(lambda: others[0].call("home") is None, "the worker to detach from the paused member")
        member.kill()
        others[0].call("put", key="k", value=4, timeout=60)
        assert others[1].call("entry", key="k", linearizable=True)[0] == 4
        assert host.member() in others


def test_a_forked_child_does_not_keep_the_member(host: ManyProcesses) -> None:
    with host:
        host.start(2)
        member = host.member()
        (other,) = host.others()
        child, *reported = member.call("fork")
        try:
            assert reported == ["ForkedError", "ForkedError"]
            member.call("put", key="k", value=1)
            member.kill()
            other.call("put", key="k", value=2)
            assert host.member() is other, "a child of the dead process keeps the member"
        finally:
            os.kill(child, signal.SIGKILL)


def test_a_damaged_identity_file_is_reported_until_it_is_repaired(host: ManyProcesses) -> None:
    with host:
        host.start(3)
        member = host.member()
        others = host.others()
        others[0].call("put", key="k", value=1)
        identity = host.data / "identity"
        whole = identity.read_bytes()
        identity.write_bytes(whole[:-1])
        member.kill()
        until(partial(_tried, others[0]), "a failed attempt to start the member")
        with pytest.raises(coord.Unavailable, match=r"could not run the member: .*is damaged or unreadable"):
            others[0].call("entry", key="k", linearizable=True, timeout=1.0)
        (late,) = host.launch(1)
        with pytest.raises(coord.StorageError, match="is damaged or unreadable"):
            late.wait_started()
        host.processes.remove(late)
        late.close()
        tries = sum(process.tail().count("failed to start in this process") for process in others)
        # The backoff doubles each time. Without it, there would be a hundred attempts per second.
        assert tries < 20
        identity.write_bytes(whole)
        others[0].call("put", key="k", value=2, timeout=60)
        assert others[1].call("entry", key="k", linearizable=True)[0] == 2


def test_a_process_that_cannot_write_leaves_the_member_to_another(host: ManyProcesses) -> None:
    with host:
        host.start(3)
        member = host.member()
        others = host.others()
        others[0].call("put", key="k", value=1)
        for process in others:
            process.call("fill_disk")
        member.kill()
        for process in others:
            # The process cannot write its log file either, so read the reason from the error of a call.
            until(partial(_says, process, "could not run the member: "), "a failed attempt to start the member")
            assert _says(process, "File too large")
        (late,) = host.start(1)
        assert late.call("runs")
        others[0].call("put", key="k", value=2, timeout=60)
        assert others[1].call("entry", key="k", linearizable=True)[0] == 2


def _says(process: HostProcess, what: str) -> bool:
    """Return whether the error of a read contains `what`."""
    with pytest.raises(coord.Unavailable) as caught:
        process.call("entry", key="k", linearizable=True, timeout=0.3)
    return what in str(caught.value)


def _tried(process: HostProcess) -> bool:
    return "failed to start in this process" in process.tail()


# -- three hosts


class Hosts:
    """Hosts a, b and c, with `processes` workers on each."""

    def __init__(self, directory: Path, processes: int) -> None:
        addresses = dict(zip("abc", free_addresses(), strict=False))
        self.hosts = {
            name: ManyProcesses(directory / name, SMALL, name=name, bind=address, peers=addresses)
            for name, address in addresses.items()
        }
        self._processes = processes

    def __enter__(self) -> Hosts:
        launched = [process for host in self.hosts.values() for process in host.launch(self._processes)]
        for process in launched:
            process.wait_started()
        return self

    def __exit__(self, *error: object) -> None:
        for host in self.hosts.values():
            host.__exit__(*error)

    @property
    def alive(self) -> list[HostProcess]:
        return [process for host in self.hosts.values() for process in host.alive]

    def leading(self) -> str:
        """Wait until all workers report the same leader, and return the name of its host."""

        def leader() -> str | None:
            reported = {process.call("status")["leader"] for process in self.alive}
            return reported.pop() if len(reported) == 1 else None

        name: str = until(leader, "a leader all agree on")
        return name

    def attached_locally(self) -> bool:
        """Whether all processes are attached to their own host's member."""
        return all((process.call("home") or "").endswith("attach.sock") for process in self.alive)


@pytest.fixture(scope="module")
def group() -> Iterator[Hosts]:
    """A shared group. Tests may leave keys and locks behind, but must restore its processes."""
    with tempfile.TemporaryDirectory(prefix="coord") as path, Hosts(Path(path), 2) as hosts:
        yield hosts


def test_three_hosts_of_two_processes(group: Hosts) -> None:
    for number, process in enumerate(group.alive):
        process.call("put", key=f"k/{number}", value=number, timeout=60)
        process.call("take", lock=f"l/{number}")
    for process in group.alive:
        assert {f"k/{number}" for number in range(6)} <= process.call("everything").keys()
    for iteration in range(2):
        leading = group.leading()
        host = group.hosts[leading]
        holding = {process: process.call("holds") for process in group.alive}
        member = host.member()
        began = clock()
        member.kill()
        del holding[member]
        for process in group.alive:
            process.call("put", key="k", value=iteration, timeout=60)
        print(f"the leading member's process killed: all have written after {1000 * (clock() - began):.0f} ms")
        assert host.member() in host.alive
        until(group.attached_locally, "all workers to attach to their own host's member")
        assert {process.call("entry", key="k", linearizable=True)[0] for process in group.alive} == {iteration}
        assert {process: process.call("holds") for process in holding} == holding
        host.start(1)
    for host in group.hosts.values():
        assert len(host.running()) == 1


def test_workers_use_a_remote_member_while_theirs_is_paused(group: Hosts) -> None:
    paused_host = next(host for name, host in group.hosts.items() if name != group.leading())
    member = paused_host.member()
    (other,) = paused_host.others()
    member.pause()
    until(lambda: not (other.call("home") or "attach.sock").endswith("attach.sock"), "a remote attachment")
    other.call("put", key="k", value=1, timeout=60)
    assert not other.call("runs")
    member.resume()
    until(group.attached_locally, "all workers to attach to their own host's member")
    assert member.call("runs") and not other.call("runs")
    assert other.call("entry", key="k", linearizable=True)[0] == 1


@pytest.mark.slow
def test_the_group_continues_without_a_whole_machine(group: Hosts) -> None:
    group.alive[0].call("put", key="k", value=0, timeout=60)
    name = group.leading()
    down = group.hosts.pop(name)
    stopped = list(down.alive)
    for process in stopped:
        process.kill(signal.SIGTERM)
    assert down.left_over() == []
    for process in group.alive:
        process.call("put", key="k", value=1, timeout=60)
    with pytest.raises(MemberGone):
        stopped[0].call("runs")
    down.start(2)
    group.hosts[name] = down
