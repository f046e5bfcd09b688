"""Scenarios with sessions, config keys, leadership transfer and unknown peers. See `scenarios`."""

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
    """Sockets reconnect to any process at an address, so frames can reach the wrong member (pitfall 48).

    When several members campaign at once, a vote for one looks like a vote for another.
    """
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
    """Before a member's first contact, a member of another group with the same names answers at its address.

    It must not be taken for the real member, which would then be rejected forever (pitfalls 47, 48).
    """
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
    """Deleting a missing key creates no revision. Otherwise callers that compare revisions would see a false change."""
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
    """A key expires under a new leader that has not committed yet, and so may not delete it.

    The leader must wait without a busy loop.
    """
    sim = GroupSimulation(seed, quiet())
    leader = leader_of(sim)
    leader.propose(commands.put, ("t", b"x", False, 10**9), lambda reply: None)
    let_pass(sim, 0.2)
    sim.stay_dead.add(leader.name)
    sim.kill(leader.name)
    until(sim, lambda: any(other.replica.core.role == LEADER for other in sim.alive()), "another member leads")
    sim.network.cut(between(sim.names, sim.names))
    before = sim.timeline.count
    let_pass(sim, 2.5)
    assert sim.timeline.count - before < 1000, f"{sim.timeline.count - before} events: a busy loop"


def hands_over_to_nobody(seed: int) -> None:
    """The target of a leadership transfer is permanently down. The leader must continue to lead (pitfall 35)."""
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
    """A write commits, but its member is partitioned before the reply.

    The session expires, and both entries are compacted into a snapshot. The caller must get `OutcomeUnknown`, and the
    write must not be repeated.
    """
    knobs, replies = quiet(), list[Any]()
    knobs.options |= {"snapshot_entries": 5, "session_ttl": 6.0}
    sim = GroupSimulation(seed, knobs)
    leader = leader_of(sim)
    let_pass(sim, 1.0)
    process = next(other for other in sim.alive() if other is not leader)
    log = leader.replica.core.log
    before = log.last_index
    process.propose(commands.put, ("once", b"x"), replies.append)
    until(sim, lambda: log.last_index > before, "the leader has appended the write")
    sim.network.cut(between([process.name], [name for name in sim.names if name != process.name]))
    for _ in range(10):
        let_pass(sim, 1.0)
        sim.write(leader, 6)
    sim.network.heal()
    until(sim, lambda: process.replica.machine.applied_index == sim.truth.committed, "the member has caught up")
    let_pass(sim, 3.0)
    done = [change.revision for change in sim.truth.changes if change.key == "once"]
    assert len(done) == 1, f"done {len(done)} times, at {done}"
    assert [type(reply) for reply in replies] == [OutcomeUnknown], f"the caller got {replies}"


def a_session_ends_while_its_member_is_away(seed: int) -> None:
    """The leader does not change, so only the expiry itself can make the member open a new session."""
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
    """Two peers reject a member at different times, each while it has no leader.

    In between it follows the leader, which proves that it is a member, so the first rejection must no longer count.
    """
    sim = GroupSimulation(seed, quiet())
    leader = leader_of(sim)
    let_pass(sim, 1.0)
    others = [name for name in sim.names if name != leader.name]
    core = sim.process(others[0]).replica.core
    for refusing in (leader.name, others[1]):
        sim.network.cut(between(others[:1], [leader.name, others[1]]))
        until(sim, lambda: core.leader is None, "the member has no leader")
        core.refused_by(core.now, refusing, sim.process(refusing).replica.identity.incarnation, "not known here")
        sim.network.heal()
        until(sim, lambda: core.leader == leader.name, "the member follows the leader again")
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
