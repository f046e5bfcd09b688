"""Bugs of ZooKeeper, Curator and kazoo that coord must not have.

Each test is named after the bug, and checks that coord behaves differently.
"""

import pytest

import coord
from coord._consensus.machine import commands, replies
from coord.testing import Group
from simulated.other_systems.harness import TTL, MachineHarness, followers, must
from support.slow import slow

# ---------------------------------------------------------------------------------------------------------------------
# ZooKeeper.


def test_a_client_learns_that_it_has_expired_only_when_it_is_connected_again(group: Group) -> None:
    victim = followers(group)[0]
    hold = must(victim.lock("x").acquire())
    group.partition([victim])
    group.run(TTL)
    assert not hold.held(), "the hold must expire by the local clock, without any message"
    assert victim.session.state == "SUSPENDED"


def test_zookeeper_4508_the_client_expires_its_session_later_than_the_server_does(group: Group) -> None:
    """ZooKeeper's client waits 4/3 of the timeout after the last response.

    In coord, the lease ends before the session.
    """
    victim, other = followers(group)
    hold = must(victim.lock("x", fenced=True).acquire())
    overlaps: list[float] = []
    group.partition([victim])
    machine = other._caller.running_loop().engine.machine
    id = victim.session.id

    def poll() -> bool:
        if not machine.has_session(id) and hold.held():
            overlaps.append(group.now)
        return not machine.has_session(id)

    group.wait_until(poll, 60)
    assert overlaps == []
    assert not hold.held()


def test_a_connection_loss_leaves_an_orphaned_lock_node(harness: MachineHarness) -> None:
    """In coord, a repeated request gets the same reply as the first, and is not queued again."""
    request = harness.next(1)
    again = commands.acquire(1, request, 0, "x", False, 1, 0, True, 0, False, b"")
    granted = harness.apply(again)
    assert granted[0] == replies.GRANTED
    assert harness.apply(again) == granted
    assert (harness.holders(), harness.waiting()) == ([1], [])


def test_zookeeper_5010_ephemeral_nodes_survive_on_followers_after_the_leaders_crash(group: Group) -> None:
    victim, other = followers(group)
    leader = group.leader()
    victim.config.put("here", 1, ephemeral=True)
    group.partition([victim])
    group.wait_until(lambda: not _has_session(leader, victim.session.id), 60)
    group.kill(leader)
    group.restart(leader.name)
    group.heal()
    group.wait_converged(60)
    assert ["here" in group[name].config for name in group.names] == [False] * 3
    assert other.config.get("here", linearizable=True) is None


def test_an_expired_client_still_sees_its_ephemeral_node_on_another_server(group: Group) -> None:
    victim = followers(group)[0]
    victim.config.put("here", 1, ephemeral=True)
    group.lose_lock_now(victim)
    assert [group[name].config.get("here", linearizable=True) for name in group.names] == [None] * 3


def test_a_watch_fires_once_and_misses_what_comes_before_the_next(group: Group) -> None:
    config = group.leader().config
    watch = config.watch("k", initial=False, conflate=False)
    for number in range(5):
        config["k"] = number
        del config["k"]
    seen = [(event.kind, event.value) for _, event in zip(range(10), watch, strict=False)]
    assert seen == [pair for number in range(5) for pair in (("put", number), ("delete", None))]


def test_the_sequence_counter_has_32_bits_and_wraps(harness: MachineHarness) -> None:
    harness.machine.applied_index = (1 << 33) - 1
    first = harness.acquire(1)
    token = harness.token(1, first)
    harness.release(1, first, token)
    second = harness.acquire(1)
    assert 1 << 33 < token < harness.token(1, second) < 1 << 63


# ---------------------------------------------------------------------------------------------------------------------
# Curator.


@pytest.mark.parametrize("issue", [444, *slow(498, 504, 620, 652, 653, 696)])
def test_curator_leader_latch_has_two_leaders(issue: int) -> None:
    """This bug kept recurring, because callbacks raced over who owns which node.

    In coord, the leader is a single record in the replicated state.
    """
    with Group(virtual=True, seed=issue) as group:
        elections = {name: group[name].election("e") for name in group.names}
        for election in elections.values():
            election.volunteer()
        twice: list[float] = []

        def poll() -> None:
            leading = [name for name in group.names if elections[name].is_leader]
            if len(leading) > 1:
                twice.append(group.now)

        for round_number in range(6):
            group.wait_until(lambda: any(election.is_leader for election in elections.values()), 90)
            victim = next(name for name in group.names if elections[name].is_leader)
            if round_number % 2:
                group.partition([victim])
            else:
                group.lose_lock_now(victim)
            for _ in range(200):
                group.run(0.1)
                poll()
            group.heal()
        assert twice == []


def test_ownership_is_not_cleared_without_a_connection_listener(group: Group) -> None:
    victim = followers(group)[0]
    election, lock = victim.election("e"), victim.lock("x")
    election.volunteer()
    group.wait_until(lambda: election.is_leader, 10)
    hold = must(lock.acquire())
    group.lose_lock_now(victim)
    group.run(0.1)
    assert not hold.held()
    assert must(lock.acquire(timeout=60)).held(), "the handle is free for another acquire"


def test_not_leader_is_not_fired_on_close(group: Group) -> None:
    victim = followers(group)[0]
    election = victim.election("e")
    received: list[str] = []
    election.on_elected(lambda leadership: received.append("elected"))
    election.on_revoked(lambda leadership, reason: received.append("revoked"))
    election.volunteer()
    group.wait_until(lambda: received, 10)
    election.close()
    assert received == ["elected", "revoked"]


# ---------------------------------------------------------------------------------------------------------------------
# kazoo.


def test_2_is_acquired_stays_true_after_the_session_is_gone(group: Group) -> None:
    victim, other = followers(group)
    hold = must(victim.lock("x", fenced=True).acquire())
    group.partition([victim])
    newer = must(other.lock("x", fenced=True).acquire(timeout=60))
    assert (hold.held(), newer.held()) == (False, True)


def test_acquire_with_a_timeout_of_one_second_takes_longer(group: Group) -> None:
    """kazoo restarted the timeout at each wake-up, and took 3.40 s."""
    victim, other = followers(group)
    must(other.lock("x").acquire())
    for count in range(5):
        # Other requests join and leave the queue ahead of the victim's.
        group.after(0.2 * count, lambda: other.lock("x", priority=5).acquire(timeout=0.1))
    started_at = group.now
    assert victim.lock("x").acquire(timeout=1) is None
    assert group.now - started_at == pytest.approx(1.0, abs=0.11)


def test_run_does_not_interrupt_its_function_on_loss(group: Group) -> None:
    victim = followers(group)[0]
    election = victim.election("e")
    seen: list[tuple[bool, bool]] = []

    def work(leadership: coord.Leadership) -> str:
        if not seen:
            group.lose_lock_now(victim)
            group.run(0.1)
        seen.append((leadership.held(), leadership.stopping.is_set()))
        leadership.check()
        return "done"

    assert election.run(work) == "done"
    assert seen == [(False, True), (True, False)], "the function must see the loss, and run again"


def test_282_acquire_hangs_after_the_connection_was_lost(group: Group) -> None:
    victim = followers(group)[0]
    group.partition([victim])
    group.run(TTL)
    started_at = group.now
    assert victim.lock("x").acquire(timeout=5) is None
    assert group.now - started_at <= 5.1
    group.heal()
    must(victim.lock("x").acquire(timeout=30))


def test_649_a_writer_and_a_reader_wait_for_each_other(harness: MachineHarness) -> None:
    reader = harness.acquire(1, shared=True)
    writer = harness.acquire(2)
    late = harness.acquire(1, shared=True)
    harness.release(1, reader, harness.token(1, reader))
    assert harness.holders() == [2]
    harness.release(2, writer, harness.token(2, writer))
    assert harness.token(1, late) > 0


def test_pr_170_a_lock_that_was_lost_during_a_suspension_counts_as_held(group: Group) -> None:
    victim, other = followers(group)
    hold = must(victim.lock("x", fenced=True).acquire())
    group.partition([victim])
    newer = must(other.lock("x", fenced=True).acquire(timeout=60))
    newer.release()
    group.heal()
    group.run(10.0)
    assert (hold.held(), hold.lost.is_set()) == (False, True), "a lost hold stays lost, even if the lock is free"


def test_enter_ignores_that_acquire_failed(group: Group) -> None:
    victim = followers(group)[0]
    group.after(3.0, victim.stop)
    must(group.leader().lock("x").acquire())
    entered = False
    with pytest.raises(coord.ClosedError), victim.lock("x"):
        entered = True
    assert not entered


def test_python_etcd_181_a_waiter_whose_session_ends_waits_for_ever(group: Group) -> None:
    victim, other = followers(group)
    hold = must(other.lock("x").acquire())
    group.after(1.0, group.lose_lock_now, victim)
    group.after(5.0, hold.release)
    started_at = group.now
    must(victim.lock("x").acquire(timeout=60))
    assert group.now - started_at < 8.0, "the waiter must queue again in its next session"


def _has_session(node: coord.Node, session: int) -> bool:
    return node._caller.running_loop().engine.machine.has_session(session)
