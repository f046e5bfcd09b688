"""Whatever unknown peers send, members keep communicating, and no malformed frame is delivered."""

import contextlib
import random
import resource
import socket
import struct
import threading
import time
from collections.abc import Iterator
from pathlib import Path

import pytest
import zmq

from coord.transports import incoming, zeromq
from coord.transports.poller import wait_readable
from coord.transports.zeromq import REJECTIONS_CHECK_SECONDS, REJECTIONS_PER_CHECK, ZeroMQTransport
from support.transport_harness import (
    GREETING,
    READY_DEALER,
    READY_ROUTER,
    Member,
    TransportHarness,
    handshake,
    poll_for,
    until,
)
from support.waiting import MAX_WAIT

MORE, LONG = 1, 2


def dial(member: Member) -> socket.socket:
    address = member.transport.address
    if address.startswith("ipc://"):
        connection = socket.socket(socket.AF_UNIX)
        connection.connect(address.removeprefix("ipc://"))
        return connection
    host, port = address.removeprefix("tcp://").split(":")
    return socket.create_connection((host, int(port)))


def dial_past_handshake(member: Member) -> socket.socket:
    intruder = dial(member)
    handshake(intruder, READY_DEALER)
    return intruder


def long_frame(flags: int, claimed: int, body: bytes) -> bytes:
    return bytes([flags | LONG]) + struct.pack(">Q", claimed) + body


@pytest.fixture
def victim(tcp_harness: TransportHarness) -> tuple[Member, Member]:
    """Return the member that gets the invalid traffic, and a well-behaved peer."""
    a, b = tcp_harness.pair()
    return b, a


@pytest.fixture
def dealer() -> Iterator[zmq.Socket[bytes]]:
    with zmq.Context() as context, context.socket(zmq.DEALER) as made:
        made.setsockopt(zmq.LINGER, 0)
        yield made


def assert_serves(victim: Member, peer: Member) -> None:
    """Check that the peer's connection was never interrupted, and still carries frames."""
    mark = random.randbytes(8)
    assert peer.transport.send("b", mark)
    until(lambda: mark in victim.frames, victim, peer)
    assert peer.kinds("b") == ["up"]


def resident_bytes() -> int:
    pages = int(Path("/proc/self/statm").read_text().split()[1])
    return pages * 4096


def test_the_raw_handshake_of_these_tests_is_right(victim: tuple[Member, Member]) -> None:
    member, peer = victim
    with dial_past_handshake(member) as intruder:
        intruder.sendall(b"\x00\x05hello")
        until(lambda: member.frames == [b"hello"], member)
        assert_serves(member, peer)


def test_an_http_request(victim: tuple[Member, Member]) -> None:
    member, peer = victim
    with dial(member) as intruder:
        intruder.sendall(b"GET / HTTP/1.1\r\nHost: localhost\r\n\r\n")
        poll_for(0.1, member)
        assert_serves(member, peer)
    assert len(member.frames) == 1


def test_random_bytes_in_every_phase(victim: tuple[Member, Member]) -> None:
    member, peer = victim
    rng = random.Random(7)
    for round_number in range(60):
        opening = (b"", GREETING[:11], GREETING, GREETING + READY_DEALER[:5])[round_number % 4]
        with dial(member) as intruder:
            intruder.sendall(opening + rng.randbytes(rng.randrange(1, 3000)))
        member.iterate()
    # libzmq mistakes some of the bytes for its old, unversioned protocol, and delivers them as frames. The layers above
    # reject such frames by their content.
    assert_serves(member, peer)


def test_a_flood_of_silent_connections(victim: tuple[Member, Member]) -> None:
    member, peer = victim
    intruders = [dial(member) for _ in range(150)]
    poll_for(0.1, member, peer)
    assert_serves(member, peer)
    for intruder in intruders:
        intruder.close()
    poll_for(0.1, member, peer)
    assert_serves(member, peer)


def test_a_frame_that_claims_a_gigabyte(victim: tuple[Member, Member]) -> None:
    """The length in the header is rejected before any memory is allocated, and the connection is closed."""
    member, peer = victim
    before = resident_bytes()
    with dial_past_handshake(member) as intruder:
        intruder.sendall(long_frame(0, 1 << 30, b"x" * 1000))
        while intruder.recv(4096):
            continue  # ends when the connection is ended
    assert resident_bytes() - before < 64 << 20
    assert_serves(member, peer)


def test_a_frame_just_above_the_limit(victim: tuple[Member, Member], dealer: zmq.Socket[bytes]) -> None:
    member, peer = victim
    dealer.connect(member.transport.address)
    dealer.send(b"x" * (1 << 20))
    until(lambda: len(member.frames) == 1, member)
    dealer.send(b"x" * ((1 << 20) + 1))
    dealer.send(b"behind it")
    poll_for(0.2, member)
    assert b"x" * ((1 << 20) + 1) not in member.frames
    assert_serves(member, peer)


def test_our_own_oversize_frame_is_not_sent(victim: tuple[Member, Member]) -> None:
    """The receiver would close the connection."""
    member, peer = victim
    assert not peer.transport.send("b", b"x" * ((1 << 20) + 1))
    assert peer.transport.dropped()["oversize"] == 1
    assert_serves(member, peer)


@pytest.mark.parametrize("parts", [2, 3, 5, 64, 1000])
def test_a_message_of_many_parts_is_dropped_whole(
    victim: tuple[Member, Member], dealer: zmq.Socket[bytes], parts: int
) -> None:
    member, peer = victim
    dealer.connect(member.transport.address)
    dealer.send_multipart([b"part %d" % number for number in range(parts)])
    dealer.send(b"whole")
    dealer.send_multipart([b"", b""])
    dealer.send(b"whole too")
    until(lambda: b"whole too" in member.frames, member)
    assert member.frames == [b"whole", b"whole too"]
    assert member.transport.dropped()["parts"] == 2
    assert_serves(member, peer)


def test_discarding_parts_is_spread_over_iterations(victim: tuple[Member, Member], dealer: zmq.Socket[bytes]) -> None:
    """A message with very many parts must not block the loop's other work."""
    member, peer = victim
    dealer.connect(member.transport.address)
    dealer.send_multipart([b"x"] * 5000)
    dealer.send(b"behind them")
    iterations = 0
    while b"behind them" not in member.frames:
        member.transport.poll(1.0)
        member.frames += [frame for _, frame in member.transport.receive(10)]
        iterations += 1
        assert iterations < 10_000
    assert iterations > 5000 / 40 / 2
    assert_serves(member, peer)


@pytest.mark.parametrize("spoke_before", [False, True])
@pytest.mark.parametrize("kind", ["tcp", "ipc"])
def test_an_endless_message_closes_only_its_connection(tmp_path: Path, kind: str, spoke_before: bool) -> None:
    """libzmq would buffer all parts of a multipart message that never ends."""
    harness = TransportHarness(kind, tmp_path)
    try:
        peer, member = harness.pair()
        part = long_frame(MORE, 1024, b"x" * 1024)
        with dial_past_handshake(member) as intruder:
            if spoke_before:
                intruder.sendall(b"\x00\x05hello")
                until(lambda: b"hello" in member.frames, member)

            def send() -> None:
                with contextlib.suppress(OSError):
                    while True:
                        intruder.sendall(part * 64)

            sender = threading.Thread(target=send)
            sender.start()
            try:
                until(lambda: member.transport.dropped()["endless"] == 1, member)
                while intruder.recv(4096):
                    continue  # ends when the connection is ended
            finally:
                with contextlib.suppress(OSError):
                    intruder.shutdown(socket.SHUT_RDWR)
                sender.join()
        assert_serves(member, peer)
        assert member.transport.dropped()["parts"] == 0
        assert len(member.frames) == 1 + spoke_before
    finally:
        harness.close()


def test_a_large_stream_is_not_mistaken_for_an_endless_message(
    victim: tuple[Member, Member], dealer: zmq.Socket[bytes], monkeypatch: pytest.MonkeyPatch
) -> None:
    """This holds even if the connection is checked constantly, and its frames are received late."""
    member, peer = victim
    monkeypatch.setattr(incoming, "_FAST_CHECK_SECONDS", 0.0)
    monkeypatch.setattr(incoming, "_CHECK_SECONDS", 0.0)
    monkeypatch.setattr(incoming, "_SHARE", 1.0)
    dealer.setsockopt(zmq.SNDHWM, 0)
    dealer.connect(member.transport.address)
    for number in range(300):
        dealer.send(bytes([number % 256]) * (1 << 20))
    while len(member.frames) < 300:
        member.transport.poll(0.01)
        member.frames += [frame[:1] for _, frame in member.transport.receive(3)]
    assert member.frames == [bytes([number % 256]) for number in range(300)]
    assert not member.transport.dropped()["endless"]
    assert_serves(member, peer)


def test_a_short_tcp_info_is_ignored(victim: tuple[Member, Member], monkeypatch: pytest.MonkeyPatch) -> None:
    member, peer = victim
    monkeypatch.setattr(incoming, "_RECEIVED_AT", 1000)  # beyond the end of what the kernel returns
    connections = member.transport._incoming
    accepted = connections.count_accepted()
    with dial(member):
        until(lambda: connections.count_accepted() > accepted, member)
        connections._check_all(time.monotonic(), lambda: False, 0)
    assert not member.transport.dropped()["endless"]
    assert_serves(member, peer)


def test_a_flood_delays_no_peer(victim: tuple[Member, Member], dealer: zmq.Socket[bytes]) -> None:
    """Connections are read in turn, so a peer's heartbeat does not wait behind another connection's backlog."""
    member, peer = victim
    dealer.setsockopt(zmq.SNDHWM, 0)
    dealer.connect(member.transport.address)
    until(lambda: dealer.poll(0, zmq.POLLOUT) != 0, member)
    flood = 50_000
    for _ in range(flood):
        dealer.send(b"x")
    assert peer.transport.send("b", b"heartbeat")
    until(lambda: b"heartbeat" in member.frames, member)
    assert len(member.frames) < flood / 2
    assert not member.transport.dropped()["flood"]


def test_heartbeats_are_not_an_endless_message() -> None:
    """The heartbeats of an idle connection add up over days. A slow endless message must still be detected."""
    days = 86_400.0
    for bytes_per_second, ends in ((100, False), (1000, True)):
        caller = incoming._IncomingConnection(0.0, is_unix=False)
        checks = [caller.in_endless_message(int(at * bytes_per_second), at, 4 << 20) for at in (1.0, days, 10 * days)]
        assert checks == [False, ends, ends]


def test_unread_bytes_count_as_an_endless_message_only_if_memory_grows() -> None:
    """While libzmq gets no CPU time, every check finds unread bytes, even from a peer that sends little."""
    for grows, ends in ((0, False), (2 << 20, True)):
        caller = incoming._IncomingConnection(0.0, is_unix=True)
        checks = [caller.in_endless_message(1, 0.02 * check, 4 << 20, 1 + check * grows) for check in range(6)]
        assert checks[-1] is ends
        assert not any(checks[:3])


def test_failed_handshakes_are_counted(victim: tuple[Member, Member], dealer: zmq.Socket[bytes]) -> None:
    member, peer = victim
    dropped = member.transport.dropped()
    for words in (b"", GREETING, GREETING + b"\xff" * 100):
        before = dropped["handshake"]
        with dial(member) as intruder:
            intruder.sendall(words)
        until(lambda: dropped["handshake"] == before + 1, member)  # noqa: B023
    dealer.connect(member.transport.address)
    dealer.send(b"hello")
    until(lambda: b"hello" in member.frames, member)
    dealer.close()
    until(lambda: dropped["ended"] == 1, member)
    assert dropped["handshake"] == 3
    assert_serves(member, peer)


def test_descriptors_are_left_to_the_rest_of_the_process(
    request: pytest.FixtureRequest, monkeypatch: pytest.MonkeyPatch
) -> None:
    """When file descriptors run short, connections that have sent nothing are closed to make room for new ones."""
    monkeypatch.setattr(zeromq, "HANDSHAKE_TIMEOUT_MS", 3_600_000)  # otherwise libzmq would soon close them anyway
    member, peer = request.getfixturevalue("victim")
    assert_serves(member, peer)
    with socket.socket() as newest:
        allowed = newest.fileno() + 250
    monkeypatch.setattr(resource, "getrlimit", lambda which: (allowed, allowed))
    intruders = []
    for _ in range(100):  # both ends of each connection use a file descriptor of this process
        intruders.append(dial(member))
        member.iterate(timeout=0.0)
    until(lambda: member.transport.dropped()["descriptors"] > 10, member)
    # The oldest connection is closed first. If it stayed open, `recv` would raise TimeoutError.
    intruders[0].settimeout(MAX_WAIT)
    while intruders[0].recv(1 << 16):
        continue
    assert_serves(member, peer)
    for intruder in intruders:
        intruder.close()


def test_a_listener_that_is_not_a_member_is_never_up() -> None:
    """Another program has taken the peer's port. It accepts each connection, sends an HTTP error, and closes it."""
    transport = ZeroMQTransport(None)
    transport.start()
    member = Member(transport)
    with socket.create_server(("127.0.0.1", 0)) as listener:
        transport.set_peers({"b": f"tcp://127.0.0.1:{listener.getsockname()[1]}"})
        for _ in range(3):
            until(lambda: bool(wait_readable([listener.fileno()], 0.0)), member)
            accepted, _ = listener.accept()
            accepted.sendall(b"HTTP/1.1 400 Bad Request\r\n\r\n" * 10)
            accepted.close()
            member.iterate()
        assert not transport.send("b", b"x")
    poll_for(0.2, member)
    assert member.events == []
    transport.close()


def test_frames_that_a_peer_sends_back_are_rate_limited(tcp_harness: TransportHarness) -> None:
    """Frames that a hostile ROUTER sends to our DEALER are read a few at a time, and the backlog is bounded."""
    a = tcp_harness.start("a")
    with zmq.Context() as context, context.socket(zmq.ROUTER) as router:
        router.setsockopt(zmq.LINGER, 0)
        router.setsockopt(zmq.SNDHWM, 10)
        port = router.bind_to_random_port("tcp://127.0.0.1")
        a.transport.set_peers({"b": f"tcp://127.0.0.1:{port}"})
        until(lambda: a.kinds("b") == ["up"], a)
        assert a.transport.send("b", b"hello")
        identity, _ = router.recv_multipart()
        started = time.monotonic()
        for _ in range(2000):
            router.send_multipart([identity, b"x" * 4000])  # a ROUTER drops the frame if its queue is full
            a.iterate(timeout=0.0)
        until(lambda: bool(a.frames), a)
        poll_for(0.1, a)
        checks = 1 + (time.monotonic() - started) / REJECTIONS_CHECK_SECONDS
        assert len(a.frames) <= checks * REJECTIONS_PER_CHECK
        # The member now reads nothing. 200 MB exceed the kernel's buffers, so only an unbounded queue takes them all.
        router.setsockopt(zmq.ROUTER_MANDATORY, 1)
        router.setsockopt(zmq.SNDTIMEO, 200)

        def fill_the_queue() -> None:
            for _ in range(50_000):
                router.send_multipart([identity, b"x" * 4000])

        with pytest.raises(zmq.ZMQError) as refusal:
            fill_the_queue()
        # A full queue also blocks the heartbeats, which may end the connection first.
        assert refusal.value.errno in (zmq.EAGAIN, zmq.EHOSTUNREACH)


def test_close_returns_after_a_flapping_peer_has_filled_the_monitor_queue() -> None:
    """When the monitor's queue is full, libzmq's thread waits for room while it holds a lock that `close` needs."""
    transport = ZeroMQTransport(None, reconnect_interval=0.001, reconnect_interval_max=0.001)
    transport.start()
    with socket.create_server(("127.0.0.1", 0)) as listener:
        transport.set_peers({"b": f"tcp://127.0.0.1:{listener.getsockname()[1]}"})
        connections = 0
        try:
            while connections < 5000:
                # The first 100 connections are certain to come, but may be late on a busy machine.
                _welcome(listener, MAX_WAIT if connections <= 100 else 0.5)
                connections += 1
        except TimeoutError:
            pass  # libzmq's thread waits for room
        assert 100 < connections < 5000
        started = time.monotonic()
        transport.close()
        assert time.monotonic() - started < MAX_WAIT / 2


def _welcome(listener: socket.socket, timeout: float) -> None:
    """Accept one connection, complete the handshake, and close the connection."""
    listener.settimeout(timeout)
    accepted, _ = listener.accept()
    with accepted:
        handshake(accepted, READY_ROUTER, timeout)
