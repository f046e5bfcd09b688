"""A coordinator's session: its states, the events that end it, and the keys and holds that end with it."""

from collections.abc import Iterator
from typing import Any

import pytest

import coord
from coord._logs import logs
from coord.testing import Group

pytestmark = pytest.mark.quick

OPTIONS = coord.Options()
VALID, JEOPARDY, SUSPENDED, EXPIRED = "VALID", "JEOPARDY", "SUSPENDED", "EXPIRED"


@pytest.fixture
def group() -> Iterator[Group]:
    with Group(virtual=True, seed=11) as group:
        yield group


def followers(group: Group) -> list[coord.Node]:
    leader = group.leader()
    return [group[name] for name in group.names if group[name] is not leader]


def settled(group: Group) -> None:
    """Wait until every session is open and has been renewed."""
    group.wait_until(lambda: all(group[name].session.state == VALID for name in group.names), what="sessions")
    group.run(2.0)


def states_of(node: coord.Node) -> list[str]:
    seen: list[str] = []
    node.session.on_change(seen.append)
    return seen


# ---------------------------------------------------------------------------------------------------------------------
# States.


def test_a_session_that_is_renewed_stays_valid_and_writes_nothing_to_the_log(group: Group) -> None:
    settled(group)
    before = {name: (group[name].session.id, group[name].status().last_index) for name in group.names}
    group.run(10 * OPTIONS.session_ttl)
    after = {name: (group[name].session.id, group[name].status().last_index) for name in group.names}
    assert after == before
    for name in group.names:
        # The lease is renewed every second, and counts from when the renewal was sent.
        assert 8.4 < group[name].session.remaining() <= OPTIONS.lease


def test_a_partitioned_session_goes_through_all_states_and_is_reopened(group: Group) -> None:
    """ZooKeeper's clients learn that they have expired only once they are connected again."""
    settled(group)
    victim = followers(group)[0]
    seen, started_at, id = states_of(victim), group.now, victim.session.id
    group.partition([victim])
    group.wait_until(lambda: victim.session.state == JEOPARDY, 20)
    assert 4.9 <= group.now - started_at <= 6.1, "jeopardy comes 0.6 ttl after the last renewal was sent"
    assert victim.session.remaining() == pytest.approx(OPTIONS.lease - OPTIONS.jeopardy, abs=0.1)
    group.wait_until(lambda: victim.session.state == SUSPENDED, 20)
    assert 8.4 <= group.now - started_at <= OPTIONS.lease + 0.1
    assert victim.session.remaining() == 0.0
    group.run(10.0)
    assert victim.session.state == SUSPENDED, "the partitioned member cannot know of the expiry yet"
    group.heal()
    group.wait_until(lambda: victim.session.id != id and victim.session.state == VALID, 30)
    group.run(0.1)
    assert seen == [JEOPARDY, SUSPENDED, EXPIRED, SUSPENDED, VALID]


def test_no_session_expires_without_a_quorum(group: Group) -> None:
    """Chubby's grace period: an outage of the group itself need not cost a single lock."""
    settled(group)
    ids = {name: group[name].session.id for name in group.names}
    hold = group["a"].lock("x").acquire()
    assert hold is not None
    token = hold.token
    group.partition(*group.names)
    group.run(30.0)
    assert [group[name].session.state for name in group.names] == [SUSPENDED] * 3
    assert not hold.held()
    with pytest.raises(coord.LockLost, match="lease has run out"):
        hold.token  # noqa: B018
    group.heal()
    group.wait_until(lambda: all(group[name].session.state == VALID for name in group.names), 30)
    assert {name: group[name].session.id for name in group.names} == ids
    assert (hold.held(), hold.token, hold.lost.is_set()) == (True, token, False)


def test_a_session_stays_expired_after_the_grace_period(group: Group) -> None:
    settled(group)
    hold = group["a"].lock("x").acquire()
    assert hold is not None
    seen = states_of(group["a"])
    group.partition(*group.names)
    group.run(OPTIONS.lease + OPTIONS.session_grace + 1.0)
    assert (group["a"].session.state, hold.held(), hold.lost.is_set()) == (EXPIRED, False, True)
    group.heal()
    group.wait_until(lambda: group["a"].session.state == VALID, 60)
    assert (hold.held(), hold.lost.is_set()) == (False, True), "a lost hold must stay lost"
    assert seen[:3] == [JEOPARDY, SUSPENDED, EXPIRED]
    # The member has also released the lost hold in the group, so another member can acquire the lock.
    again = group["b"].lock("x").acquire(timeout=30)
    assert again is not None
    assert again.token > hold._request.token


def test_a_pending_write_outlasts_the_grace_period(group: Group) -> None:
    settled(group)
    leader = group.leader()
    group.partition(*group.names)
    group.after(120.0, group.heal)
    assert leader.config.put("k", "late", timeout=600) > 0
    assert group["b"].config.get("k", linearizable=True) == "late"


def test_a_change_of_leader_puts_no_session_in_jeopardy(group: Group) -> None:
    settled(group)
    seen = {name: states_of(group[name]) for name in group.names}
    leader = group.leader()
    group.kill(leader)
    alive = [name for name in group.names if name != leader.name]
    group.run(60.0)
    assert all(not seen[name] for name in alive), seen
    assert all(group[name].session.state == VALID for name in alive)


def test_a_paused_member_is_in_jeopardy_until_its_next_renewal(group: Group, caplog: pytest.LogCaptureFixture) -> None:
    caplog.set_level("DEBUG", "coord.session")
    settled(group)
    victim = followers(group)[0]
    seen = states_of(victim)
    group.pause(victim)
    group.run(4.0)
    group.resume(victim)
    group.wait_until(lambda: victim.session.state == VALID and len(seen) >= 2, 20)
    assert seen == [JEOPARDY, VALID]
    logs.flush(5.0)
    assert "JEOPARDY: this process was paused" in caplog.text, "the log must name the pause as the cause"


@pytest.mark.parametrize("has_key", [False, True])
@pytest.mark.parametrize("seconds", [4.0, 30.0])
def test_a_pause_is_logged_only_if_the_session_loses_a_key(
    group: Group, caplog: pytest.LogCaptureFixture, monkeypatch: pytest.MonkeyPatch, seconds: float, has_key: bool
) -> None:
    logs.flush(60)
    caplog.clear()
    monkeypatch.setattr(logs, "REPEATS_MAX", float("inf"))  # other tests log the same message
    caplog.set_level("INFO", "coord.session")
    settled(group)
    victim = followers(group)[0]
    seen = states_of(victim)
    victim.config.put("key", 1, ephemeral=has_key)
    group.pause(victim)
    group.run(seconds)
    group.resume(victim)
    group.wait_until(lambda: victim.session.state == VALID and len(seen) >= 2, 60)
    logs.flush(60)
    levels = [one.levelname for one in caplog.records if f"{victim.name}: its session is" in one.getMessage()]
    assert levels == ["WARNING"] * (has_key and seconds > 10)


def test_a_session_ends_immediately_after_a_long_pause(group: Group) -> None:
    """As after a SIGSTOP, the clock alone invalidates the hold, before the member's thread runs again."""
    settled(group)
    victim = followers(group)[0]
    hold = victim.lock("x").acquire()
    assert hold is not None
    assert hold.held()
    group.pause(victim)
    group.run(30.0)
    assert not hold.held()
    assert victim.session.state == SUSPENDED
    group.resume(victim)
    group.wait_until(hold.lost.is_set, 20, "the loss to be reported")


# ---------------------------------------------------------------------------------------------------------------------
# Events that end a session.


def test_the_leaders_own_session_follows_the_same_rule(group: Group) -> None:
    """A leader may have been deposed without knowing it, so it cannot renew its own session without a quorum."""
    settled(group)
    leader = group.leader()
    hold = leader.lock("x").acquire()
    assert hold is not None
    group.partition([leader])
    group.run(OPTIONS.lease + 0.1)
    assert not hold.held()
    other = next(group[name] for name in group.names if group[name] is not leader)
    next_hold = other.lock("x", fenced=True).acquire(timeout=60)
    assert next_hold is not None
    assert next_hold.token > hold._request.token


def test_closing_ends_the_session_immediately(group: Group) -> None:
    settled(group)
    victim, other = followers(group)
    hold = victim.lock("x").acquire()
    victim.config.put("here", 1, ephemeral=True)
    assert hold is not None
    started_at = group.now
    victim.stop()
    assert (hold.held(), hold.lost.is_set()) == (False, True)
    assert other.lock("x").acquire(timeout=5) is not None
    assert "here" not in other.config
    assert group.now - started_at < 2.0, "a clean stop must skip the lock-delay"


def test_a_restarted_process_takes_over_immediately(group: Group) -> None:
    """The lock on the data directory proves that the previous process is dead, so no TTL or lock-delay applies."""
    settled(group)
    victim, other = followers(group)
    hold = victim.lock("x").acquire()
    victim.config.put("here", 1, ephemeral=True)
    assert hold is not None
    token = hold.token
    group.kill(victim)
    started_at = group.now
    again = group.restart(victim.name)
    next_hold = other.lock("x").acquire(timeout=8)
    assert next_hold is not None
    assert next_hold.token > token
    assert group.now - started_at < 8.0
    assert "here" not in again.config or again.config.get("here", linearizable=True) is None, (
        "the old ephemeral key must be deleted, not adopted"
    )


def test_every_member_has_exactly_one_session(group: Group) -> None:
    """Hazelcast's client opened two sessions if two threads requested one at the same time."""
    settled(group)
    sessions = group.leader()._caller.running_loop().engine.machine.sessions
    assert sorted(session.owner for session in sessions.values()) == list(group.names)


# ---------------------------------------------------------------------------------------------------------------------
# The application's heartbeat.


def test_an_application_that_has_called_beat_must_continue(group: Group) -> None:
    """In etcd, a background thread renews a lease long after the code that needs it has hung (etcd #17470)."""
    settled(group)
    victim, other = followers(group)
    hold = victim.lock("x").acquire()
    assert hold is not None
    victim.session.beat(5.0)
    for _ in range(10):
        group.run(4.0)
        victim.session.beat()
    assert hold.held()
    started_at = group.now
    next_hold = other.lock("x").acquire(timeout=60)
    assert next_hold is not None
    assert not hold.held()
    # The session was renewed for 5 more seconds, and expired one TTL later. The lock-delay took another TTL.
    assert 24.0 <= group.now - started_at <= 28.0


def test_a_timely_beat_keeps_the_session_and_infinity_disables_the_check(group: Group) -> None:
    settled(group)
    victim = followers(group)[0]
    victim.session.beat(1.0)
    group.wait_until(lambda: victim.session.state == JEOPARDY, 20)
    victim.session.beat()
    group.wait_until(lambda: victim.session.state == VALID, 5)
    victim.session.beat(float("inf"))
    group.run(100.0)
    assert victim.session.state == VALID


@pytest.mark.parametrize("within", [0, -1.0, "1", False, float("nan")])
def test_an_invalid_beat_is_rejected(group: Group, within: Any) -> None:
    with pytest.raises(ValueError, match="within="):
        group["a"].session.beat(within)


def test_a_beat_of_true_counts_as_one_second(group: Group) -> None:
    """Released versions accept a bool, so rejecting it would break applications."""
    settled(group)
    victim = followers(group)[0]
    victim.session.beat(True)
    loop = victim._caller.running_loop()
    assert loop.engine.own.beat_by - loop.clock() == pytest.approx(1.0)


# ---------------------------------------------------------------------------------------------------------------------
# Callbacks.


def test_a_callback_that_raises_is_called_again(group: Group, caplog: pytest.LogCaptureFixture) -> None:
    settled(group)
    victim = followers(group)[0]
    seen: list[str] = []

    @victim.session.on_change
    def record(state: str) -> None:
        seen.append(state)
        raise RuntimeError("not today")

    group.partition([victim])
    group.run(20.0)
    assert seen[:2] == [JEOPARDY, SUSPENDED]
    logs.flush(5.0)
    assert "not today" in caplog.text


# ---------------------------------------------------------------------------------------------------------------------
# Sessions that an operator ends.


@pytest.mark.parametrize("lock_delay", [None, 0.0])
def test_a_session_that_is_ended_from_outside_runs_out_first(group: Group, lock_delay: float | None) -> None:
    """The live owner learns of the loss before the lock is granted again, whichever member leads by then."""
    settled(group)
    hung, heir = followers(group)
    held = hung.lock("l", lock_delay=lock_delay).acquire()
    assert held is not None
    id, token, started_at = hung.session.id, held.token, group.now
    moments: dict[str, float] = {}
    hung.session.on_change(lambda state: moments.setdefault(state, group.now))
    (holder,) = group.wait_until(lambda: heir.lock("l").describe().holders)
    assert holder.session == id
    heir.cluster.end_session(holder.session)
    next_one = heir.lock("l").acquire()
    assert next_one is not None and next_one.token > token and not held.held()
    ttl = OPTIONS.session_ttl
    assert started_at + 0.8 * ttl < moments[SUSPENDED] < group.now
    assert group.now - started_at > (2 if lock_delay is None else 1) * ttl - 1.0
    group.wait_until(lambda: hung.session.state == VALID, 30)
    group.run(2 * ttl)
    assert hung.session.id != id and hung.session.state == VALID, "only the old session may end"
