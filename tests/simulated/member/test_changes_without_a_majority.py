"""The outcome of a membership change that is requested on a partitioned member."""

from collections.abc import Iterator

import pytest

import coord
from coord.testing import Group

pytestmark = pytest.mark.quick


@pytest.fixture
def group() -> Iterator[Group]:
    with Group(virtual=True) as made:
        made.leader().config["k"] = 1
        made.run(5.0)  # the leader first records the members' incarnations, which is a membership change too
        yield made


def names(node: coord.Node) -> list[str]:
    return [member.name for member in node.cluster.members()]


def heal_and_check_members(group: Group) -> None:
    group.heal()
    group.run(30.0)  # a request that had outlived its call would now be sent
    group.leader().config["k"] = 2
    group.wait_converged()
    assert [names(node) for node in group.running] == [["a", "b", "c"]] * 3


def test_without_a_majority_a_change_has_no_effect(group: Group) -> None:
    alone = group.leader()
    group.partition([alone], group.followers())
    group.wait_until(lambda: alone.cluster.leader() is None, what="the leader to step down")
    with pytest.raises(coord.Unavailable):
        alone.cluster.add("d", "ipc://d", timeout=1.0)
    heal_and_check_members(group)


def test_a_change_that_only_a_partitioned_leader_has_appended_is_rolled_back(group: Group) -> None:
    alone = group.leader()
    others = group.followers()
    group.partition([alone], others)
    # The entry would be committed if the partition healed now, so the error must not be `Unavailable`.
    with pytest.raises(coord.OutcomeUnknown):
        alone.cluster.add("d", "ipc://d", timeout=0.3)
    group.wait_until(lambda: group.leader() in others, what="a new leader")
    heal_and_check_members(group)
