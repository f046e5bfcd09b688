"""Regression tests for known pitfalls of locks, leases and elections."""

from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

import coord
from coord._consensus.machine import replies
from coord._consensus.storage.directory import open_directory
from coord._consensus.wire.peer_messages import KeepaliveResponse
from coord.testing import Group

pytestmark = pytest.mark.quick


@pytest.fixture
def group() -> Iterator[Group]:
    with Group(virtual=True, seed=3) as group:
        settle(group)
        yield group


def settle(group: Group) -> None:
    group.wait_until(lambda: all(node.session.state == "VALID" for node in group.running), what="sessions")


def replica_of(node: coord.Node) -> Any:
    return node._caller.running_loop().engine


def test_opening_a_session_is_retried_after_max_sessions_refused_it(group: Group) -> None:
    replica = replica_of(group.followers()[0])
    tried: list[float] = []
    replica.restart_outbox = lambda: tried.append(group.now)
    started_at = group.now
    replica.own.opened((replies.QUOTA, "sessions", 1))
    group.run(5.0)
    assert len(tried) == 1
    assert 0.9 <= tried[0] - started_at <= 1.5


def test_only_responses_from_the_leader_advance_cluster_time(group: Group) -> None:
    """If this member led next, it would stamp a bogus time into its entries, which all other members would reject."""
    leader, victim = group.leader(), group.followers()[0]
    other = next(node for node in group.running if node not in (leader, victim))
    replica = replica_of(victim)
    term, session, far = replica.core.term, victim.session.id, (1 << 63) - 1
    before = replica.core.clock_base
    for sender, message in (
        (other, KeepaliveResponse(term, session, replica.own._number, far, True)),
        (leader, KeepaliveResponse(term, session, replica.own._number + 100, far, True)),
        (leader, KeepaliveResponse(term + 1, session, replica.own._number, far, True)),
        (leader, KeepaliveResponse(term, session ^ 1, replica.own._number, far, True)),
    ):
        replica.own._sent.setdefault(replica.own._number, replica.now)
        replica.inbox._step(replica_of(sender).identity, message)
        assert replica.core.clock_base == before, message


@pytest.mark.parametrize("seed", [1, 2, 3])
def test_cluster_time_never_runs_ahead_of_time(seed: int) -> None:
    """A member must discard a cluster time that is ahead of its new leader's.

    In an idle group, each member learns the cluster time from its latest keepalive. If it kept a later time than the
    leader that it follows, its own term would start with a jump, and end TTLs and lock-delays early.
    """
    options = {
        name: coord.Options(session_ttl=300.0, priority=priority) for name, priority in {"a": 9, "b": 5, "c": 0}.items()
    }
    with Group(virtual=True, seed=seed, options=options) as group:
        settle(group)
        if group.leader() is not group["a"]:
            # If all members campaign simultaneously, priority does not determine the winner.
            group.leader().cluster.transfer_leadership("a")
        group.wait_until(lambda: group.leader() is group["a"], 60)
        group.run(12.0)
        # Restart c, so that its keepalives are out of phase with b's.
        group.kill("c")
        group.run(5.0)
        group.restart("c")
        settle(group)
        core = replica_of(group["c"]).core
        before = core.clock_base
        group.wait_until(lambda: core.clock_base > before, 60, "a keepalive of c")
        group.kill("a")
        group.wait_until(lambda: replica_of(group["b"]).core.is_established_leader, 60, "b to lead")
        started_at = group.now
        group["b"].config.put("k", 1, ttl=10.0)
        group.wait_until(lambda: "k" in group["c"].config, 60)
        group["b"].cluster.transfer_leadership("c")
        group.wait_until(lambda: "k" not in group["c"].config, 60)
        assert group.now - started_at >= 10.0


def test_a_directory_recognizes_only_the_boot_id_of_its_previous_start(tmp_path: Path) -> None:
    def opened(boot: bytes) -> bool:
        directory = open_directory(str(tmp_path / "a"), group="g", name="a", fingerprint=1, mint=lambda: 7)
        try:
            return directory.record_boot(boot)
        finally:
            directory.close()

    starts = [b"one", b"one", b"other", b"one", b"", b""]
    assert [opened(boot) for boot in starts] == [False, True, False, False, False, False]


def test_a_leadership_that_expired_briefly_stays_lost(group: Group) -> None:
    """A renewal response that was queued during a pause must not revive an expired leadership.

    In the bug, the lease became valid again before its expiry was noticed, so the work had stopped, but no hook was
    called.
    """
    group.delay = 0.05
    victim = group.followers()[0]
    election = victim.election("e")
    revoked: list[str] = []
    election.on_revoked(lambda leadership, reason: revoked.append(reason))
    election.volunteer()
    group.wait_until(lambda: election.is_leader, 20)
    group.run(2.0)
    own = replica_of(victim).own
    number = own._number
    group.wait_until(lambda: own._number > number, what="a renewal in flight")
    group.pause(victim)
    group.wait_until(lambda: not election.is_leader, 60)
    group.run(0.2)
    group.resume(victim)
    group.wait_until(lambda: revoked, 10, "the notification that the term has ended")
    assert revoked == ["suspended"]
    group.wait_until(lambda: election.is_leader, 60, "the next term")


@pytest.mark.parametrize(("members", "seed"), [(3, 3), (5, 3), (5, 4)])
def test_stop_uses_its_time_to_end_the_session(members: int, seed: int) -> None:
    """The bug: `stop` gave up as soon as no leader was known, so others waited for the TTL and the lock-delay."""
    with Group(members=members, virtual=True, seed=seed) as group:
        settle(group)
        leader = group.leader()
        victim, other = group.followers()[:2]
        assert victim.lock("x").acquire(timeout=5) is not None
        group.run(1.0)
        group.partition([leader])
        group.run(0.3)
        if members == 3:
            group.after(4.0, group.heal)
        victim.stop(timeout=10)
        group.heal()
        started_at = group.now
        assert other.lock("x").acquire(timeout=60) is not None
        assert group.now - started_at < 5.0
