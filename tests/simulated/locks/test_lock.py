"""Locks in a group whose members die, pause, are partitioned and lose their sessions."""

from collections.abc import Callable, Iterator
from typing import Any

import pytest

import coord
from coord.testing import Group
from coord.testing.virtual import VirtualWaiter
from support.holds import idle, take

pytestmark = pytest.mark.quick

DEFAULTS = coord.Options()


@pytest.fixture
def group() -> Iterator[Group]:
    with Group(virtual=True, seed=11) as group:
        group.leader()
        yield group


def token_of(node: coord.Node, name: str = "lock") -> int:
    """Return the token of the lock's holder, according to `node`."""
    (holder,) = node.lock(name).describe().holders
    return holder.token


def test_acquire_has_one_absolute_deadline(group: Group) -> None:
    """Wake-ups must not extend the timeout (kazoo's `acquire(timeout=1)` once took 3.4 s)."""
    take(group["a"])
    for _ in range(3):
        started_at = group.now
        assert group["b"].lock("lock").acquire(timeout=1.5) is None
        assert group.now - started_at == pytest.approx(1.5)
    queue = group["b"].lock("lock")
    group.wait_until(lambda: not queue.describe().waiting, what="an empty queue")
    assert len(group["b"]._caller.running_loop().engine.requests) == 0


def test_the_deadline_holds_without_a_quorum_and_on_a_paused_member(group: Group) -> None:
    node = group.followers()[0]
    group.partition(*group.names)
    started_at = group.now
    assert node.lock("lock").acquire(timeout=2.0) is None
    assert group.now - started_at == pytest.approx(2.0)
    with pytest.raises(coord.Unavailable, match="within 10 s"):
        node.lock("lock").acquire(blocking=False)
    assert group.now - started_at == pytest.approx(12.0)
    group.heal()
    group.leader()
    group.pause(node)
    started_at = group.now
    assert node.lock("lock").acquire(timeout=2.0) is None
    assert group.now - started_at == pytest.approx(2.0)
    group.resume(node)
    group.wait_until(lambda: idle(node), what="the cleanup of the timed-out request")


def test_a_request_that_timed_out_in_flight_is_not_granted_later(group: Group) -> None:
    leader, (follower, other) = group.leader(), group.followers()
    group.delay = 0.5
    assert follower.lock("lock").acquire(timeout=0.7) is None
    group.delay = 0.001
    group.run(3)
    assert idle(leader) and idle(follower)
    take(other).release()


def test_the_wait_ends_when_another_member_releases(group: Group) -> None:
    hold = take(group["a"])
    group.after(3.0, hold.release)
    started_at = group.now
    other = take(group["b"])
    assert group.now - started_at == pytest.approx(3.0, abs=0.2)
    assert other.token > hold._request.token


def test_a_lock_survives_a_change_of_leader(group: Group) -> None:
    leader, (a, b) = group.leader(), group.followers()
    hold = take(a)
    group.after(0.5, group.kill, leader)
    group.after(6.0, hold.release)
    token = hold.token
    started_at = group.now
    other = take(b, timeout=30.0)
    assert group.now - started_at == pytest.approx(6.0, abs=1.0)
    assert not hold.lost.is_set()
    assert other.token > token


def test_the_lock_of_a_dead_holder_passes_on_after_the_ttl_and_the_lock_delay(group: Group) -> None:
    hold = take(group["a"])
    token = hold.token
    group.kill("a")
    assert not hold.held()
    assert hold.lost.is_set()
    started_at = group.now
    other = take(group["b"], timeout=60.0)
    waited = group.now - started_at
    assert DEFAULTS.session_ttl * 2 - 1.5 < waited < DEFAULTS.session_ttl * 2 + 5, (
        "the wait must be the TTL plus the lock-delay"
    )
    assert other.token > token


def test_with_fencing_there_is_no_delay(group: Group) -> None:
    take(group["a"], fenced=True)
    group.kill("a")
    started_at = group.now
    take(group["b"], timeout=60.0)
    assert group.now - started_at < DEFAULTS.session_ttl + 4


@pytest.mark.parametrize("reclaim", [False, True])
def test_the_lock_delay_does_not_apply_to_a_holder_that_reclaims(group: Group, reclaim: bool) -> None:
    hold = take(group["a"], lock_delay=20.0)
    token = hold.token
    group.lose_lock_now("a")
    info = group.leader().lock("lock").describe()
    assert info.holders == ()
    assert 15.0 < info.delay <= 20.0
    assert "a holder was lost" in info.why
    assert group["b"].lock("lock", reclaim=True).acquire(timeout=1.0) is None, (
        "only the previous holder may reclaim the lock"
    )
    started_at = group.now
    again = take(group["a"], reclaim=reclaim)
    assert again.token > token
    assert (group.now - started_at < 2.0) is reclaim


def test_the_lock_delay_of_one_permit_is_not_reported_while_another_is_free(group: Group) -> None:
    node = group.leader()
    take(node, permits=2, ttl=1, lock_delay=30)
    semaphore = node.lock("lock", permits=2)
    group.wait_until(lambda: semaphore.describe().delay)
    assert semaphore.describe().why == ""
    take(node, permits=2, timeout=0)
    assert "in lock-delay" in semaphore.describe().why


def test_a_partitioned_holder_detects_the_loss_before_the_next_grant(group: Group) -> None:
    leader, (cut, other) = group.leader(), group.followers()
    hold = take(cut, fenced=True)
    changes: list[tuple[float, bool]] = []

    def poll() -> None:
        held, others = hold.held(), bool(leader.lock("lock", fenced=True).describe().holders[0].owner != cut.name)
        assert not (held and others), "two holders"
        changes.append((group.now, held))
        group.after(0.05, poll)

    group.partition([cut.name])
    started_at = group.now
    poll()
    granted = take(other, timeout=60.0, fenced=True)
    ended = min(at for at, held in changes if not held)
    assert ended - started_at == pytest.approx(DEFAULTS.lease, abs=1.1)
    assert ended < group.now
    with pytest.raises(coord.LockLost, match="did not acknowledge a renewal"):
        hold.token  # noqa: B018
    assert not hold.lost.is_set(), "the partitioned holder cannot have learned of the loss yet"
    assert granted.token > hold._request.token
    group.heal()
    group.wait_until(hold.lost.is_set, what="the loss to be reported")
    with pytest.raises(coord.NotHeld, match="session expired"):
        hold.release()
    assert granted.held()


def test_a_holder_has_time_to_stop(group: Group) -> None:
    _, (cut, _) = group.leader(), group.followers()
    hold = take(cut)
    group.partition([cut.name])
    group.run(8.0)
    hold.check()
    with pytest.raises(coord.LockLost, match="min_remaining=5"):
        hold.check(min_remaining=5.0)
    group.run(3.0)
    with pytest.raises(coord.LockLost, match="lease has run out"):
        hold.check()


def test_a_lock_survives_the_loss_of_the_quorum(group: Group) -> None:
    node = group.followers()[0]
    hold = take(node)
    token = hold.token
    group.partition(*group.names)
    group.run(25.0)
    assert not hold.held()
    group.heal()
    group.wait_until(hold.held, what="the hold to be valid again")
    assert hold.token == token
    hold.release()
    assert idle(node)


def test_a_block_whose_lock_was_lost_raises(group: Group) -> None:
    node = group["b"]

    def lose(error: Exception | None) -> None:
        with node.lock("lock", reclaim=True) as hold:
            group.lose_lock_now("b")
            assert hold.lost.is_set()
            if error is not None:
                raise error

    with pytest.raises(coord.LockLost, match="session expired"):
        lose(None)
    with pytest.raises(KeyError, match="the block's own"):
        lose(KeyError("the block's own"))
    # The old session has ended, and the new session can take the lock.
    take(node, reclaim=True).release()


def test_a_nested_block_whose_lock_was_lost(group: Group) -> None:
    """The inner block acquires the lock again with the same handle, but the outer block still raises LockLost."""
    lock, reached = group["b"].lock("lock", reclaim=True), []

    def lose() -> None:
        with lock:
            group.lose_lock_now("b")
            with lock as hold:
                assert hold.held()
            reached.append(hold.held())

    with pytest.raises(coord.LockLost, match="session expired"):
        lose()
    assert reached == [False]


def test_a_block_is_not_entered_with_an_unconfirmed_hold(group: Group) -> None:
    node = group.followers()[0]
    hold = take(node)
    group.partition([node.name])
    group.run(9.7)
    assert not hold.held()
    with pytest.raises(coord.LockLost, match="lease has run out"):
        hold.__enter__()
    group.heal()
    group.wait_until(lambda: idle(node), what="the hold to be released")


def test_a_block_that_cannot_confirm_its_hold_raises(group: Group) -> None:
    node = group.followers()[0]

    def lose() -> None:
        with node.lock("lock"):
            group.partition([node.name])
            group.run(12.0)

    with pytest.raises(coord.LockLost, match="no longer held at the end"):
        lose()


def test_callbacks_for_the_loss(group: Group) -> None:
    hold, received = take(group["b"]), []

    def broken(reason: str) -> None:
        received.append(f"broken: {reason}")
        raise ValueError("made up")

    assert hold.on_lost(broken) is broken
    hold.on_lost(received.append)
    group.lose_lock_now("b")
    group.wait_until(lambda: len(received) == 2, what="both callbacks")
    assert received == ["broken: expired", "expired"]
    hold.on_lost(received.append)
    group.wait_until(lambda: len(received) == 3, what="the callback that was added after the loss")
    released = take(group["b"], "other")
    released.on_lost(received.append)
    released.release()
    released.on_lost(received.append)
    group.lose_lock_now("b")
    group.run(1.0)
    assert len(received) == 3


def test_a_waiter_that_loses_its_session_requests_the_lock_again(group: Group) -> None:
    hold = take(group["a"])
    group.after(1.0, group.lose_lock_now, "b")
    group.after(5.0, hold.release)
    started_at = group.now
    other = take(group["b"])
    assert group.now - started_at == pytest.approx(5.0, abs=0.2)
    assert other.held()


def test_a_waiter_learns_of_its_grant_from_a_snapshot() -> None:
    options = coord.Options(snapshot_entries=20)
    with Group(virtual=True, seed=5, options=options) as group:
        leader, (cut, other) = group.leader(), group.followers()
        hold = take(leader)

        def act() -> None:
            group.partition([cut.name])
            hold.release()
            for number in range(100):
                leader.config["k"] = number
            group.heal()

        group.after(1.0, act)
        granted = take(cut)
        assert cut._caller.running_loop().engine.counters.snapshots_installed == 1
        assert granted.held()
        assert leader.lock("lock").describe().holders[0].token == granted.token
        assert other.check_sequencer(granted.sequencer)


def test_an_unanswered_release_continues_in_the_background(group: Group) -> None:
    node = group.followers()[0]
    hold = take(node)
    group.partition(*group.names)
    started_at = group.now
    with pytest.raises(coord.OutcomeUnknown, match="continues in the background"):
        hold.release()
    assert group.now - started_at == pytest.approx(DEFAULTS.default_timeout)
    assert not hold.held()
    with pytest.raises(coord.NotHeld, match="already released"):
        hold.release()
    group.heal()
    group.wait_until(lambda: idle(node), what="the release")
    assert not hold.lost.is_set()


def test_an_unanswered_release_at_the_end_of_a_block_keeps_the_result(group: Group, caplog) -> None:
    node = group.followers()[0]

    def work() -> str:
        with node.lock("lock"):
            group.partition(*group.names)
            return "result"

    assert work() == "result"
    assert "continues in the background" in caplog.text
    group.heal()
    group.wait_until(lambda: idle(node), what="the release")


@pytest.mark.parametrize("late", [False, True])
def test_a_release_that_races_with_the_expiry_of_the_session(late: bool) -> None:
    """The session expires before the release arrives. `release` raises only if the lease had expired at the call."""
    options = coord.Options(default_timeout=60.0)
    with Group(virtual=True, seed=3, options=options) as group:
        group.leader()
        node = group.followers()[0]
        hold = take(node)
        group.partition([node.name])
        group.after(25.0, group.heal)
        if late:
            group.run(options.lease + 0.2)
            with pytest.raises(coord.NotHeld, match="lease had run out"):
                hold.release()
        else:
            hold.release()
        assert group.now > 25.0
        assert not hold.lost.is_set()


def test_a_clean_stop_passes_the_lock_on_immediately(group: Group) -> None:
    take(group["b"])
    group["b"].stop()
    started_at = group.now
    take(group["a"])
    assert group.now - started_at < 1.0


def test_a_sequencer_is_checked_anywhere(group: Group) -> None:
    leader, (a, b) = group.leader(), group.followers()
    hold = take(a)
    text = hold.sequencer
    assert all(node.check_sequencer(text) for node in (leader, a, b))
    hold.release()
    assert not any(node.check_sequencer(text) for node in (leader, a, b))
    group.partition([b.name])
    with pytest.raises(coord.Unavailable):
        b.check_sequencer(text, timeout=1.0)
    assert b.check_sequencer(text, linearizable=False) is False


def test_a_grant_that_arrived_during_a_pause_is_confirmed_first(group: Group) -> None:
    """The session expires during the pause, so the member requests the lock again and gets it in a new session."""
    leader, (paused, _) = group.leader(), group.followers()
    hold = take(leader, fenced=True)

    def pause() -> None:
        group.pause(paused)
        hold.release()
        group.after(20.0, group.resume, paused)

    group.after(1.0, pause)
    granted = paused.lock("lock", fenced=True).acquire(timeout=60.0)
    assert granted is not None
    assert granted.held()
    assert group.wait_until(lambda: leader.lock("lock").describe().holders)[0].token == granted.token


def pause_after_next_answer(
    monkeypatch: pytest.MonkeyPatch, group: Group, name: str, also: Callable[[], object] = lambda: None
) -> None:
    """Make the member's clock jump past its lease right after its next response, as an undetected pause would."""
    wait = VirtualWaiter.wait

    def pause(waiter: VirtualWaiter, timeout: float) -> bool:
        answered = wait(waiter, timeout)
        if waiter._loop.name == name:
            monkeypatch.setattr(VirtualWaiter, "wait", wait)
            sim: Any = group._runtime
            sim.simulation.jump(name, DEFAULTS.lease + 1)
            also()
        return answered

    monkeypatch.setattr(VirtualWaiter, "wait", pause)


def test_a_pause_right_after_the_grant_is_noticed(group: Group, monkeypatch: pytest.MonkeyPatch) -> None:
    """The session is still alive, so `acquire` returns the same grant, but only after the group has confirmed it."""
    node = group.followers()[0]
    take(node).release()
    granted: list[int] = []
    pause_after_next_answer(monkeypatch, group, node.name, lambda: granted.append(token_of(node)))
    started_at = group.now
    hold = take(node, timeout=100.0)
    assert hold.held()
    assert group.now > started_at, "acquire returned without asking the group"
    assert [hold.token] == granted, "acquire requested the lock a second time"
    hold.release()
    assert idle(node)


def test_acquire_returns_none_after_a_pause_beyond_its_deadline(group: Group, monkeypatch: pytest.MonkeyPatch) -> None:
    node = group.followers()[0]
    pause_after_next_answer(monkeypatch, group, node.name)
    assert node.lock("lock").acquire(timeout=3.0) is None
    group.wait_until(lambda: idle(node), what="the cleanup of the timed-out request")


def test_acquire_retries_after_a_pause_that_ended_the_session(group: Group, monkeypatch: pytest.MonkeyPatch) -> None:
    leader, (node, _) = group.leader(), group.followers()
    pause_after_next_answer(monkeypatch, group, node.name, lambda: group.partition([node.name]))
    group.after(30.0, group.heal)
    granted = node.lock("lock", fenced=True).acquire(timeout=100.0)
    assert granted is not None
    assert granted.held()
    assert group.now > 30.0
    assert leader.lock("lock").describe().holders[0].token == granted.token
    assert not granted.lost.is_set()
    granted.release()
    assert idle(node)


@pytest.fixture
def impatient() -> Iterator[Group]:
    """A group whose calls time out long before its leases expire."""
    with Group(virtual=True, options=coord.Options(session_ttl=60.0, default_timeout=1.0)) as group:
        group.run(5)
        yield group


def test_an_unconfirmed_renewal_does_not_extend_the_lease_and_can_be_retried(impatient: Group) -> None:
    node = impatient.followers()[0]
    hold = node.lock("lock", ttl=10).acquire()
    impatient.partition(node.name)
    with pytest.raises(coord.OutcomeUnknown, match="still valid"):
        hold.renew(30)
    assert 0 < hold.remaining() <= 9
    impatient.heal()
    impatient.run(3)
    hold.renew(30)
    impatient.run(20)
    assert hold.held() and token_of(impatient.leader()) == hold.token


def test_an_unconfirmed_downgrade_still_excludes_writers_until_the_release(impatient: Group) -> None:
    node = impatient.followers()[0]
    writer = impatient.leader().lock("lock")
    hold = node.lock("lock").acquire()
    impatient.partition(node.name)
    with pytest.raises(coord.OutcomeUnknown, match="still held"):
        hold.downgrade()
    impatient.heal()
    assert writer.acquire(timeout=5) is None
    (holder,) = writer.describe().holders
    assert hold.held() and (hold.shared, hold.token) == (holder.shared, holder.token)
    hold.release()
    assert writer.acquire(blocking=False).token > holder.token


def test_a_lost_hold_cannot_be_downgraded(group: Group) -> None:
    hold = take(group["a"])
    group.lose_lock_now("a")
    with pytest.raises(coord.NotHeld, match="cannot be downgraded"):
        hold.downgrade()
    assert not group["a"].lock("lock").describe().holders
