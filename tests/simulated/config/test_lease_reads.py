"""A leader with a lease serves linearizable reads in the caller's thread, and never returns stale data."""

from collections.abc import Callable

import pytest

from coord import Node, Options, Unavailable
from coord._member.replica import Replica
from coord.testing import Group

pytestmark = pytest.mark.quick

LEASES = Options(lease_reads=True)


def test_the_leader_reads_without_a_round_trip() -> None:
    with Group(members=3, options=LEASES, virtual=True) as group:
        leader = group.leader()
        leader.config["a"] = 1
        started_at, iterations = group.now, leader._caller.running_loop().engine.counters.iterations
        assert leader.config.get("a", linearizable=True) == 1
        assert (group.now, leader._caller.running_loop().engine.counters.iterations) == (started_at, iterations)


def test_a_deposed_leader_serves_no_stale_read() -> None:
    with Group(members=3, options=LEASES, virtual=True) as group:
        old = group.leader()
        old.config["a"] = 1
        group.partition([old])
        assert old.config.get("a", linearizable=True) == 1  # no other member can have been elected yet
        new = group.wait_until(lambda: next((node for node in group.running if node is not old and _leads(node)), None))
        new.config["a"] = 2
        with pytest.raises(Unavailable):
            old.config.get("a", linearizable=True, timeout=1)


def test_no_lease_reads_during_a_leadership_transfer() -> None:
    """The target of a transfer is elected immediately, even if the old leader's lease has not expired."""
    with Group(members=3, options=LEASES, virtual=True) as group:
        leader, follower = group.leader(), group.followers()[0]
        leader.config["a"] = 1
        found = _reads_until_whenever(
            leader, lambda replica: replica.core.leading and replica.core.leading.transfer_state
        )
        leader.cluster.transfer_leadership(follower.name)
        assert found
        assert set(found) == {float("-inf")}


def test_no_lease_reads_while_followers_may_have_applied_more() -> None:
    """A follower acknowledges a write as soon as it learns of the commit, so the leader's reads must include it."""
    with Group(members=3, options=LEASES, virtual=True) as group:
        leader = group.leader()
        leader.config["a"] = 1
        found = _reads_until_whenever(leader, lambda replica: replica.core.commit > replica.machine.applied_index)
        for follower in group.followers():
            follower.config["a"] = 2
        assert found
        assert set(found) == {float("-inf")}
        assert leader._caller.running_loop().engine.reads_until > group.now


def _reads_until_whenever(node: Node, condition: Callable[[Replica], bool]) -> list[float]:
    """Return a list that records the member's `reads_until` whenever it sends a frame while `condition` is true."""
    replica = node._caller.running_loop().engine
    send, found = replica.send_frame, []

    def watch(to: str, frame: bytes) -> bool:
        if condition(replica):
            found.append(replica.reads_until)
        return send(to, frame)

    replica.send_frame = watch
    return found


def _leads(node: Node) -> bool:
    return node._caller.running_loop().engine.core.is_established_leader
