"""Whether a process is stopped or only busy: libzmq greets in the second case alone, and all else proves nothing."""

from __future__ import annotations

import errno
import select
import signal
import socket
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest

import coord
from coord.transports import pause_check
from coord.transports.address import Target, look_up, parse_peer
from coord.transports.base import PAUSED, PROCESS_PAUSED, UNREACHABLE, PeerEvent
from coord.transports.memory import MemoryNetwork
from coord.transports.pause_check import LATE, REDIAL, RESTARTS_MAX, UNANSWERED, PauseCheck
from coord.transports.poller import Poller
from coord.transports.probe import Greeting
from coord.transports.zeromq import ZeroMQTransport
from support.pausing import stand_still
from support.transport_harness import Lab, Member, OtherProcess, until
from support.waiting import MAX_WAIT


class Asker:
    """One inquiry, whose time passes when the test says so."""

    def __init__(self, target: Target) -> None:
        self.now = 100.0
        self.told: list[str] = []
        self.planned = 0
        self.poller = Poller()
        self.inquiry = PauseCheck(
            target, 1.0, poller=self.poller, clock=lambda: self.now, planned=self._plan, report=self.told.append
        )

    def _plan(self) -> None:
        self.planned += 1

    def hear(self) -> None:
        """Take the next answer."""
        before = self.planned
        while self.planned == before:
            self.poller.poll(MAX_WAIT)

    def later(self, seconds: float) -> None:
        self.now += seconds
        self.inquiry.run_timers(self.now)

    @property
    def over(self) -> bool:
        return self.inquiry.due == float("inf")


@pytest.fixture(params=["tcp", "ipc"])
def listener(request: pytest.FixtureRequest, tmp_path: Path) -> Iterator[socket.socket]:
    """The system takes connections for it, and it says nothing: as a process that is stopped."""
    if request.param == "tcp":
        made = socket.create_server(("127.0.0.1", 0))
    else:
        made = socket.socket(socket.AF_UNIX)
        made.bind(str(tmp_path / "socket"))
        made.listen()
    with made:
        yield made


def target_of(listener: socket.socket) -> Target:
    return Target("-", listener.family, listener.getsockname())


def test_no_greeting_means_that_it_stands_still(listener: socket.socket) -> None:
    asker = Asker(target_of(listener))
    asker.hear()
    asker.later(REDIAL)
    assert not asker.told and not asker.over
    asker.later(1.0 - REDIAL)
    assert asker.told == [PROCESS_PAUSED] and asker.over


def test_a_greeting_needs_a_round_trip_too(listener: socket.socket) -> None:
    asker = Asker(target_of(listener))
    asker.now += 0.3  # until the connection was made
    asker.hear()
    for _ in range(12):
        asker.later(0.1)
    assert not asker.told
    asker.later(0.11)
    assert asker.told == [PROCESS_PAUSED]


@pytest.mark.parametrize("answer", [b"\xff", b""])
def test_whoever_answers_does_not_stand_still(listener: socket.socket, answer: bytes) -> None:
    """Also one that hangs up, as a proxy that has nobody behind it."""
    asker = Asker(target_of(listener))
    asker.hear()
    with listener.accept()[0] as connection:
        assert connection.recv(64)[:1] == b"\xff", "some proxies wait until the caller has spoken"
        connection.sendall(answer)
    asker.hear()
    assert asker.over
    asker.later(10.0)
    assert not asker.told


def test_the_second_call_may_be_the_one_that_is_answered(listener: socket.socket) -> None:
    asker = Asker(target_of(listener))
    asker.hear()
    asker.later(REDIAL)
    asker.hear()
    connections = [listener.accept()[0] for _ in range(2)]
    connections[1].sendall(b"\xff")
    asker.hear()
    assert asker.over and not asker.told
    for connection in connections:
        connection.close()


def test_who_was_late_itself_asks_anew(listener: socket.socket) -> None:
    asker = Asker(target_of(listener))
    asker.hear()
    asker.later(REDIAL + LATE + 0.01)
    assert not asker.told and not asker.over
    asker.hear()
    asker.later(REDIAL)
    assert not asker.told
    asker.later(1.0 - REDIAL)
    assert asker.told == [PROCESS_PAUSED]


def test_who_is_always_late_finds_out_nothing(listener: socket.socket) -> None:
    asker = Asker(target_of(listener))
    for _ in range(RESTARTS_MAX + 1):
        assert not asker.over
        asker.hear()
        asker.later(REDIAL + LATE + 0.01)
    assert asker.over and not asker.told


class Unanswered(Greeting):
    """Nobody takes the connection, nor refuses it: an end of a pipe that never is writable, as it is full."""

    made = 0

    def __init__(self, target: Target) -> None:
        type(self).made += 1
        self._socket, self._other = socket.socketpair()
        self._socket.setblocking(False)
        self._code = errno.EINPROGRESS
        while select.select([], [self._socket], [], 0)[1]:
            self._socket.send(b"x" * 4096)

    def close(self) -> None:
        super().close()
        self._other.close()


def test_a_machine_that_does_not_answer_is_given_more_time(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(pause_check, "Greeting", Unanswered)
    asker = Asker(Target("-", socket.AF_INET, ("127.0.0.1", 9)))
    steps = round(UNANSWERED / REDIAL)
    for _ in range(steps - 1):
        asker.poller.poll(0.0)
        asker.later(REDIAL)
    assert not asker.told and Unanswered.made == steps
    asker.later(REDIAL)
    assert asker.told == [UNREACHABLE] and asker.over


def test_a_refusal_is_left_to_others(tmp_path: Path) -> None:
    with socket.create_server(("127.0.0.1", 0)) as listener:
        target = target_of(listener)
    asker = Asker(target)
    if not asker.over:
        asker.hear()
    assert asker.over and not asker.told
    assert Asker(Target("-", socket.AF_UNIX, str(tmp_path / "nobody"))).over


def test_without_a_descriptor_there_is_no_telling(monkeypatch: pytest.MonkeyPatch) -> None:
    def fail(*_: object) -> socket.socket:
        raise OSError(errno.EMFILE, "too many open files")

    monkeypatch.setattr(socket, "socket", fail)
    asker = Asker(Target("-", socket.AF_INET, ("127.0.0.1", 9)))
    assert asker.over and not asker.told


def test_a_member_with_keys_greets_everybody() -> None:
    """The greeting comes before the handshake."""
    transport = ZeroMQTransport("tcp://127.0.0.1:0", keys=coord.Keys("17" * 32))
    transport.start()
    try:
        asker = Asker(look_up(parse_peer(transport.address))[0])
        asker.hear()
        asker.hear()
        assert asker.over and not asker.told
    finally:
        transport.close()


# The transport itself.


@pytest.fixture(params=["tcp", "ipc"])
def listen_at(request: pytest.FixtureRequest, tmp_path: Path) -> str:
    return "tcp://127.0.0.1:0" if request.param == "tcp" else f"ipc://{tmp_path}/other.sock"


def test_a_stopped_process_is_told_from_a_busy_one(
    socket_lab: Lab, listen_at: str, other_process: Callable[..., OtherProcess]
) -> None:
    watcher, process = socket_lab.start("a"), other_process("member_process.py", listen_at)
    watcher.transport.set_peers({"b": process.address})
    until(lambda: watcher.kinds("b") == ["up"], watcher)

    def ask(patience: float) -> None:
        watcher.transport.check_paused("b", patience)
        link = watcher.transport._links["b"]
        until(lambda: link.due == float("inf"), watcher)

    process.ask("hold")
    ask(MAX_WAIT)
    assert watcher.kinds("b") == ["up"]
    stand_still(process.process.pid)
    ask(0.3)
    assert watcher.kinds("b") == ["up", "still"]
    process.process.send_signal(signal.SIGCONT)
    ask(MAX_WAIT)
    assert watcher.kinds("b") == ["up", "still"]


def test_nobody_is_asked_after_who_is_not_there(lab: Lab) -> None:
    a = lab.start("a")
    a.transport.set_peers({"b": lab.unused_address()})
    for peer in ("b", "stranger"):
        a.transport.check_paused(peer, 0.01)
    for _ in range(20):
        a.turn()
    assert a.events == []


def test_a_transport_closes_in_the_middle_of_a_question(socket_lab: Lab) -> None:
    a, _ = socket_lab.pair()
    a.transport.check_paused("b", 1.0)
    a.transport.check_paused("b", 1.0)
    a.transport.set_peers({})
    a.turn()
    assert a.kinds("b") == ["up"]


def test_in_memory() -> None:
    network = MemoryNetwork()
    for name in "abc":
        network.join(0.0, name)
    network.due(0.0)

    def told(now: float) -> list[PeerEvent]:
        network.check_paused(now, "a", "b", 1.0)
        assert not network.due(now + 0.9)
        return [what for _, what in network.due(now + 3.0) if isinstance(what, PeerEvent)]

    assert told(1.0) == []
    network.stop("b")
    assert told(10.0) == [PeerEvent(PAUSED, "b", PROCESS_PAUSED)]
    network.resume("b")
    assert told(20.0) == []
    network.cut("b", "a")
    assert told(30.0) == [PeerEvent(PAUSED, "b", UNREACHABLE)]
    network.check_paused(40.0, "a", "b", 1.0)
    network.heal()
    assert network.due(50.0) == []


def test_a_paused_member_in_memory_keeps_its_connections(tmp_path: Path) -> None:
    lab = Lab("memory", tmp_path)
    a, b = lab.pair()
    lab._network.stop("b")
    a.transport.check_paused("b", 0.01)
    until(lambda: a.kinds("b") == ["up", "still"], a)
    a.transport.check_paused("b", 0.01)
    until(lambda: a.kinds("b") == ["up", "still", "still"], a)
    assert isinstance(b, Member)
    lab.close()
