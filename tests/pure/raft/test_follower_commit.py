"""A follower's side of `coord._consensus.raft.follower_commit`.

The simulation's scenarios cover the leader's conditions.
"""

import pytest

from coord._consensus.raft.messages import Append, LeaderPersisted
from support.raft_cluster import Member, batch


@pytest.mark.parametrize(("damage", "commit"), [("", 1), ("entry 3 is corrupt", 0)])
def test_a_damaged_follower_forms_no_quorum_with_the_leader(damage, commit):
    """It may have forgotten a newer term, whose leader has replaced the entry."""
    member = Member("a", "abc", damage=damage)
    member.receive("b", Append(3, 0, 0, 0, 1, [batch(3, 1, "x")]), LeaderPersisted(3, 1))
    assert member.core.commit == commit
