"""A fixed group bootstraps only when all of its peers are up, unless `expect` is set."""

import shutil
from contextlib import closing

import pytest

import coord
from coord._consensus.raft.roles import PRE_CANDIDATE
from coord._member.replica import member_of
from support.node_group import QUICK, Group
from support.waiting import MAX_WAIT, until


def has_been_offered_a_majority(node: coord.Node) -> bool:
    """Return whether a majority would elect the node, which has waited for an election timeout, or has elected one."""
    loop = node._caller.running_loop()
    core = member_of(loop).core

    def check() -> bool:
        has_waited = core.now > core.election.wait_for_all_until and core.election.attempts > 1
        return core.term > 0 or (has_waited and core.role == PRE_CANDIDATE and len(core.election.granted) == 2)

    return loop.call(check, MAX_WAIT)


def test_two_emptied_members_of_three_start_no_group(directory: str) -> None:
    with closing(Group(directory, durable=True, options=QUICK)) as group:
        group.start()
        group.leader().config["invoices"] = 3
        group.close()
        for name in "bc":
            shutil.rmtree(f"{directory}/{name}.data")
        group.start("b", "c")
        until(lambda: any(map(has_been_offered_a_majority, group.nodes.values())))
        assert [node.status().term for node in group.nodes.values()] == [0, 0]
        with pytest.raises(coord.Unavailable, match=r"there is no response from a.*a new group needs 3 of its members"):
            group.nodes["b"].config.put("invoices", 1, timeout=0.1)


def test_a_majority_is_enough_after_the_first_start(directory: str) -> None:
    with closing(Group(directory, durable=True, options=QUICK)) as group:
        group.start()
        for node in group.nodes.values():
            node.config[node.name] = True
        group.close()
        group.start("b", "c")
        assert group.nodes["b"].config.get("a", linearizable=True)
