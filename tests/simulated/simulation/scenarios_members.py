"""Scenarios with sessions, config keys, leadership transfer and unknown peers. See `scenarios`."""

from __future__ import annotations

from typing import Any

from coord._consensus.machine import commands
from coord._consensus.raft.messages import HeartbeatResponse
from coord._consensus.raft.roles import LEADER
from coord._consensus.wire.peer_codec import encode
from coord.errors import OutcomeUnknown
from coord.testing.network import between
from coord.testing.random_streams import stream
from simulated.simulation.scenarios import leader_of, let_pass, quiet, until
from simulated.simulation.simulator import GroupSimulation


def frames_are_misdirected(seed: int) -> None:
    """Sockets reconnect to whoever answers at an address, so frames reach members they are not for (pitfall 48). While
    several stand for election at once, somebody else's vote looks like one's own."""
    knobs = quiet(kill_new_leader=1.0, crash_every=0.7, partition_every=1.5, notice=1.0)
    knobs.chaos, knobs.clients = 8.0, 2
    sim, chance = GroupSimulation(seed, knobs), stream(seed, "astray")
    deliver = sim.network._deliver

    def astray(target: str, source: str, frame: bytes) -> None:
        deliver(target, source, frame)
        other = chance.choice(sim.names)
        if other not in (target, source) and not sim.calm:
            deliver(other, source, frame)

    sim.network._deliver = astray
    sim.run()


def another_groups_member_at_a_members_address(seed: int) -> None:
    """Before a member was ever heard, somebody of another group that goes by the same names answers at its address. It
    must not be taken for that member, or the true one would be refused forever (pitfalls 47, 48)."""
    sim, elsewhere = GroupSimulation(seed, quiet()), GroupSimulation(seed + 1, quiet())
    sim.stay_dead.add("c")
    sim.kill("c")
    leader = leader_of(sim)
    leader_of(elsewhere)
    let_pass(sim, 1.0)
    let_pass(elsewhere, 1.0)
    foreign = elsewhere.process("c").replica.identity
    assert foreign.group_number and leader.replica.identity.group_number
    for name in ("a", "b"):
        sim.network.send("c", name, encode(foreign, name, HeartbeatResponse(0, 0, 0)))
    let_pass(sim, 0.1)
    sim.write(leader, 1)
    let_pass(sim, 0.5)
    sim.stay_dead.discard("c")
    sim.revive("c")
    late = sim.process("c")
    until(sim, lambda: late.replica.machine.applied_index == sim.truth.committed, "the true member takes part")


def a_delete_of_nothing(seed: int) -> None:
    """What changes nothing makes no revision: who compares revisions would see a change that never was."""
    sim = GroupSimulation(seed, quiet())
    leader, replies = leader_of(sim), list[Any]()
    sim.write(leader, 1)
    let_pass(sim, 1.0)
    before = leader.replica.machine.store.revision
    leader.propose(commands.delete, ("nothing",), replies.append)
    let_pass(sim, 1.0)
    after = {process.replica.machine.store.revision for process in sim.alive()}
    assert replies and after == {before}, f"revision {before} became {after}: {replies}"


def waits_for_its_first_commit(seed: int) -> None:
    """A key falls due under a new leader that has not yet committed anything, and so may not act on it: it waits, and
    does not look again and again."""
    sim = GroupSimulation(seed, quiet())
    leader = leader_of(sim)
    leader.propose(commands.put, ("t", b"x", False, 10**9), lambda reply: None)
    let_pass(sim, 0.2)
    sim.stay_dead.add(leader.name)
    sim.kill(leader.name)
    until(sim, lambda: any(other.replica.core.role == LEADER for other in sim.alive()), "another leads")
    sim.network.cut(between(sim.names, sim.names))
    before = sim.timeline.count
    let_pass(sim, 2.5)
    assert sim.timeline.count - before < 1000, f"{sim.timeline.count - before} events, all for nothing"


def hands_over_to_nobody(seed: int) -> None:
    """The member that is to take over is not there, and does not come back. The leader leads on (pitfall 35)."""
    sim, replies = GroupSimulation(seed, quiet()), list[Any]()
    leader = leader_of(sim)
    target = next(name for name in sim.names if name != leader.name)
    sim.stay_dead.add(target)
    sim.kill(target)
    sim.write(leader, 1)
    let_pass(sim, 0.1)
    assert sim.transfer(leader, target)
    leader.propose(commands.put, ("k", b"x"), replies.append)
    let_pass(sim, 10.0)
    assert replies, "ten seconds later the leader still takes no writes"


def a_session_lost_in_a_snapshot(seed: int) -> None:
    """A write is done, and its caller's member is cut off before it hears of it, until its session has ended and only a
    snapshot is left of both. The caller must not be told anything certain, and the write not be done again."""
    knobs, replies = quiet(), list[Any]()
    knobs.options |= {"snapshot_entries": 5, "session_ttl": 6.0}
    sim = GroupSimulation(seed, knobs)
    leader = leader_of(sim)
    let_pass(sim, 1.0)
    process = next(other for other in sim.alive() if other is not leader)
    log = leader.replica.core.log
    before = log.last_index
    process.propose(commands.put, ("once", b"x"), replies.append)
    until(sim, lambda: log.last_index > before, "the leader has it")
    sim.network.cut(between([process.name], [name for name in sim.names if name != process.name]))
    for _ in range(10):
        let_pass(sim, 1.0)
        sim.write(leader, 6)
    sim.network.heal()
    until(sim, lambda: process.replica.machine.applied_index == sim.truth.committed, "it has caught up")
    let_pass(sim, 3.0)
    done = [change.revision for change in sim.truth.changes if change.key == "once"]
    assert len(done) == 1, f"done {len(done)} times, at {done}"
    assert [type(reply) for reply in replies] == [OutcomeUnknown], f"its caller is told {replies}"


def a_session_ends_while_its_member_is_away(seed: int) -> None:
    """Its leader stays, so nothing but the end of the session itself makes the member open another."""
    knobs, replies = quiet(), list[Any]()
    knobs.options["session_ttl"] = 6.0
    sim = GroupSimulation(seed, knobs)
    leader = leader_of(sim)
    sim.write(leader, 1)
    let_pass(sim, 1.0)
    process = next(other for other in sim.alive() if other is not leader)
    session = process.replica.numbering.session
    sim.network.cut(between([process.name], [name for name in sim.names if name != process.name]))
    until(sim, lambda: session not in leader.replica.machine.sessions, "the session ends")
    sim.network.heal()
    process.propose(commands.put, ("k", b"x"), replies.append)
    let_pass(sim, 5.0)
    assert replies, "a write is never answered"


def refused_by_one_after_the_other(seed: int) -> None:
    """Two that lag behind refuse a member, each while it hears nobody. In between it followed the leader: so it belongs
    to the group, and what was said before means nothing any more."""
    sim = GroupSimulation(seed, quiet())
    leader = leader_of(sim)
    let_pass(sim, 1.0)
    others = [name for name in sim.names if name != leader.name]
    core = sim.process(others[0]).replica.core
    for refusing in (leader.name, others[1]):
        sim.network.cut(between(others[:1], [leader.name, others[1]]))
        until(sim, lambda: core.leader is None, "it hears nobody")
        core.refused_by(core.now, refusing, sim.process(refusing).replica.identity.incarnation, "not known here")
        sim.network.heal()
        until(sim, lambda: core.leader == leader.name, "it follows again")
    let_pass(sim, 1.0)
    assert not core.removed, core.removed


MEMBER_SCENARIOS = [
    frames_are_misdirected,
    another_groups_member_at_a_members_address,
    a_delete_of_nothing,
    waits_for_its_first_commit,
    hands_over_to_nobody,
    a_session_lost_in_a_snapshot,
    a_session_ends_while_its_member_is_away,
    refused_by_one_after_the_other,
]
