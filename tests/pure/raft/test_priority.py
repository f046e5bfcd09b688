"""A member of negative priority leads only while the others need the entries that it has."""

from dataclasses import replace

import pytest

from coord._consensus.raft.roles import FOLLOWER, LEADER
from support.raft_cluster import Cluster


def group(*unwilling: str) -> Cluster:
    cluster = Cluster(*"abc")
    for name in unwilling:
        cluster[name].core.settings = replace(cluster.settings, priority=-1)
    return cluster


@pytest.mark.parametrize("hurried", [False, True])
def test_it_leads_to_restore_an_entry_that_only_it_and_the_dead_leader_had(hurried: bool) -> None:
    cluster = group("a")
    cluster.elect("c")
    cluster.partition("b")
    cluster["c"].propose("kept")
    cluster.settle()
    kept = cluster["c"].core.commit
    assert kept == cluster["a"].core.log.last_index > cluster["b"].core.log.last_index
    cluster.crash("c")
    cluster.heal()
    if hurried:
        for name in "ab":
            cluster[name].core.peer_gone(cluster.now, "c")
    led = set()
    for _ in range(200):
        cluster.run(0.05)
        led |= {member.core.name for member in cluster.running() if member.core.role != FOLLOWER}
        if cluster["b"].core.commit > kept:
            break
    assert led == {"a", "b"}
    cluster.run(2.0)
    assert cluster.leader() is cluster["b"], "it kept leading although another member could"


def test_it_remains_leader_if_no_member_takes_over() -> None:
    cluster = group("a")
    cluster.elect("c")
    cluster.partition("b")
    cluster["c"].propose("kept")
    cluster.settle()
    cluster.crash("c")
    cluster.heal()
    # "b" campaigns now, which makes "a" campaign. Then "b" gets a negative priority too.
    cluster.now = cluster["b"].core.election.due
    cluster["b"].core.tick(cluster.now)
    cluster["b"].core.settings = cluster["a"].core.settings
    cluster.run(20.0)
    assert cluster.leader() is cluster["a"]
    assert cluster["a"].propose("more"), "the leader is still trying to transfer"
    cluster.settle()
    assert cluster["b"].core.log.last_index == cluster["a"].core.commit


def test_it_does_not_campaign_while_others_have_all_its_entries() -> None:
    cluster = group("a")
    cluster.elect("c")
    cluster["c"].propose("kept")
    cluster.settle()
    cluster.crash("c")
    while not any(member.core.role == LEADER for member in cluster.running()):
        assert cluster["a"].core.role == FOLLOWER
        cluster.run(0.05)
    assert cluster.leader() is cluster["b"]


def test_it_does_not_hand_over_to_a_lagging_member() -> None:
    """A transfer blocks writes, and one to a lagging member used to block them up to three times."""
    cluster = group()
    leader = cluster.elect("a")
    cluster["c"].hold_disk = True
    for number in range(5):
        leader.propose(str(number))
        cluster.settle()
    leader.core.settings = replace(cluster.settings, priority=-1)
    # "b" has declined a transfer, so only the lagging "c" is left.
    leader.core.leading.progress["b"].declined = 1
    for _ in range(20):
        cluster.run(0.05)
        assert leader.core.leading.transfer_state is None
    cluster["c"].hold_disk = False
    cluster["c"].sync()
    cluster.run(2.0)
    assert cluster.leader() is cluster["c"]
