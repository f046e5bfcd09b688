"""The contract of `coord.transports.base`, checked for every transport."""

import threading
import time
from collections import deque

import pytest

import coord
from coord.errors import ConfigurationError
from coord.transports.base import Arrival, PeerEvent, Transport
from coord.transports.zeromq import ZeroMQTransport
from support.transport_harness import Member, TransportHarness, poll_for, until
from support.waiting import MAX_WAIT


def test_frames_arrive_whole_and_in_order(harness: TransportHarness) -> None:
    a, b = harness.pair()
    sent = [b"%d" % number * (number % 50) for number in range(300)]
    for frame in sent:
        # `send` fails while the queue is full, until the receiver catches up.
        until(lambda frame=frame: a.transport.send("b", frame), b)
    until(lambda: len(b.frames) >= len(sent), a, b)
    assert b.frames == sent
    assert a.frames == []


@pytest.mark.parametrize("size", [0, 1, 255, 256, 65536, 1 << 20])
def test_a_frame_of_any_size_up_to_the_limit(harness: TransportHarness, size: int) -> None:
    a, b = harness.pair()
    frame = bytes(range(256)) * (size // 256) + b"x" * (size % 256)
    assert a.transport.send("b", frame)
    until(lambda: b.frames == [frame], a, b)
    assert type(b.frames[0]) is bytes


def test_both_directions_and_three_members(harness: TransportHarness) -> None:
    members = {name: harness.start(name) for name in "abc"}
    for name, member in members.items():
        member.transport.set_peers({other: harness.address(other) for other in members if other != name})
    everybody = list(members.values())
    until(lambda: all(len(member.events) == 2 for member in everybody), *everybody)
    for name, member in members.items():
        for other in members:
            assert (name == other) is not member.transport.send(other, f"{name} to {other}".encode())
    until(lambda: all(len(member.frames) == 2 for member in everybody), *everybody)
    for name, member in members.items():
        assert sorted(member.frames) == [f"{other} to {name}".encode() for other in members if other != name]


def test_a_frame_to_an_unknown_peer_is_dropped_and_counted(harness: TransportHarness) -> None:
    a, _ = harness.pair()
    before = dict(a.transport.dropped())
    assert not a.transport.send("stranger", b"x")
    assert a.transport.dropped() == {**before, "unknown_peer": before["unknown_peer"] + 1}


def test_a_peer_that_was_never_up_is_not_gone(harness: TransportHarness) -> None:
    """GONE is reported only for a peer that has been connected."""
    a = harness.start("a")
    a.transport.set_peers({"b": harness.unused_address()})
    poll_for(0.4, a)
    assert not a.transport.send("b", b"x")
    assert a.transport.dropped()["not_connected"] == 1
    assert a.events == []


def test_a_reply_from_a_peer_eventually_arrives(harness: TransportHarness) -> None:
    a, b = harness.pair()
    assert a.transport.send("b", b"I am b")
    arrived: list[Arrival] = []

    def heard() -> bool:
        b.transport.poll(0.005)
        arrived.extend(b.transport.receive(1))
        return bool(arrived)

    until(heard, a)
    assert b.transport.reply(arrived[0][0], b"you are not")
    until(lambda: a.frames == [b"you are not"], a, b)


def test_the_counters_of_dropped_frames_start_at_zero(harness: TransportHarness) -> None:
    dropped = harness.make("a").dropped()
    assert {"unknown_peer", "not_connected", "queue_full"} <= dropped.keys()
    assert set(dropped.values()) == {0}


def test_a_peer_that_ends_is_down_then_gone_and_its_successor_is_reached(harness: TransportHarness) -> None:
    a, b = harness.pair()
    for round_number in range(3):
        b.transport.close()
        until(lambda: a.kinds("b")[-1] == "gone", a)
        assert a.kinds("b")[-2] == "down"
        assert not a.transport.send("b", b"lost")
        b = harness.start("b")
        until(lambda: a.kinds("b")[-1] == "up", a, b)
        assert a.transport.send("b", b"again %d" % round_number)
        until(lambda: b.frames == [b"again %d" % round_number], b)  # noqa: B023
    assert a.kinds("b") == ["up", *["down", "gone", "up"] * 3]


def test_a_peer_that_restarts_between_polls(harness: TransportHarness) -> None:
    """With a fixed routing ID, all frames of the new process would be lost. In an experiment, 0 of 10 arrived."""
    a, b = harness.pair()
    b.transport.close()
    b = harness.start("b")
    b.transport.set_peers({"a": harness.address("a")})
    until(lambda: b.kinds("a") == ["up"], b)
    for number in range(10):
        assert b.transport.send("a", b"%d" % number)
    until(lambda: len(a.frames) == 10, a)
    assert a.frames == [b"%d" % number for number in range(10)]


def test_a_full_queue_refuses_and_recovers(harness: TransportHarness) -> None:
    a, b = harness.pair()
    frame = b"x" * 65536
    taken = 0
    while a.transport.send("b", frame):
        taken += 1
        assert taken < 2000, "nothing bounds the queue"
    assert a.transport.dropped()["queue_full"] == 1
    until(lambda: len(b.frames) == taken, a, b)
    until(lambda: a.transport.send("b", b"room again"), a, b)
    until(lambda: b.frames[-1] == b"room again", b)


def test_receive_returns_at_most_the_requested_number_of_frames(harness: TransportHarness) -> None:
    a, b = harness.pair()
    for number in range(10):
        assert a.transport.send("b", b"%d" % number)
    sizes: list[int] = []
    deadline = time.monotonic() + MAX_WAIT
    while sum(sizes) < 10 and time.monotonic() < deadline:
        b.transport.poll(1.0)
        sizes.append(len(b.transport.receive(3)))
    assert sum(sizes) == 10
    assert max(sizes) <= 3
    assert b.transport.receive(0) == []


def test_set_peers_replaces_all_peers(harness: TransportHarness) -> None:
    a, b = harness.pair()
    c = harness.start("c")
    a.transport.set_peers({"c": harness.address("c")})
    until(lambda: a.kinds("c") == ["up"], a, c)
    assert not a.transport.send("b", b"x")
    assert a.transport.send("c", b"to c")
    until(lambda: c.frames == [b"to c"], a, b, c)
    a.transport.set_peers({})
    assert not a.transport.send("c", b"x")
    a.transport.set_peers({"b": harness.address("b")})
    until(lambda: a.kinds("b") == ["up", "up"], a, b)
    assert a.transport.send("b", b"to b")
    until(lambda: b.frames == [b"to b"], a, b)


def test_setting_the_same_peers_again_keeps_the_connection(harness: TransportHarness) -> None:
    a, b = harness.pair()
    a.transport.set_peers({"b": harness.address("b")})
    assert a.transport.send("b", b"x")
    until(lambda: b.frames == [b"x"], a, b)
    assert a.kinds("b")[0] == "up"
    assert "down" not in a.kinds("b")


def test_poll_returns_after_its_timeout(harness: TransportHarness) -> None:
    a, b = harness.pair()
    poll_for(0.05, a, b)
    started = time.monotonic()
    while time.monotonic() < started + 0.2:
        a.transport.poll(0.2)
        assert a.transport.receive(10) == []
    a.transport.poll(0.0)
    a.transport.poll(-1.0)
    assert time.monotonic() - started < MAX_WAIT


def test_a_wake_before_a_poll_interrupts_that_poll(harness: TransportHarness) -> None:
    a = harness.start("a")
    for _ in range(3):
        a.iterate()  # consume any events of the start
    for _ in range(100):
        started = time.monotonic()
        a.transport.wake()
        a.transport.poll(MAX_WAIT * 2)
        assert time.monotonic() - started < MAX_WAIT


def test_no_wake_is_ever_lost(harness: TransportHarness) -> None:
    """Other threads queue work and call `wake`. The polling thread must not sleep while work is queued."""
    a = harness.start("a")
    handed: deque[int] = deque()
    total = 3 * 3000

    def hand_over(count: int) -> None:
        for number in range(count):
            handed.append(number)
            a.transport.wake()
            if number % 7 == 0:
                time.sleep(0)  # let the polling thread fall asleep

    threads = [threading.Thread(target=hand_over, args=(total // 3,)) for _ in range(3)]
    for thread in threads:
        thread.start()
    seen = 0
    while seen < total:
        started = time.monotonic()
        a.transport.poll(MAX_WAIT * 2)
        # There are no frames or events, so the poll would run into its timeout if a wake-up were lost.
        assert time.monotonic() - started < MAX_WAIT
        a.transport.receive(64)
        while handed:
            handed.popleft()
            seen += 1
    for thread in threads:
        thread.join()
    assert a.events == [] and a.frames == []


def test_a_wake_interrupts_a_running_poll(harness: TransportHarness) -> None:
    a = harness.start("a")
    for _ in range(3):
        a.iterate()
    asleep = threading.Event()
    woken = threading.Event()

    def owner() -> None:
        asleep.set()
        a.transport.poll(MAX_WAIT * 2)
        woken.set()

    thread = threading.Thread(target=owner)
    thread.start()
    assert asleep.wait(MAX_WAIT)
    a.transport.wake()
    assert woken.wait(MAX_WAIT)
    thread.join()


def test_a_frame_interrupts_a_poll(harness: TransportHarness) -> None:
    a, b = harness.pair()
    poll_for(0.05, a, b)
    started = time.monotonic()
    assert a.transport.send("b", b"x")
    while not b.frames:
        b.iterate(timeout=MAX_WAIT * 2)
    assert time.monotonic() - started < MAX_WAIT


def test_close_is_prompt_and_final(harness: TransportHarness) -> None:
    a, b = harness.pair()
    while a.transport.send("b", b"x" * 65536):
        continue
    started = time.monotonic()
    a.transport.close()
    a.transport.close()
    assert time.monotonic() - started < MAX_WAIT / 2
    assert not a.transport.send("b", b"x")
    assert a.transport.receive(10) == []
    a.transport.poll(MAX_WAIT * 2)
    a.transport.wake()
    a.transport.set_peers({"b": harness.address("b")})
    assert not a.transport.send("b", b"x")
    assert all(isinstance(event, PeerEvent) for event in a.transport.events())
    assert time.monotonic() - started < MAX_WAIT
    b.iterate()


def test_close_without_start(harness: TransportHarness) -> None:
    transport = harness.make("a")
    transport.wake()
    transport.close()
    transport.close()
    assert transport.address == ""


def test_threads_may_call_wake_during_close(harness: TransportHarness) -> None:
    """A late wake-up must not write to another file that has reused its file descriptor."""
    for _ in range(5):
        transport: Transport = harness.make("a")
        transport.start()
        stop = threading.Event()
        threads = [threading.Thread(target=_wake_until, args=(transport, stop)) for _ in range(2)]
        for thread in threads:
            thread.start()
        for _ in range(50):
            transport.poll(0.01)
        transport.close()
        stop.set()
        for thread in threads:
            thread.join()


def _wake_until(transport: Transport, stop: threading.Event) -> None:
    while not stop.is_set():
        transport.wake()


def test_an_address_in_use_raises_an_error_that_names_bind(harness: TransportHarness) -> None:
    a = harness.start("a")
    second = harness.make("a")
    with pytest.raises(ConfigurationError, match="bind"):
        second.start()
    second.close()
    # The first transport still works.
    b = harness.start("b")
    b.transport.set_peers({"a": harness.address("a")})
    until(lambda: b.kinds("a") == ["up"], a, b)
    assert b.transport.send("a", b"x")
    until(lambda: a.frames == [b"x"], a, b)


def test_the_longest_frame_gets_through_encrypted() -> None:
    """Encryption adds bytes, which must not count towards `max_frame_bytes`."""
    keys = coord.Keys("17" * 32)
    near = Member(ZeroMQTransport("tcp://127.0.0.1:0", keys=keys, max_frame_bytes=1000))
    far = Member(ZeroMQTransport(None, keys=keys, max_frame_bytes=1000))
    for member in (near, far):
        member.transport.start()
    far.transport.set_peers({"near": near.transport.address})
    until(lambda: far.kinds("near") == ["up"], near, far)
    assert far.transport.send("near", b"x" * 1000)
    until(lambda: bool(near.frames), near, far)
    assert near.frames == [b"x" * 1000]
    for member in (near, far):
        member.transport.close()
