"""`PauseCheck` distinguishes a paused process from a busy one by opening a new connection to it.

libzmq's own thread sends a greeting even while the application is busy. A paused process sends nothing.
"""

import errno
import select
import signal
import socket
import sys
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest
import zmq

import coord
from coord.transports import pause_check
from coord.transports.address import Target, look_up, parse_peer
from coord.transports.base import PAUSED, PROCESS_PAUSED, UNREACHABLE, PeerEvent
from coord.transports.memory import MemoryNetwork
from coord.transports.pause_check import LATE, REDIAL, RESTARTS_MAX, UNANSWERED, PauseCheck
from coord.transports.poller import Poller
from coord.transports.probe import Greeting
from coord.transports.zeromq import ZeroMQTransport
from support.transport_harness import Member, OtherProcess, TransportHarness, until
from support.waiting import MAX_WAIT


class ManualCheck:
    """A `PauseCheck` with a clock that the test advances."""

    def __init__(self, target: Target) -> None:
        self.now = 100.0
        self.reports: list[str] = []
        self.planned = 0
        self.received = 50_000
        self.poller = Poller()
        self.check = PauseCheck(
            target,
            1.0,
            poller=self.poller,
            clock=lambda: self.now,
            planned=self._plan,
            report=self.reports.append,
            bytes_from=lambda target: {1: self.received},
        )

    def _plan(self) -> None:
        self.planned += 1

    def poll(self) -> None:
        """Poll until the check has handled the next event of its sockets."""
        before = self.planned
        while self.planned == before:
            self.poller.poll(MAX_WAIT)

    def advance(self, seconds: float) -> None:
        self.now += seconds
        self.check.run_timers(self.now)

    @property
    def finished(self) -> bool:
        return self.check.due == float("inf")


@pytest.fixture(params=["tcp", "ipc"])
def listener(request: pytest.FixtureRequest, tmp_path: Path) -> Iterator[socket.socket]:
    """Return a socket that behaves like a paused process: the kernel accepts connections, but nothing is sent."""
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


def test_no_greeting_means_paused(listener: socket.socket) -> None:
    check = ManualCheck(target_of(listener))
    check.poll()
    check.advance(REDIAL)
    assert not check.reports and not check.finished
    check.advance(1.0 - REDIAL)
    assert check.reports == [PROCESS_PAUSED] and check.finished


def test_the_time_to_connect_extends_the_wait_for_a_greeting(listener: socket.socket) -> None:
    check = ManualCheck(target_of(listener))
    check.now += 0.3  # until the connection was made
    check.poll()
    for _ in range(12):
        check.advance(0.1)
    assert not check.reports
    check.advance(0.11)
    assert check.reports == [PROCESS_PAUSED]


@pytest.mark.parametrize("answer", [b"\xff", b""])
def test_a_peer_that_responds_is_not_paused(listener: socket.socket, answer: bytes) -> None:
    """Closing the connection also counts as a response. A proxy without a backend does that."""
    check = ManualCheck(target_of(listener))
    check.poll()
    with listener.accept()[0] as connection:
        assert connection.recv(64)[:1] == b"\xff", "the check must send first, because some proxies wait for that"
        connection.sendall(answer)
    check.poll()
    assert check.finished
    check.advance(10.0)
    assert not check.reports


def test_a_greeting_on_the_second_connection_counts(listener: socket.socket) -> None:
    check = ManualCheck(target_of(listener))
    check.poll()
    check.advance(REDIAL)
    check.poll()
    connections = [listener.accept()[0] for _ in range(2)]
    connections[1].sendall(b"\xff")
    check.poll()
    assert check.finished and not check.reports
    for connection in connections:
        connection.close()


def test_a_check_that_ran_late_restarts(listener: socket.socket) -> None:
    check = ManualCheck(target_of(listener))
    check.poll()
    check.advance(REDIAL + LATE + 0.01)
    assert not check.reports and not check.finished
    check.poll()
    check.advance(REDIAL)
    assert not check.reports
    check.advance(1.0 - REDIAL)
    assert check.reports == [PROCESS_PAUSED]


def test_a_check_that_is_always_late_reports_nothing(listener: socket.socket) -> None:
    check = ManualCheck(target_of(listener))
    for _ in range(RESTARTS_MAX + 1):
        assert not check.finished
        check.poll()
        check.advance(REDIAL + LATE + 0.01)
    assert check.finished and not check.reports


class Unanswered(Greeting):
    """Simulates a connection that is neither accepted nor refused, with a socket that is full and so never writable."""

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
    check = ManualCheck(Target("-", socket.AF_INET, ("127.0.0.1", 9)))
    steps = round(UNANSWERED / REDIAL)
    for _ in range(steps - 1):
        check.poller.poll(0.0)
        check.advance(REDIAL)
    assert not check.reports and Unanswered.made == steps
    check.advance(REDIAL)
    assert check.reports == [UNREACHABLE] and check.finished


@pytest.mark.parametrize(("received", "reports"), [(200, [PROCESS_PAUSED]), (1400, [])])
def test_silence_does_not_count_while_bulk_data_arrives(listener: socket.socket, received: int, reports: list) -> None:
    check = ManualCheck(target_of(listener))
    check.poll()
    check.received += received
    while not check.finished:
        check.advance(REDIAL)
    assert check.reports == reports


def test_a_refused_connection_ends_the_check_without_a_report(tmp_path: Path) -> None:
    with socket.create_server(("127.0.0.1", 0)) as listener:
        target = target_of(listener)
    check = ManualCheck(target)
    if not check.finished:
        check.poll()
    assert check.finished and not check.reports
    assert ManualCheck(Target("-", socket.AF_UNIX, str(tmp_path / "nobody"))).finished


def test_without_a_file_descriptor_nothing_is_reported(monkeypatch: pytest.MonkeyPatch) -> None:
    def fail(*_: object) -> socket.socket:
        raise OSError(errno.EMFILE, "too many open files")

    monkeypatch.setattr(socket, "socket", fail)
    check = ManualCheck(Target("-", socket.AF_INET, ("127.0.0.1", 9)))
    assert check.finished and not check.reports


def test_a_member_with_keys_greets_an_unauthenticated_peer() -> None:
    """The greeting comes before the handshake."""
    transport = ZeroMQTransport("tcp://127.0.0.1:0", keys=coord.Keys("17" * 32))
    transport.start()
    try:
        check = ManualCheck(look_up(parse_peer(transport.address))[0])
        check.poll()
        check.poll()
        assert check.finished and not check.reports
    finally:
        transport.close()


# The remaining tests run the check through a transport.


@pytest.fixture(params=["tcp", "ipc"])
def listen_at(request: pytest.FixtureRequest, tmp_path: Path) -> str:
    return "tcp://127.0.0.1:0" if request.param == "tcp" else f"ipc://{tmp_path}/other.sock"


@pytest.mark.parametrize(
    "socket_harness",
    ["tcp direct", *(pytest.param(kind, marks=pytest.mark.slow) for kind in ("tcp", "ipc", "ipc direct"))],
    indirect=True,
)
def test_a_paused_process_is_distinguished_from_a_busy_one(
    socket_harness: TransportHarness, listen_at: str, other_process: Callable[..., OtherProcess]
) -> None:
    watcher, process = socket_harness.start("a"), other_process("member_process.py", listen_at)
    watcher.transport.set_peers({"b": process.address})
    until(lambda: watcher.kinds("b") == ["up"], watcher)

    def ask(timeout: float) -> None:
        watcher.transport.check_paused("b", timeout)
        link = watcher.transport._links["b"]
        until(lambda: link.due == float("inf"), watcher)

    process.ask("hold")
    ask(MAX_WAIT)
    assert watcher.kinds("b") == ["up"]
    process.process.pause()
    ask(0.3)
    assert watcher.kinds("b") == ["up", "still"]
    process.process.send_signal(signal.SIGCONT)
    ask(MAX_WAIT)
    assert watcher.kinds("b") == ["up", "still"]


def test_a_peer_that_is_not_connected_is_not_checked(harness: TransportHarness) -> None:
    a = harness.start("a")
    a.transport.set_peers({"b": harness.unused_address()})
    for peer in ("b", "stranger"):
        a.transport.check_paused(peer, 0.01)
    for _ in range(20):
        a.iterate()
    assert a.events == []


def test_a_peer_is_removed_during_a_check(socket_harness: TransportHarness) -> None:
    a, _ = socket_harness.pair()
    a.transport.check_paused("b", 1.0)
    a.transport.check_paused("b", 1.0)
    a.transport.set_peers({})
    a.iterate()
    assert a.kinds("b") == ["up"]


def test_the_memory_network_reports_paused_and_unreachable_peers() -> None:
    network = MemoryNetwork()
    for name in "abc":
        network.join(0.0, name)
    network.due(0.0)

    def reports(now: float) -> list[PeerEvent]:
        network.check_paused(now, "a", "b", 1.0)
        assert not network.due(now + 0.9)
        return [what for _, what in network.due(now + 3.0) if isinstance(what, PeerEvent)]

    assert reports(1.0) == []
    network.stop("b")
    assert reports(10.0) == [PeerEvent(PAUSED, "b", PROCESS_PAUSED)]
    network.resume("b")
    assert reports(20.0) == []
    network.cut("b", "a")
    assert reports(30.0) == [PeerEvent(PAUSED, "b", UNREACHABLE)]
    network.check_paused(40.0, "a", "b", 1.0)
    network.heal()
    assert network.due(50.0) == []


def test_a_paused_member_in_memory_keeps_its_connections(tmp_path: Path) -> None:
    harness = TransportHarness("memory", tmp_path)
    a, b = harness.pair()
    harness._network.stop("b")
    a.transport.check_paused("b", 0.01)
    until(lambda: a.kinds("b") == ["up", "still"], a)
    a.transport.check_paused("b", 0.01)
    until(lambda: a.kinds("b") == ["up", "still", "still"], a)
    assert isinstance(b, Member)
    harness.close()


@pytest.mark.skipif(sys.platform != "linux", reason="only Linux counts the bytes of a connection")
def test_only_data_from_the_peers_machine_is_counted() -> None:
    transport = ZeroMQTransport("tcp://127.0.0.1:0")
    transport.start()

    def received(host: str) -> int:
        transport.poll(0.01)
        return sum(transport._bytes_from(Target("-", socket.AF_INET, (host, 9))).values())

    try:
        with zmq.Context() as context, context.socket(zmq.DEALER) as dealer:
            dealer.linger = 0
            dealer.connect(transport.address.replace("://", "://127.0.0.2:0;"))
            dealer.send(bytes(5000))
            until(lambda: received("127.0.0.2") > 5000)
            assert received("127.0.0.3") == 0
    finally:
        transport.close()
