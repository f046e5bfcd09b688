"""Bugs of Consul, Kubernetes, Hazelcast and PySyncObj that coord must not have.

Each test is named after the bug, and checks that coord behaves differently.
"""

import time

import pytest

import coord
from coord._consensus.machine import commands, replies
from coord.testing import Group
from simulated.other_systems.harness import SECOND, TTL, MachineHarness, followers, must, settle

# ---------------------------------------------------------------------------------------------------------------------
# Consul.


@pytest.mark.parametrize("issue", [1843, 9788, 18271])
def test_the_holder_does_not_notice_a_lost_lock_for_minutes(issue: int) -> None:
    with Group(virtual=True, seed=issue) as group:
        settle(group)
        victim = followers(group)[0]
        hold = must(victim.lock("x").acquire())
        started_at = group.now
        group.partition([victim])
        group.wait_until(lambda: not hold.held(), 60)
        assert group.now - started_at <= TTL


def test_4902_the_handle_still_counts_as_held_after_the_loss(group: Group) -> None:
    victim = followers(group)[0]
    lock = victim.lock("x", fenced=True)
    must(lock.acquire())
    group.lose_lock_now(victim)
    group.run(0.1)
    with pytest.raises(coord.NotHeld):
        lock.release()
    assert must(lock.acquire(timeout=30)).held()


@pytest.mark.parametrize("issue", [912, 5437])
def test_an_election_ends_all_sessions(issue: int) -> None:
    """Consul treated the first failed renewal as the end of the session."""
    with Group(virtual=True, seed=issue) as group:
        settle(group)
        victim = followers(group)[0]
        hold = must(victim.lock("x").acquire())
        for _ in range(3):
            leader = group.leader()
            if leader is victim:
                leader.cluster.transfer_leadership()
            else:
                group.kill(leader)
                group.run(8.0)
                group.restart(leader.name)
            group.run(8.0)
            assert hold.held()


def test_4508_a_crash_costs_twice_the_ttl_and_the_delay_and_a_retry(group: Group) -> None:
    victim, other = followers(group)
    must(victim.lock("x", lock_delay=5.0).acquire())
    started_at = group.now
    group.kill(victim)
    must(other.lock("x").acquire(timeout=120))
    assert group.now - started_at <= TTL + 5.0 + 2.0


def test_a_clean_end_of_a_session_is_followed_by_the_lock_delay(harness: MachineHarness) -> None:
    harness.acquire(1, delay=60 * SECOND)
    waiting = harness.acquire(2)
    harness.apply(commands.close_session(1, harness.next(1), 0))
    assert harness.token(2, waiting) > 0


def test_430_the_lock_delay_also_blocks_the_old_holder(harness: MachineHarness) -> None:
    """In coord, the old holder can reclaim the lock. It gets a new token, which distinguishes its earlier writes."""
    first = harness.acquire(1, delay=60 * SECOND)
    token = harness.token(1, first)
    waiting = harness.acquire(2)
    harness.open(3, "a")
    reclaimed = harness.acquire(3, reclaim=True)
    assert harness.token(3, reclaimed) > token
    assert harness.token(2, waiting) == 0


def test_the_lock_delay_is_forgotten_by_the_next_leader(group: Group) -> None:
    victim, other = followers(group)
    must(victim.lock("x", lock_delay=30.0).acquire())
    group.kill(victim)
    group.wait_until(lambda: group.leader().lock("x").describe().delay > 0, 60, "the delay")
    started_at = group.now
    group.leader().cluster.transfer_leadership(other.name)
    must(other.lock("x").acquire(timeout=120))
    assert 28.0 <= group.now - started_at <= 34.0


def test_a_watch_index_decreases(group: Group) -> None:
    """Consul's index could decrease. In coord, revisions increase, whichever member handles the write."""
    revisions = [group[name].config.put("k", name) for name in [*group.names, *group.names]]
    assert revisions == sorted(set(revisions))


# ---------------------------------------------------------------------------------------------------------------------
# Kubernetes.


def test_23731_a_leader_is_not_notified_that_it_lost_the_leadership(group: Group) -> None:
    victim = followers(group)[0]
    election = victim.election("e")
    received: list[str] = []
    election.on_elected(lambda leadership: (yield received.append("elected")))
    election.on_revoked(lambda leadership, reason: received.append(f"revoked: {reason}"))
    election.volunteer()
    group.wait_until(lambda: received, 10)
    group.partition([victim])
    group.run(TTL)
    assert len(received) == 2, received
    assert received[0] == "elected"
    assert received[1].startswith("revoked")


def test_on_stopped_leading_is_called_though_it_never_led(group: Group) -> None:
    victim, other = followers(group)
    first, second = other.election("e"), victim.election("e")
    first.volunteer()
    group.wait_until(lambda: first.is_leader, 10)
    received: list[str] = []
    second.on_revoked(lambda leadership, reason: received.append(reason))
    second.volunteer()
    group.run(1.0)
    second.close()
    assert received == []


@pytest.mark.parametrize("issue", [44887, 125761])
def test_wall_clock_jumps_cause_two_leaders(issue: int, monkeypatch: pytest.MonkeyPatch) -> None:
    with Group(virtual=True, seed=issue) as group:
        elections = {name: group[name].election("e") for name in group.names}
        for election in elections.values():
            election.volunteer()
        group.wait_until(lambda: any(election.is_leader for election in elections.values()), 60)
        leading = [name for name in group.names if elections[name].is_leader]
        for jump in (86_400.0, -86_400.0):
            now = time.time() + jump
            monkeypatch.setattr(time, "time", lambda now=now: now)
            group.run(30.0)
            assert [name for name in group.names if elections[name].is_leader] == leading


def test_65090_a_request_hangs_without_a_timeout(group: Group) -> None:
    """The leader receives the request, but its response never arrives."""
    leader, victim = group.leader(), followers(group)[0]
    group.cut(leader, victim)
    started_at = group.now
    assert victim.lock("x").acquire(timeout=1) is None
    assert group.now - started_at <= 1.1


@pytest.mark.parametrize("issue", [728, 139991])
def test_release_on_cancel_frees_the_lease_while_the_work_runs(issue: int) -> None:
    with Group(virtual=True, seed=issue) as group:
        settle(group)
        victim, other = followers(group)
        election, successor = victim.election("e"), other.election("e")
        order: list[str] = []
        election.on_elected(lambda leadership: (yield order.append("elected")))

        def stop_work(leadership: coord.Leadership, reason: str) -> None:
            group.run(5.0)
            order.append("work has stopped")

        election.on_revoked(stop_work)
        successor.on_elected(lambda leadership: (yield order.append("successor")))
        election.volunteer()
        group.wait_until(lambda: order, 10)
        successor.volunteer()
        group.run(1.0)
        election.resign()
        group.wait_until(lambda: successor.is_leader, 20)
        group.run(0.1)
        assert order == ["elected", "work has stopped", "successor"]


def test_is_leader_ignores_time(group: Group) -> None:
    victim = followers(group)[0]
    election = victim.election("e")
    election.volunteer()
    group.wait_until(lambda: election.is_leader, 10)
    group.pause(victim)
    group.run(TTL)
    assert not election.is_leader, "leadership must expire by the clock, even in a paused process"


def test_fresh_candidates_wait_for_a_whole_lease(group: Group) -> None:
    victim, other = followers(group)
    first, second = victim.election("e"), other.election("e")
    first.volunteer()
    group.wait_until(lambda: first.is_leader, 10)
    started_at = group.now
    first.resign()
    second.volunteer()
    group.wait_until(lambda: second.is_leader, 10)
    assert group.now - started_at < 1.0


# ---------------------------------------------------------------------------------------------------------------------
# Hazelcast, PySyncObj.


def test_jepsen_3_8_3_both_sides_of_a_partition_grant_the_lock(group: Group) -> None:
    victim, other = followers(group)
    group.partition([victim])
    assert victim.lock("x").acquire(timeout=5) is None
    must(other.lock("x").acquire(timeout=5))


def test_pr_17697_a_failed_acquire_leaves_a_request_behind(group: Group) -> None:
    victim = followers(group)[0]
    must(group.leader().lock("x", permits=3).acquire())
    before = len(victim._caller.running_loop().engine.requests)
    with pytest.raises(coord.ConfigurationError, match=r"permits=2.*permits=3"):
        victim.lock("x", permits=2).acquire()
    assert len(victim._caller.running_loop().engine.requests) == before == 0
    assert len(victim.lock("x", permits=3).describe().waiting) == 0


def test_a_members_fast_clock_frees_everybodys_locks() -> None:
    """PySyncObj puts the caller's wall clock into its commands. In coord, no command contains a member's clock."""
    harness = MachineHarness()
    harness.open(1, "a")
    harness.open(2, "b")
    held = harness.acquire(1, delay=10 * SECOND)
    token = harness.token(1, held)
    waiting = harness.acquire(2)
    # A leader with a clock far ahead: time alone ends no hold.
    harness.time = 10**6 * SECOND
    harness.apply(commands.tick())
    assert (harness.token(1, held), harness.token(2, waiting)) == (token, 0)


def test_108_two_members_hold_a_lock_while_the_group_starts() -> None:
    with Group(virtual=True, seed=108) as group:
        locks = [group[name].lock("x") for name in group.names]
        holds = [lock.acquire(timeout=5) for lock in locks]
        assert len([hold for hold in holds if hold is not None]) == 1


def test_is_acquired_reads_an_old_replica(group: Group) -> None:
    """In coord, `held()` depends on the lease that a quorum has confirmed, not on the local copy of the state."""
    victim, other = followers(group)
    hold = must(victim.lock("x", fenced=True).acquire())
    group.partition([victim])
    must(other.lock("x", fenced=True).acquire(timeout=60))
    copy = victim._caller.running_loop().engine.machine.locks
    assert copy.hold(hold._request.session, hold._request.id) is not None, "the stale copy should have the hold"
    assert not hold.held()


def test_hazelcast_a_crash_holds_locks_for_five_minutes(group: Group) -> None:
    victim, other = followers(group)
    must(victim.lock("x", fenced=True).acquire())
    started_at = group.now
    group.kill(victim)
    must(other.lock("x").acquire(timeout=60))
    assert group.now - started_at <= TTL + 2.0


def test_an_unanswered_request_is_retried_and_applied_twice(harness: MachineHarness) -> None:
    request = harness.acquire(1)
    token = harness.token(1, request)
    assert harness.release(1, request, token)[0] == replies.OK
    assert harness.release(1, request, token) == (replies.NOT_HELD,)
