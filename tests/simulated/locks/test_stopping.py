"""The situations that set `hold.stopping`, and its effects on the holder."""

import threading
from contextlib import suppress
from unittest import mock

import pytest

import coord
from coord._logs import logs
from coord.testing import Group
from support.holds import take
from support.waiting import MAX_WAIT

pytestmark = pytest.mark.quick

LEASE = coord.Options().lease


@pytest.fixture
def group():
    with Group(virtual=True, seed=11) as group:
        group.leader()
        yield group


def isolate(group, node):
    group.partition([node.name], [name for name in group.names if name != node.name])


def outage(group, seconds):
    group.partition(*group.names)
    group.run(seconds)
    group.heal()


@pytest.mark.parametrize(
    ("options", "seconds"),
    [
        ({}, 5),
        ({"shared": True}, 5),
        ({"cached": True}, 5),
        ({"ttl": 300}, 5),
        ({"lock_delay": 40}, 20),
        ({"fenced": True}, 0),
    ],
)
def test_a_partitioned_holder_is_told_halfway_through_the_lock_delay(group, options, seconds):
    node, other = group.followers()
    take(node, **options).release()  # fills the cache
    hold = take(node, **options)
    isolate(group, node)
    group.wait_until(lambda: not hold.held())
    invalid_at = group.now
    assert hold.stopping.wait(60)
    assert group.now - invalid_at == pytest.approx(seconds, abs=0.05)
    assert other.lock("lock").acquire(blocking=False) is None
    take(other)
    assert not hold.lost.is_set()


def test_outages_that_end_in_time_stop_nothing(group):
    with group["a"].lock("lock") as hold:
        for _ in range(3):
            outage(group, LEASE)
            assert not hold.held()
            group.wait_until(hold.held)
        group.run(20)
    assert not hold.stopping.is_set()


def test_a_block_that_ignores_the_event_keeps_its_lock(group):
    with group["a"].lock("lock") as hold:
        outage(group, 30)
        group.wait_until(hold.held)
    assert hold.stopping.is_set()
    assert not hold.lost.is_set()


def test_a_block_that_was_told_keeps_its_lock_until_it_ends_and_then_raises(group):
    reasons = []

    @group["a"].locked("lock")
    def work(hold):
        hold.on_lost(reasons.append)
        outage(group, 30)
        assert hold.stopping.is_set()
        assert group["b"].lock("lock").acquire(timeout=60) is None
        assert not reasons

    with pytest.raises(coord.LockLost, match="half of the lock-delay"):
        work()
    take(group["b"], timeout=1)
    assert reasons == ["lapsed"]


def test_a_release_after_the_signal_does_not_wait_for_the_group(group):
    hold = take(group["a"])
    group.partition(*group.names)
    assert hold.stopping.wait(60)
    with pytest.raises(coord.NotHeld):
        hold.release()
    group.heal()
    take(group["b"], timeout=8)


def test_a_loss_sets_the_event_immediately(group):
    short = take(group["a"], "short", ttl=1)
    hold = take(group["a"])
    assert short.lost.wait(2) and short.stopping.is_set()
    assert not hold.stopping.is_set()
    group.lose_lock_now("a")
    assert hold.lost.wait(1) and hold.stopping.is_set()


@pytest.mark.parametrize("fenced", [False, True])
@pytest.mark.parametrize("seconds", [LEASE, 14, 30])
def test_a_machine_that_wakes_and_renews_stops_nothing(seconds, fenced):
    with Group(members=1, virtual=True, seed=3) as group, group.leader().lock("lock", fenced=fenced) as hold:
        for _ in range(2):
            group.pause("a")
            group.run(seconds)
            assert not hold.held()
            group.resume("a")
            assert not hold.stopping.wait(20)


@pytest.mark.parametrize("election_timeout", [(2.5, 3), (8, 9)])
def test_a_paused_group_gets_time_to_elect_a_leader(election_timeout):
    options = coord.Options(election_timeout=election_timeout, session_ttl=18)
    with Group(virtual=True, seed=11, options=options) as group:
        leader = group.leader()
        holds = [take(group[name], name) for name in group.names]
        for node in group.followers():
            group.pause(node)
        # A queued heartbeat restarts the followers' election timers, while the resumed leader steps down.
        group.run(2 * options.heartbeat)
        group.pause(leader)
        group.run(30)
        for name in group.names:
            group.resume(name)
        group.run(election_timeout[0] - 0.1)
        assert not any(hold.held() for hold in holds)
        group.run(10)
        assert all(hold.held() for hold in holds)
        assert not any(hold.stopping.is_set() for hold in holds)


def test_a_resumed_process_signals_a_known_loss_immediately(group):
    node, other = group.followers()
    hold = take(node)
    group.pause(node)
    take(other)
    group.resume(node)
    assert hold.stopping.wait(0.5)


@pytest.mark.parametrize("paused_after", [0, 7, 11])
def test_a_paused_process_that_cannot_renew_is_told_after_five_seconds(group, paused_after):
    node = group.followers()[0]
    hold = take(node)
    isolate(group, node)
    group.run(paused_after)
    group.pause(node)
    group.run(20)
    group.resume(node)
    assert not hold.stopping.wait(4.9)
    assert hold.stopping.wait(0.2)


def test_repeated_pauses_do_not_postpone_the_signal_again(group):
    node = group.followers()[0]
    hold = take(node)
    isolate(group, node)
    for seconds in (16, 3, 3):
        assert not hold.stopping.is_set()
        group.pause(node)
        group.run(seconds)
        group.resume(node)
        group.run(0.2)
    assert hold.stopping.is_set()


def test_an_application_can_replace_the_events(group):
    hold = take(group["a"])
    own = hold.stopping
    with mock.patch.object(hold, "stopping"):
        assert hold.stopping is not own
    assert hold.stopping is own
    hold.stopping = stopping = threading.Event()
    hold.lost = lost = threading.Event()
    group.lose_lock_now("a")
    group.wait_until(lambda: stopping.is_set() and lost.is_set())


@pytest.mark.parametrize("watch", [lambda hold: hold.lost, lambda hold: hold.on_lost(str)], ids=["event", "callback"])
def test_a_holder_that_only_watches_for_the_loss_is_warned_in_time(group, caplog, watch):
    node, _ = group.followers()
    watch(take(node))
    isolate(group, node)
    group.run(LEASE + 6)
    logs.flush(MAX_WAIT)
    assert "Check hold.stopping" in caplog.text


@pytest.mark.parametrize("is_partitioned", [False, True])
def test_a_loss_names_a_missed_heartbeat_only_if_that_is_its_cause(group, caplog, is_partitioned):
    node, _ = group.followers()
    with suppress(coord.LeadershipLost), node.election("job").lead() as leadership:
        node.session.beat(8)
        if is_partitioned:
            isolate(group, node)
        group.run(25)
    logs.flush(MAX_WAIT)
    cause = "its lease ran out, because the group" if is_partitioned else "the health check failed"
    with pytest.raises(coord.LeadershipLost, match=cause):
        leadership.check()
    assert f"lost leadership 'job': {cause}" in caplog.text


def test_a_check_names_a_missed_heartbeat_before_the_session_expires(group):
    node, _ = group.followers()
    hold = node.lock("l").acquire()
    node.session.beat(1)
    group.wait_until(lambda: not hold.held())
    with pytest.raises(coord.LockLost, match="is not held: the health check failed"):
        hold.check()


def test_several_locks_are_acquired_again_if_one_must_stop_before_the_block(group):
    node, other = group.followers()
    busy, first = other.lock("b").acquire(), []
    group.after(1, lambda: first.extend(other.lock("a").describe().holders))
    # The outage sets `stopping`, but the sessions survive it, so lock "a" is held again when "b" is granted.
    group.after(2, group.partition, *group.names)
    group.after(22, group.heal)
    group.after(40, busy.release)
    with node.locks("a", "b") as holds:
        assert not holds["a"].stopping.is_set()
        assert holds["a"].token > first[0].token
