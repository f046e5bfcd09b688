"""Scenarios in which voters become learners. See `scenarios`."""

from coord._consensus.raft.membership import DEMOTE, PROMOTE
from coord.testing.network import between
from simulated.simulation.scenarios import leader_of, let_pass, quiet, until
from simulated.simulation.scenarios_changes import add_voter, ask, back, carried_out, has_all, others, out, votes
from simulated.simulation.simulator import GroupSimulation


def four_voters(seed):
    sim = GroupSimulation(seed, quiet(sync_time=0.001))
    leader = leader_of(sim)
    add_voter(sim, leader, "d")
    let_pass(sim, 1.0)
    return sim, leader


def a_demoted_leader_hands_over_and_stays_a_learner(seed: int) -> None:
    sim, leader = four_voters(seed)
    carried_out(sim, ask(sim, leader, DEMOTE, leader.name, learner=True))
    until(sim, lambda: leader.replica.core.leader not in (None, leader.name), "another member leads")
    out(sim, leader.name)
    learner = back(sim, leader.name)
    let_pass(sim, 5.0)
    until(sim, lambda: has_all(sim, learner), "the learner has caught up")
    assert not votes(sim, learner.name, learner)
    carried_out(sim, ask(sim, learner, PROMOTE, learner.name))
    until(sim, lambda: votes(sim, learner.name, learner), "the learner votes")


def of_four_demotions_at_once_one_is_made(seed: int) -> None:
    sim, leader = four_voters(seed)
    orders = [ask(sim, process, DEMOTE, process.name, learner=True) for process in sim.alive()]
    until(sim, lambda: all(order.answered for order in orders), "all are answered")
    let_pass(sim, 1.0)
    assert len(leader.replica.core.voters) == 3


def a_demotion_needs_a_majority_of_the_old_voters(seed: int) -> None:
    """The leader and one more are a majority of the three that stay, but not of the four."""
    sim, leader = four_voters(seed)
    core, (near, *far) = leader.replica.core, others(sim, leader.name)
    sim.network.cut(between([leader.name, near], far))
    ask(sim, leader, DEMOTE, far[0], learner=True, force=True)
    let_pass(sim, 5.0)
    assert far[0] not in core.voters
    assert core.commit < core.history.latest_index
    sim.heal()
    until(sim, lambda: not core.membership.outgoing, "the next leader completes it")


DEMOTION_SCENARIOS = [
    a_demoted_leader_hands_over_and_stays_a_learner,
    of_four_demotions_at_once_one_is_made,
    a_demotion_needs_a_majority_of_the_old_voters,
]
