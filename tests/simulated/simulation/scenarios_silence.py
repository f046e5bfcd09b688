"""Scenarios with a silent leader: stopped, busy, partitioned, or paused with its followers. See `scenarios`."""

from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any
from unittest.mock import patch

from coord._consensus.raft.roles import LEADER
from coord.testing.network import between
from coord.testing.process import SimProcess
from coord.transports.base import PAUSED, PROCESS_PAUSED
from simulated.simulation.scenarios import leader_of, let_pass, quiet
from simulated.simulation.simulator import GroupSimulation

#: The shortest election timeout of these simulations.
TIMEOUT = 1.5


def group_with_leader(seed: int, **knobs: Any) -> tuple[GroupSimulation, SimProcess, int]:
    """Return a simulation without faults, its leader, and the leader's term."""
    sim = GroupSimulation(seed, quiet(**knobs))
    leader = leader_of(sim)
    let_pass(sim, 1.0)
    return sim, leader, leader.replica.core.term


@contextmanager
def questions(sim: GroupSimulation) -> Iterator[list[str]]:
    """Yield a list that records the sender of each probe of another member's process."""
    askers: list[str] = []
    probe = sim.probe

    def note(process: SimProcess, place: str, timeout: float) -> None:
        askers.append(process.name)
        probe(process, place, timeout)

    with patch.object(sim, "probe", note):
        yield askers


def check_leads_on(leader: SimProcess, term: int) -> None:
    core = leader.replica.core
    assert core.role == LEADER and core.term == term, f"the leader of term {term} was deposed; its term is {core.term}"


def a_stopped_leader_is_replaced_at_once(seed: int) -> None:
    """A stopped leader is replaced long before the election timeout. When it resumes, it follows the new leader."""
    sim, leader, term = group_with_leader(seed)
    stopped_at = sim.timeline.now
    sim.pause(leader.name, 5.0)
    successor = leader_of(sim, newer_than=term)
    took = sim.timeline.now - stopped_at
    assert took < TIMEOUT / 2, f"there is a new leader after {took:.2f} s"
    let_pass(sim, 6.0)
    assert leader.replica.core.leader == successor.name


def a_stopped_machine_is_replaced_soon(seed: int) -> None:
    """The leader's operating system does not answer either, as in a partition. That takes a little longer to detect."""
    sim, leader, term = group_with_leader(seed)
    stopped_at = sim.timeline.now
    sim.network.cut(between([leader.name], [name for name in sim.names if name != leader.name]))
    leader_of(sim, newer_than=term)
    took = sim.timeline.now - stopped_at
    assert took < TIMEOUT * 2 / 3, f"there is a new leader after {took:.2f} s"


def a_busy_leader_is_waited_for(seed: int) -> None:
    """The application holds the GIL for almost an election timeout. The leader is probed a few times, and stays."""
    sim, leader, term = group_with_leader(seed)
    with questions(sim) as askers:
        sim.pause(leader.name, TIMEOUT - 0.2, busy=True)
        let_pass(sim, 3.0)
    check_leads_on(leader, term)
    for name in sim.names:
        assert askers.count(name) == (0 if name == leader.name else 3), f"the probes came from {askers}"


def all_slept_and_the_leader_wakes_last(seed: int) -> None:
    """All members run on one machine, which was suspended.

    The followers wake first and find the leader silent. They must not replace it, because they were paused too.
    """
    sim, leader, term = group_with_leader(seed)
    for name in sim.names:
        sim.pause(name, 1.25 if name == leader.name else 0.9)
    let_pass(sim, 5.0)
    check_leads_on(leader, term)


def an_answer_that_is_out_of_date(seed: int) -> None:
    """The followers get a probe's result, that the leader is paused, after it has resumed. They must ignore it."""
    sim, leader, term = group_with_leader(seed)
    sim.pause(leader.name, 0.5, busy=True)
    let_pass(sim, 0.6)
    for process in sim.alive():
        process.queue_peer_event(PAUSED, leader.name, PROCESS_PAUSED)
        process.wake()
    let_pass(sim, 5.0)
    check_leads_on(leader, term)


def one_follower_cannot_reach_the_leader(seed: int) -> None:
    """That follower gives up on the leader, but the other members do not."""
    sim, leader, term = group_with_leader(seed)
    lonely = next(name for name in sim.names if name != leader.name)
    sim.network.cut(between([leader.name], [lonely]))
    let_pass(sim, 10.0)
    assert sim.process(lonely).replica.core.leader is None
    check_leads_on(leader, term)
    sim.network.heal()
    let_pass(sim, 3.0)
    assert sim.process(lonely).replica.core.leader == leader.name
    check_leads_on(leader, term)


def a_stopped_leader_keeps_its_lease(seed: int) -> None:
    """With lease reads, followers do not probe the leader, because their promise holds until the lease ends."""
    sim, leader, term = group_with_leader(seed, lease_reads=True)
    stopped_at = sim.timeline.now
    with questions(sim) as askers:
        sim.pause(leader.name, 30.0)
        leader_of(sim, newer_than=term)
    assert not askers and sim.timeline.now - stopped_at > TIMEOUT * 0.9


SILENCE_SCENARIOS = [
    a_stopped_leader_is_replaced_at_once,
    a_stopped_machine_is_replaced_soon,
    a_busy_leader_is_waited_for,
    all_slept_and_the_leader_wakes_last,
    an_answer_that_is_out_of_date,
    one_follower_cannot_reach_the_leader,
    a_stopped_leader_keeps_its_lease,
]
