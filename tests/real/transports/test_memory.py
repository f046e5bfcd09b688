"""The in-memory network: a seed determines the faults, and each fault has its documented effect."""

import hashlib
import os
import random
import subprocess
import sys
import threading
from collections.abc import Callable

import pytest

from coord.transports.base import DOWN, GONE, UP, PeerEvent
from coord.transports.memory import LinkFaults, MemoryNetwork, MemoryTransport
from support.transport_harness import Member, until
from support.waiting import MAX_WAIT

WILD = LinkFaults(delay=0.01, loss=0.2)


def network_of(names: str, seed: int = 0, faults: LinkFaults | None = None, **settings: int) -> MemoryNetwork:
    network = MemoryNetwork(seed, faults=faults, **settings)
    for name in names:
        network.join(0.0, name)
    network.due(1.0)
    return network


def frames_by(network: MemoryNetwork, now: float, target: str = "b") -> list[bytes]:
    return [what for to, what in network.due(now) if to == target and isinstance(what, bytes)]


def events_by(network: MemoryNetwork, now: float) -> list[tuple[str, str, str]]:
    return [(to, what.kind, what.peer) for to, what in network.due(now) if isinstance(what, PeerEvent)]


def trace(
    seed: int, meddle: Callable[[MemoryNetwork, int], None] = lambda network, step: None
) -> list[tuple[str, bytes]]:
    """Let three members send to each other for 400 steps, and return each delivered frame with its receiver."""
    network = network_of("abc", seed, WILD)
    arrived: list[tuple[str, bytes]] = []
    for step in range(400):
        now = 1.0 + step * 0.01
        meddle(network, step)
        for source in "abc":
            for target in "abc":
                if source != target:
                    network.send(now, source, target, f"{source}{target}{step}".encode())
        arrived += [(to, what) for to, what in network.due(now) if isinstance(what, bytes)]
    return arrived


def test_the_same_seed_gives_the_same_run() -> None:
    assert trace(1) == trace(1)
    assert trace(1) != trace(2)


def test_the_same_run_in_another_process() -> None:
    """A run must not depend on the interpreter's hash seed, or on any other state of the process."""
    script = (
        "import hashlib, sys; sys.path[:0] = sys.argv[1].split(':'); sys.path.append(sys.argv[2])\n"
        "from test_memory import trace\n"
        "print(hashlib.sha256(repr(trace(5)).encode()).hexdigest())\n"
    )
    path = ":".join(entry or os.getcwd() for entry in sys.path)
    digests = {hashlib.sha256(repr(trace(5)).encode()).hexdigest()}
    for hash_seed in ("0", "1"):
        run = subprocess.run(
            [sys.executable, "-c", script, path, os.path.dirname(__file__)],
            env={**os.environ, "PYTHONHASHSEED": hash_seed},
            capture_output=True,
            text=True,
            check=True,
        )
        digests.add(run.stdout.strip())
    assert len(digests) == 1


def test_taking_a_fault_away_changes_no_other_link() -> None:
    """This allows shrinking a failing run by removing one fault at a time."""

    def cut_early(network: MemoryNetwork, step: int) -> None:
        if step == 10:
            network.cut("a", "b")
        if step == 50:
            network.heal()

    def without(arrived: list[tuple[str, bytes]], link: bytes) -> list[bytes]:
        return [frame for _, frame in arrived if not frame.startswith(link)]

    plain, faulty = trace(3), trace(3, cut_early)
    assert without(plain, b"ab") == without(faulty, b"ab")
    of_link = [[frame for _, frame in run if frame.startswith(b"ab")] for run in (plain, faulty)]
    assert len(of_link[1]) < len(of_link[0])
    # After the link has healed, it delivers and loses the same frames as in the run without the cut.
    late = [sorted(frame for frame in run if int(frame[2:]) >= 60) for run in of_link]
    assert late[0] == late[1]


def test_without_faults_all_frames_arrive_immediately_and_in_order() -> None:
    network = network_of("ab")
    sent = [b"%d" % number for number in range(50)]
    assert all(network.send(2.0, "a", "b", frame) for frame in sent)
    assert network.next_due() == 2.0
    assert frames_by(network, 2.0) == sent
    assert network.next_due() is None


def test_a_shorter_delay_keeps_the_order() -> None:
    network = network_of("ab", faults=LinkFaults(delay=0.5))
    network.send(2.0, "a", "b", b"1")
    network.set_faults(LinkFaults())
    network.send(2.1, "a", "b", b"2")
    assert network.next_due() == 2.5
    assert frames_by(network, 2.5) == [b"1", b"2"]


@pytest.mark.parametrize("share", [0.0, 0.25, 1.0])
def test_loss(share: float) -> None:
    network = network_of("ab", faults=LinkFaults(loss=share), queue_frames=5000)
    for _ in range(4000):
        assert network.send(2.0, "a", "b", b"x")
    lost = 4000 - len(frames_by(network, 2.0))
    assert abs(lost / 4000 - share) < 0.05
    assert network.dropped["lost"] == lost


def test_a_one_way_cut() -> None:
    network = network_of("ab", faults=LinkFaults(delay=0.1))
    network.send(2.0, "a", "b", b"under way")
    network.cut("a", "b")
    assert network.send(2.0, "a", "b", b"cut"), "the sender must not notice the cut"
    network.send(2.0, "b", "a", b"other way")
    assert network.due(3.0) == [("a", b"other way")]
    assert network.dropped["cut"] == 2
    network.heal()
    network.send(3.0, "a", "b", b"healed")
    assert frames_by(network, 4.0) == [b"healed"]


def reachable(network: MemoryNetwork, names: str) -> set[str]:
    for source in names:
        for target in names:
            if source != target:
                network.send(5.0, source, target, (source + target).encode())
    return {what.decode() for _, what in network.due(6.0) if isinstance(what, bytes)}


def test_a_partition_replaces_the_previous_partition() -> None:
    network = network_of("abcde")
    network.partition("ab", "cd")
    assert reachable(network, "abcde") == {"ab", "ba", "cd", "dc"}
    network.partition("abcd")
    assert reachable(network, "abcde") == {one + other for one in "abcd" for other in "abcd" if one != other}
    network.heal()
    assert len(reachable(network, "abcde")) == 20


def test_isolate() -> None:
    network = network_of("abc")
    network.isolate("b")
    assert reachable(network, "abc") == {"ac", "ca"}


def test_the_queue_of_a_link_is_bounded() -> None:
    network = network_of("ab", faults=LinkFaults(delay=0.1), queue_frames=3)
    assert [network.send(2.0, "a", "b", b"x") for _ in range(5)] == [True, True, True, False, False]
    assert network.dropped["queue_full"] == 2
    assert len(frames_by(network, 3.0)) == 3
    assert network.send(3.0, "a", "b", b"x")


def test_members_learn_of_each_other() -> None:
    network = MemoryNetwork(faults=LinkFaults(delay=0.1), gone_delay=0.05)
    network.join(0.0, "a")
    assert network.next_due() is None
    network.join(1.0, "b")
    assert events_by(network, 1.0) == []
    assert events_by(network, 1.1) == [("a", UP, "b"), ("b", UP, "a")]
    network.send(2.0, "a", "b", b"for the dead")
    network.kill(2.0, "b")
    assert not network.send(2.0, "a", "b", b"refused")
    assert not network.send(2.0, "b", "a", b"refused")
    assert network.due(2.1) == [("a", PeerEvent(DOWN, "b"))]
    assert network.due(2.15 + 1e-9) == [("a", PeerEvent(GONE, "b"))]
    assert network.dropped["not_connected"] == 3
    network.join(3.0, "b")
    assert events_by(network, 3.1) == [("a", UP, "b"), ("b", UP, "a")]


def test_frames_sent_before_a_kill_still_arrive() -> None:
    network = network_of("ab", faults=LinkFaults(delay=0.1))
    network.send(2.0, "a", "b", b"last words")
    network.kill(2.0, "a")
    assert frames_by(network, 3.0) == [b"last words"]


def test_a_restarted_member_gets_no_frames_from_before_its_restart() -> None:
    network = network_of("ab", faults=LinkFaults(delay=1.0))
    network.send(2.0, "a", "b", b"for the first")
    network.kill(2.1, "b")
    network.join(2.2, "b")
    assert frames_by(network, 9.0) == []


def test_a_death_behind_a_cut_is_not_noticed() -> None:
    """A member must not depose a leader because of a death that it could not have observed."""
    for cut in (("a", "b"), ("b", "a")):
        network = network_of("ab")
        network.cut(*cut)
        network.kill(2.0, "b")
        network.heal()
        assert events_by(network, 9.0) == []
        network.join(9.0, "b")
        assert events_by(network, 9.0) == [("a", UP, "b"), ("b", UP, "a")]


def test_gone_needs_a_refused_connection() -> None:
    """The network is cut after the connection ends but before a probe can be refused, so the peer is only DOWN."""
    network = network_of("ab", gone_delay=1)
    network.kill(2.0, "b")
    network.isolate("b")
    assert events_by(network, 9.0) == [("a", DOWN, "b")]


def test_a_quick_successor_is_not_gone() -> None:
    network = network_of("ab", gone_delay=1)
    network.kill(2.0, "b")
    network.join(2.5, "b")
    assert events_by(network, 9.0) == [("a", DOWN, "b"), ("a", UP, "b"), ("b", UP, "a")]


def test_joining_behind_a_cut_is_noticed_once_healed() -> None:
    network = network_of("a")
    network.join(1.0, "b")
    network.due(1.0)
    network.kill(2.0, "b")
    network.due(3.0)
    network.isolate("b")
    network.join(3.0, "b")
    assert events_by(network, 4.0) == []
    network.heal()
    assert events_by(network, 4.0) == [("a", UP, "b"), ("b", UP, "a")]
    network.heal()
    assert network.next_due() is None


def test_three_threads_talk_through_faults() -> None:
    """On a lossy network, each member resends until all members have received a frame from all others."""
    network = MemoryNetwork(9, faults=LinkFaults(delay=0.001, loss=0.3))
    heard: dict[str, set[bytes]] = {name: set() for name in "abc"}
    deadline = threading.Event()

    def run(name: str) -> None:
        transport = MemoryTransport(network, name)
        transport.start()
        transport.set_peers(dict.fromkeys(set("abc") - {name}, ""))
        # A member that has received both frames keeps sending, because the others may still lack its frame.
        while not all(len(frames) == 2 for frames in heard.values()) and not deadline.is_set():
            for peer in sorted(set("abc") - {name}):
                transport.send(peer, name.encode())
            transport.poll(0.002)
            heard[name].update(frame for _, frame in transport.receive(10))
            transport.events()
        transport.close()

    threads = [threading.Thread(target=run, args=(name,)) for name in "abc"]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join(MAX_WAIT)
    deadline.set()
    assert heard == {"a": {b"b", b"c"}, "b": {b"a", b"c"}, "c": {b"a", b"b"}}


def test_a_killed_transport_is_dead_and_harmless() -> None:
    network = MemoryNetwork()
    clock = [0.0]
    a, b = (Member(MemoryTransport(network, name, lambda: clock[0])) for name in "ab")
    for member, peer in ((a, "b"), (b, "a")):
        member.transport.start()
        member.transport.set_peers({peer: ""})
    network.kill(0.0, "b")
    clock[0] = 1.0
    a.iterate(0.0)
    assert a.kinds("b")[-2:] == [DOWN, GONE]
    assert not b.transport.send("a", b"from the dead")
    successor = MemoryTransport(network, "b", lambda: clock[0])
    successor.start()
    # Closing the killed transport must not affect its successor.
    b.transport.close()
    assert network.alive("b")
    a.iterate(0.0)
    assert a.kinds("b")[-1] == UP
    assert a.transport.send("b", b"x")
    successor.poll(0.0)
    assert successor.receive(10) == [(b"a", b"x")]


def test_an_inbox_is_bounded() -> None:
    network = MemoryNetwork()
    a, b = MemoryTransport(network, "a"), MemoryTransport(network, "b", queue_frames=2)
    for transport, peer in ((a, "b"), (b, "a")):
        transport.start()
        transport.set_peers({peer: ""})
    for _ in range(5):
        assert a.send("b", b"x")
        a.poll(0.0)  # any member's poll delivers the frames of all members
    assert b.dropped()["queue_full"] == 3
    assert b.receive(10) == [(b"a", b"x"), (b"a", b"x")]


def test_a_delayed_frame_arrives_when_it_is_due() -> None:
    network = MemoryNetwork(faults=LinkFaults(delay=0.05))
    a, b = MemoryTransport(network, "a"), MemoryTransport(network, "b")
    for transport, peer in ((a, "b"), (b, "a")):
        transport.start()
        transport.set_peers({peer: ""})
    member = Member(b)
    assert a.send("b", b"x")
    until(lambda: member.frames == [b"x"], member)


def test_random_faults_keep_the_invariants() -> None:
    rng = random.Random(4)
    network = MemoryNetwork(4, faults=WILD, queue_frames=20)
    names = "abcd"
    now = 0.0
    for _ in range(5000):
        now += rng.random() * 0.01
        one, other = rng.sample(names, 2)
        match rng.randrange(9):
            case 0:
                (network.kill if network.alive(one) else network.join)(now, one)
            case 1:
                network.cut(one, other)
            case 2:
                network.heal()
            case 3:
                network.partition(rng.sample(names, 2), rng.sample(names, 1))
            case _:
                network.send(now, one, other, b"x")
        before = network.next_due()
        for target, what in network.due(now):
            assert before is not None
            assert network.alive(target)
            assert what == b"x" or isinstance(what, PeerEvent)
    network.heal()
    network.due(now + 100.0)
    assert network.next_due() is None
