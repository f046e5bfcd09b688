"""Leaders and shard workers in a group that `coord move` closes and reopens, in virtual time."""

import pytest

import coord
from coord._consensus.machine import commands
from coord._consensus.machine.commands import CLOSED, OPEN
from coord._consensus.machine.move import MoveProgress
from coord._features.calls.caller import caller_of
from coord.testing import Group

pytestmark = pytest.mark.quick


@pytest.fixture
def group():
    with Group(virtual=True, seed=7) as group:
        yield group


def step(group, before=None, after=None, attempt=0):
    """Advance the move, if stages are given. Return the number of locks that it waits for."""
    arguments = (attempt, before, after, "etcd://there", "claim") if before is not None else ()
    return MoveProgress(*caller_of(group["c"]).propose(commands.move, arguments, None)[3:]).locks


@pytest.mark.parametrize("kind", ["election", "shard"])
def test_closing_ends_the_term_after_its_cleanup_and_an_undo_starts_another(group, kind):
    steps = []

    def work(leadership):
        steps.append("start")
        yield
        group.run(3)
        steps.append(f"cleanup with the lock: {leadership.held()}")

    for name in "ab":
        (group[name].shards("s", count=1).on_assigned if kind == "shard" else group[name].on_leader)(work)
    for attempt in range(2):
        group.wait_until(lambda: steps, timeout=60)
        group.run(30)
        assert step(group, OPEN, CLOSED, attempt)
        group.run(30)
        assert (steps, step(group)) == (["start", "cleanup with the lock: True"], 0)
        steps.clear()
        step(group, CLOSED, OPEN, attempt)
    group.run(30)
    assert steps == ["start"]


def test_a_leader_that_misses_the_closing_in_a_short_partition_stops_afterwards(group):
    election = group["a"].election("e")
    election.volunteer()
    group.wait_until(lambda: election.is_leader, timeout=60)
    if group.leader() is group["a"]:
        group["a"].cluster.transfer_leadership("b")
    group.partition("a", ["b", "c"])
    assert step(group, OPEN, CLOSED) == 1
    assert election.is_leader
    group.heal()
    group.run(30)
    assert (election.is_leader, step(group)) == (False, 0)


def test_run_raises_moved_instead_of_returning_the_result_of_an_interrupted_function(group):
    def work(leadership):
        step(group, OPEN, CLOSED)
        group.wait_until(leadership.stopping.is_set, timeout=60)
        return "unfinished"

    with pytest.raises(coord.Moved):
        group["a"].election("e").run(work)


def test_holders_that_refuse_a_transfer_are_not_disturbed(group):
    terms = []
    group["b"].on_leader(lambda leadership: terms.append(leadership))
    group.wait_until(lambda: terms, timeout=60)
    with group["a"].election("e").lead() as leadership, group["a"].lock("l") as hold:
        step(group, OPEN, CLOSED)
        group.run(30)
        assert step(group) == 3
        assert hold.held() and not leadership.stopping.is_set() and not terms[0].stopping.is_set()
