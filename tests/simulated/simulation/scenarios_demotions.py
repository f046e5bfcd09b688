"""Stories of voters that become learners. As in `stories`: each raises when the oracles do."""

from __future__ import annotations

from coord.raft.membership import DEMOTE, PROMOTE
from coord.testing.network import between
from simulation.scenarios import leader_of, let_pass, quiet, until
from simulation.scenarios_changes import add_voter, ask, back, carried_out, has_all, others, out, votes
from simulation.simulator import World


def four_voters(seed):
    world = World(seed, quiet(sync_time=0.001))
    leader = leader_of(world)
    add_voter(world, leader, "d")
    let_pass(world, 1.0)
    return world, leader


def a_demoted_leader_hands_over_and_stays_a_learner(seed: int) -> None:
    world, leader = four_voters(seed)
    carried_out(world, ask(world, leader, DEMOTE, leader.name, learner=True))
    until(world, lambda: leader.replica.core.leader not in (None, leader.name), "another leads")
    out(world, leader.name)
    learner = back(world, leader.name)
    let_pass(world, 5.0)
    until(world, lambda: has_all(world, learner), "it has everything")
    assert not votes(world, learner.name, learner)
    carried_out(world, ask(world, learner, PROMOTE, learner.name))
    until(world, lambda: votes(world, learner.name, learner), "it votes")


def of_four_demotions_at_once_one_is_made(seed: int) -> None:
    world, leader = four_voters(seed)
    orders = [ask(world, process, DEMOTE, process.name, learner=True) for process in world.alive()]
    until(world, lambda: all(order.answered for order in orders), "all are answered")
    let_pass(world, 1.0)
    assert len(leader.replica.core.voters) == 3


def a_demotion_needs_a_majority_of_the_old_voters(seed: int) -> None:
    """The leader and one more are a majority of the three that stay, but not of the four."""
    world, leader = four_voters(seed)
    core, (near, *far) = leader.replica.core, others(world, leader.name)
    world.network.cut(between([leader.name, near], far))
    ask(world, leader, DEMOTE, far[0], learner=True, force=True)
    let_pass(world, 5.0)
    assert far[0] not in core.voters
    assert core.commit < core.history.latest_index
    world.heal()
    until(world, lambda: not core.membership.outgoing, "the next leader completes it")


DEMOTION_STORIES = [
    a_demoted_leader_hands_over_and_stays_a_learner,
    of_four_demotions_at_once_one_is_made,
    a_demotion_needs_a_majority_of_the_old_voters,
]
