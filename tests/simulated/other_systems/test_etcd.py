"""Bugs in etcd's leases, locks and elections that coord must not have.

Each test is named after the bug, and checks that coord behaves differently. The numbers are etcd's issue numbers.
"""

import pytest

import coord
from coord._consensus.machine import commands, replies
from coord._features.locks.hold import requirement
from coord._member.leader_tasks import LeaderTasks
from coord.testing import Group
from simulated.other_systems.harness import SECOND, TTL, MachineHarness, acquire, followers, must, settle


def test_jepsen_3_4_3_a_lock_that_is_lost_lets_its_old_holder_write(group: Group) -> None:
    """etcd's locks did not ensure mutual exclusion.

    In coord, the group rejects a former holder's write, and so does every resource that compares fencing tokens.
    """
    paused, other = followers(group)
    hold = must(paused.lock("x", fenced=True).acquire())
    guard = coord.FenceGuard()
    guard.check("x", hold.token)
    stale, compare = hold.token, requirement(hold)
    group.pause(paused)
    newer = must(other.lock("x", fenced=True).acquire(timeout=60))
    guard.check("x", newer.token)
    assert newer.token > stale
    assert not guard.accept("x", stale)
    group.resume(paused)
    # As if the holder had checked its lock just before the pause, and continues now.
    transaction = paused.config.transaction()
    transaction._compares.append(compare)
    transaction.put("protected", "by the old holder")
    with pytest.raises(coord.LockLost, match="nothing was changed"):
        transaction.commit()
    assert "protected" not in other.config


def test_11456_a_lock_is_granted_to_a_waiter_whose_lease_has_expired(harness: MachineHarness) -> None:
    held = harness.acquire(1)
    waiting = harness.acquire(2)
    harness.expire(2)
    assert harness.release(1, held, harness.token(1, held))[0] == replies.OK
    assert harness.holders() == []
    assert harness.token(2, waiting) == 0


def test_9921_a_session_that_ends_while_it_waits_leaves_its_place_in_the_queue(harness: MachineHarness) -> None:
    harness.open(3, "c")
    harness.acquire(1)
    harness.acquire(2)
    harness.acquire(3)
    harness.expire(2)
    assert harness.waiting() == [3]
    harness.expire(1)
    assert (harness.holders(), harness.waiting()) == ([3], [])


def test_16221_a_shared_lock_is_granted_to_a_dead_session(harness: MachineHarness) -> None:
    held = harness.acquire(1)
    harness.acquire(2, shared=True)
    harness.expire(2)
    harness.release(1, held, harness.token(1, held))
    assert harness.holders() == []


def test_22082_a_late_unlock_releases_the_newer_hold_of_the_same_session(harness: MachineHarness) -> None:
    first = harness.acquire(1)
    old = harness.token(1, first)
    sequence = harness.next(1)
    late = commands.release(1, sequence, 0, "x", first, old, "")
    harness.apply(late)
    second = harness.acquire(1)
    token = harness.token(1, second)
    harness.apply(late)
    assert harness.token(1, second) == token, "a repeated release must not end the newer hold"
    assert harness.release(1, first, token) == (replies.NOT_HELD,), "another request's token"
    assert harness.release(1, second, old) == (replies.NOT_HELD,), "another hold's token"
    assert harness.token(1, second) == token


def test_22123_a_release_without_an_answer_is_forgotten(group: Group) -> None:
    """In coord, an unacknowledged release continues in the background until it is acknowledged."""
    victim, other = followers(group)
    lock = victim.lock("x")
    must(lock.acquire())
    group.partition([victim])
    group.after(5.0, group.heal)
    victim.default_timeout = 1.0
    with pytest.raises(coord.OutcomeUnknown, match="continues in the background"):
        lock.release()
    started_at = group.now
    must(other.lock("x").acquire(timeout=30))
    assert group.now - started_at < TTL, "the lock was freed only by the session's expiry"


def test_21128_a_request_that_fails_stays_in_the_queue(group: Group) -> None:
    victim, other = followers(group)
    hold = must(other.lock("x").acquire())
    assert victim.lock("x").acquire(timeout=1) is None
    group.partition([victim])
    assert victim.lock("x").acquire(timeout=1) is None
    group.heal()
    group.run(5.0)
    assert other.lock("x").describe().waiting == ()
    hold.release()
    assert other.lock("x").describe().holders == ()


def test_6127_the_holder_is_not_notified_that_its_lock_is_lost(group: Group) -> None:
    victim = followers(group)[0]
    hold = must(victim.lock("x").acquire())
    received: list[str] = []
    hold.on_lost(received.append)
    group.lose_lock_now(victim)
    group.wait_until(hold.lost.is_set, 10)
    group.run(0.1)
    assert (received, hold.held()) == (["expired"], False)


def test_15247_a_leader_that_was_deposed_ends_sessions(harness: MachineHarness) -> None:
    """The next leader may commit the old leader's expiry command. The command carries its term, so it has no effect."""
    harness.acquire(1)
    harness.term = 7
    harness.apply(commands.expire_session(1, 6))
    assert harness.machine.has_session(1)
    harness.apply(commands.expire_session(1, 7))
    assert not harness.machine.has_session(1)


def test_12528_a_paused_leader_expires_sessions_when_it_resumes(group: Group) -> None:
    """In coord, the duration of the leader's pause does not count against any session."""
    leader = group.leader()
    ids = {node.name: node.session.id for node in followers(group)}
    group.pause(leader)
    group.run(25.0)
    group.resume(leader)
    group.run(5.0)
    assert {node.name: group[node.name].session.id for node in map(group.__getitem__, ids)} == ids


def test_15247_a_leader_that_was_deposed_acknowledges_renewals() -> None:
    """In coord, a quorum must confirm the leader after each renewal arrives, so a deposed leader extends no lease."""
    with Group(virtual=True, members=5, seed=5) as group:
        settle(group)
        leader, follower = group.leader(), followers(group)[0]
        group.partition([leader, follower])
        # The follower still follows the old leader. Its renewals arrive, but no majority confirms them.
        confirmed = follower._caller.running_loop().engine.lease.confirmed_at
        group.run(3.0)
        assert follower._caller.running_loop().engine.lease.confirmed_at - confirmed <= 1.0
        group.run(TTL)
        assert [node.session.remaining() for node in (leader, follower)] == [0.0, 0.0]


def test_pr_20616_a_renewal_is_acknowledged_though_the_lease_is_revoked(group: Group) -> None:
    """In coord, a renewal is neither acknowledged nor refused while the session's expiry is in flight."""
    leader, victim = group.leader(), followers(group)[0]
    replica = leader._caller.running_loop().engine
    duties = replica.leader_tasks
    assert isinstance(duties, LeaderTasks)
    answers: list[bool] = []
    duties._expiring.add(victim.session.id)
    group.run(0.0)
    leader._caller.running_loop().call(lambda: duties.renew(victim.session.id, answers.append), 5.0)
    group.run(1.0)
    assert answers == []
    duties._expiring.clear()
    leader._caller.running_loop().call(lambda: duties.renew(victim.session.id, answers.append), 5.0)
    group.run(1.0)
    assert answers == [True]


def test_2660_leases_are_lost_while_there_is_no_leader(group: Group) -> None:
    holds = {name: must(group[name].lock(f"lock of {name}").acquire()) for name in group.names}
    group.partition(*group.names)
    group.run(30.0)
    group.heal()
    group.wait_until(lambda: all(hold.held() for hold in holds.values()), 20, "all holds to be valid again")


def test_9888_keys_with_a_ttl_live_for_ever_when_elections_are_frequent(group: Group) -> None:
    """In coord, TTLs run on the cluster time, which an election does not restart."""
    group.leader().config.put("k", 1, ttl=20.0)
    started_at = group.now
    while "k" in group.leader().config and group.now - started_at < 120:
        leader = group.leader()
        leader.cluster.transfer_leadership()
        group.run(2.0)
    assert 20.0 <= group.now - started_at < 60.0


def test_lease_go_the_lease_counts_from_the_arrival_of_the_response(group: Group) -> None:
    """etcd's `recvKeepAlive` counts from the response's arrival, so the lease is too long by the response's delay."""
    victim = followers(group)[0]
    group.delay = 0.4
    group.run(20.0)
    # The newest acknowledged renewal was sent at least two round trips ago: one to the leader, and one to a quorum.
    assert victim.session.remaining() <= coord.Options().lease - 4 * 0.4
    assert victim.session.state == "VALID"


def test_17470_a_lease_is_kept_alive_for_code_that_hangs(group: Group) -> None:
    victim, other = followers(group)
    hold = must(victim.lock("x", fenced=True).acquire())
    victim.session.beat(3.0)
    must(other.lock("x").acquire(timeout=30))
    assert not hold.held()


def test_tombstone_an_acquire_that_arrives_after_its_cancellation_is_granted(harness: MachineHarness) -> None:
    request = harness.next(1)
    harness.cancel(1, request)
    assert harness.apply(acquire(1, request)) == (replies.CANCELLED,)
    assert (harness.holders(), harness.waiting()) == ([], [])


def test_cancelling_a_waiter_does_not_wake_the_requests_that_it_blocked(harness: MachineHarness) -> None:
    harness.open(3, "c")
    harness.acquire(1, shared=True)
    blocked = harness.acquire(2)
    harness.acquire(3, shared=True)
    assert harness.holders() == [1]
    harness.cancel(2, blocked)
    assert harness.holders() == [1, 3]


def test_18163_observe_reports_the_wrong_leader_and_never_reports_a_vacancy(group: Group) -> None:
    victim, other = followers(group)
    elections = [victim.election("e"), other.election("e")]
    seen: list[str | None] = []
    with group.leader().election("e").observe(lambda leader: seen.append(None if leader is None else leader.name)):
        for election in elections:
            election.volunteer()
        group.wait_until(lambda: victim.name in seen or other.name in seen, 10)
        group.run(1.0)
        for election in elections:
            election.resign()
            group.run(1.0)
    assert seen[0] is None, "the first event must be the initial state"
    assert seen[-1] is None, "the last event must be the vacancy"
    assert {victim.name, other.name} <= set(seen)


def test_campaign_a_candidate_whose_session_expired_in_the_queue_becomes_the_leader(group: Group) -> None:
    victim, other = followers(group)
    first, second = other.election("e"), victim.election("e")
    first.volunteer()
    group.wait_until(lambda: first.is_leader, 10)
    second.volunteer()
    group.run(1.0)
    group.partition([victim])
    group.run(TTL + 5.0)
    first.resign()
    group.run(1.0)
    assert not second.is_leader
    leader = group.leader().election("e").leader()
    assert leader is None, "the candidate's place in the queue must end with its session"
    group.heal()
    group.wait_until(lambda: second.is_leader, 30, "the candidate to campaign again")


def test_22123_a_resignation_without_an_answer_is_forgotten(group: Group) -> None:
    victim, other = followers(group)
    election, successor = victim.election("e"), other.election("e")
    election.volunteer()
    group.wait_until(lambda: election.is_leader, 10)
    successor.volunteer()
    group.partition([victim])
    group.after(3.0, group.heal)
    victim.default_timeout = 1.0
    election.resign()
    assert not election.is_leader
    group.wait_until(lambda: successor.is_leader, 8, "the successor, without waiting for a ttl")


def test_the_delay_of_a_lost_lock_survives_snapshots_and_leaders(harness: MachineHarness) -> None:
    held = harness.acquire(1, delay=10 * SECOND)
    assert harness.token(1, held)
    harness.expire(1)
    chunks = list(harness.machine.capture().chunks())
    other = MachineHarness()
    other.machine.restore(chunks)
    other.term, other.time, other._sequences = 9, 5 * SECOND, {2: 50}
    request = other.acquire(2)
    assert other.token(2, request) == 0
    other.time = 10 * SECOND
    other.apply(commands.tick())
    assert other.token(2, request) > 0
