"""Stories of leaders that say nothing: stopped, busy, cut off, or asleep together with those that listen.

As in `stories`: nothing else goes wrong in them; each raises when the oracles do, or when the group does not recover.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any
from unittest.mock import patch

from coord.raft.roles import LEADER
from coord.testing.network import between
from coord.testing.process import SimProcess
from coord.transports.base import PAUSED
from coord.transports.base import PROCESS_PAUSED
from simulation.scenarios import leader_of, let_pass, quiet
from simulation.simulator import World

#: The shortest election timeout of these worlds.
TIMEOUT = 1.5


def led_world(seed: int, **knobs: Any) -> tuple[World, SimProcess, int]:
    """A quiet world, its leader, and the term that it leads."""
    world = World(seed, quiet(**knobs))
    leader = leader_of(world)
    let_pass(world, 1.0)
    return world, leader, leader.replica.core.term


@contextmanager
def questions(world: World) -> Iterator[list[str]]:
    """Who asks about another's process meanwhile."""
    askers: list[str] = []
    probe = world.probe

    def note(process: SimProcess, place: str, patience: float) -> None:
        askers.append(process.name)
        probe(process, place, patience)

    with patch.object(world, "probe", note):
        yield askers


def check_leads_on(leader: SimProcess, term: int) -> None:
    core = leader.replica.core
    assert core.role == LEADER and core.term == term, f"it led term {term}, and now there is term {core.term}"


def a_stopped_leader_is_replaced_at_once(seed: int) -> None:
    """Long before an election timeout is over. Once it goes on, it follows."""
    world, leader, term = led_world(seed)
    stopped_at = world.timeline.now
    world.pause(leader.name, 5.0)
    successor = leader_of(world, newer_than=term)
    took = world.timeline.now - stopped_at
    assert took < TIMEOUT / 2, f"there is a new leader after {took:.2f} s"
    let_pass(world, 6.0)
    assert leader.replica.core.leader == successor.name


def a_stopped_machine_is_replaced_soon(seed: int) -> None:
    """Not even its system answers, as when it is cut off. That takes a little longer to tell."""
    world, leader, term = led_world(seed)
    stopped_at = world.timeline.now
    world.network.cut(between([leader.name], [name for name in world.names if name != leader.name]))
    leader_of(world, newer_than=term)
    took = world.timeline.now - stopped_at
    assert took < TIMEOUT * 2 / 3, f"there is a new leader after {took:.2f} s"


def a_busy_leader_is_waited_for(seed: int) -> None:
    """Its host keeps the interpreter for almost an election timeout. It is asked after a few times, and leads on."""
    world, leader, term = led_world(seed)
    with questions(world) as askers:
        world.pause(leader.name, TIMEOUT - 0.2, busy=True)
        let_pass(world, 3.0)
    check_leads_on(leader, term)
    for name in world.names:
        assert askers.count(name) == (0 if name == leader.name else 3), f"they asked: {askers}"


def all_slept_and_the_leader_wakes_last(seed: int) -> None:
    """One machine carries them all and was suspended. Whoever wakes first finds that the leader has said nothing for
    long; but so it has itself."""
    world, leader, term = led_world(seed)
    for name in world.names:
        world.pause(name, 1.25 if name == leader.name else 0.9)
    let_pass(world, 5.0)
    check_leads_on(leader, term)


def an_answer_that_is_out_of_date(seed: int) -> None:
    """The leader was asked after and has spoken since; only then its followers take in that it stood still."""
    world, leader, term = led_world(seed)
    world.pause(leader.name, 0.5, busy=True)
    let_pass(world, 0.6)
    for process in world.alive():
        process.queue_peer_event(PAUSED, leader.name, PROCESS_PAUSED)
        process.wake()
    let_pass(world, 5.0)
    check_leads_on(leader, term)


def one_follower_cannot_reach_the_leader(seed: int) -> None:
    """It gives the leader up, and nobody else does."""
    world, leader, term = led_world(seed)
    lonely = next(name for name in world.names if name != leader.name)
    world.network.cut(between([leader.name], [lonely]))
    let_pass(world, 10.0)
    assert world.process(lonely).replica.core.leader is None
    check_leads_on(leader, term)
    world.network.heal()
    let_pass(world, 3.0)
    assert world.process(lonely).replica.core.leader == leader.name
    check_leads_on(leader, term)


def a_stopped_leader_keeps_its_lease(seed: int) -> None:
    """With lease reads nobody even asks: what was promised holds until the lease is over."""
    world, leader, term = led_world(seed, lease_reads=True)
    stopped_at = world.timeline.now
    with questions(world) as askers:
        world.pause(leader.name, 30.0)
        leader_of(world, newer_than=term)
    assert not askers and world.timeline.now - stopped_at > TIMEOUT * 0.9


SILENCE_STORIES = [
    a_stopped_leader_is_replaced_at_once,
    a_stopped_machine_is_replaced_soon,
    a_busy_leader_is_waited_for,
    all_slept_and_the_leader_wakes_last,
    an_answer_that_is_out_of_date,
    one_follower_cannot_reach_the_leader,
    a_stopped_leader_keeps_its_lease,
]
