"""Scenarios with locks and their sessions. See `scenarios`."""

from __future__ import annotations

from typing import Any

from coord._client.lease import LAPSED, SUSPENDED, VALID
from coord._client.lock_request import GRANTED
from coord._consensus.machine import commands, replies
from coord._consensus.raft.batch import encode_entry
from coord.testing.network import between
from coord.testing.process import SimProcess
from simulated.simulation.knobs import Knobs
from simulated.simulation.leases import LOST, Asked
from simulated.simulation.scenarios import leader_of, let_pass, quiet, until
from simulated.simulation.simulator import GroupSimulation


def _knobs(**knobs: Any) -> Knobs:
    found = quiet(**knobs)
    found.options |= {"session_ttl": 6.0, "session_grace": 45.0}
    return found


def _ask(sim: GroupSimulation, process: SimProcess, **arguments: Any) -> Asked:
    asked = Asked(sim.leases, process, "l", **arguments)
    asked.ask()
    return asked


def _holds(sim: GroupSimulation, process: SimProcess, **arguments: Any) -> Asked:
    """Let it ask, and wait until it has."""
    asked = _ask(sim, process, **arguments)
    until(sim, lambda: asked.outcome == GRANTED, f"{process.name} has the lock")
    return asked


def _cast(sim: GroupSimulation) -> tuple[SimProcess, list[SimProcess]]:
    """Who leads, once everybody has a session; and the others."""
    leader = leader_of(sim)
    until(sim, lambda: all(process.replica.session_open for process in sim.alive()), "all have sessions")
    let_pass(sim, 1.0)
    return leader, [process for process in sim.alive() if process is not leader]


def _cut_off(sim: GroupSimulation, *some: SimProcess) -> None:
    names = [process.name for process in some]
    sim.network.cut(between(names, [name for name in sim.names if name not in names]))


def _nothing_is_left(sim: GroupSimulation, *asked: Asked) -> None:
    """Everybody gives back what it has; then there is no lock any more."""
    for one in asked:
        if one.believes():
            one.release()
    until(sim, lambda: not sim.lock_rules.unfinished(), "no lock is left")
    until(sim, lambda: not any(len(process.replica.requests) for process in sim.alive()), "no request is left")
    sim.leases.check_end()


def _ends_in_the_log(process: SimProcess, session: int) -> bool:
    """Is the end of that session in its log, committed or not?"""
    log = process.replica.core.log
    wanted = commands.expire_session(session, process.replica.core.term)
    batches = log.between(max(log.base, process.replica.core.commit - 3) + 1, log.last_index)
    return any(payload == wanted for batch in batches for payload in batch.payloads())


# ---------------------------------------------------------------------------------------------------------------------
# Renewals.


def an_old_leader_acknowledges_late(seed: int) -> None:
    """A leader is cut off together with a holder. The others soon have another leader, which counts the holder's time
    from then on; so the old one must not tell the holder that all is well, though it does not know better yet."""
    sim = GroupSimulation(seed, _knobs(members=5))
    leader, others = _cast(sim)
    holder, waiter = others[:2]
    held, waits = _holds(sim, holder), _ask(sim, waiter)
    let_pass(sim, 0.5)
    _cut_off(sim, leader, holder)
    until(sim, lambda: waits.outcome == GRANTED, "the next is granted the lock")
    let_pass(sim, 3.0)
    sim.network.heal()
    until(sim, lambda: held.ended == LOST, "who had it hears that it is lost")
    _nothing_is_left(sim, held, waits)


def an_uncommitted_end_is_committed_by_the_next_leader(seed: int) -> None:
    """A leader ends the session of a member that is away; only one other member hears of that, and becomes the next
    leader. The term of that entry is its own, so it will count. The member is back, and wants its session renewed
    before the new leader has committed anything."""
    sim = GroupSimulation(seed, _knobs(members=5, sync_time=0.05))
    leader, others = _cast(sim)
    away, heir, *rest = others
    held, waits = _holds(sim, away, delay=0), _ask(sim, heir)
    session = held.request.session
    _cut_off(sim, away)
    until(sim, lambda: _ends_in_the_log(leader, session), "the leader ends its session")
    sim.network.cut(between([leader.name], [process.name for process in rest]))
    let_pass(sim, 0.01)
    assert sim.truth.machine.has_session(session), "its end is committed too early for this scenario"
    sim.stay_dead.add(leader.name)
    sim.kill(leader.name)
    sim.network.restore(between([away.name], [heir.name]))
    leader_of(sim, newer_than=leader.replica.core.term)
    until(sim, lambda: waits.outcome == GRANTED, "the next is granted the lock")
    sim.network.heal()
    until(sim, lambda: held.ended == LOST, "who had it hears that it is lost")
    _nothing_is_left(sim, held, waits)


def a_renewal_comes_while_the_end_is_on_its_way(seed: int) -> None:
    """A member was away for too long; just when its end is proposed it is back, and asks for its session to be
    renewed. It is too late for that."""
    sim = GroupSimulation(seed, _knobs(sync_time=0.2))
    leader, others = _cast(sim)
    away, waiter = others
    held, waits = _holds(sim, away), _ask(sim, waiter)
    session = held.request.session
    _cut_off(sim, away)
    until(sim, lambda: _ends_in_the_log(leader, session), "the leader ends its session")
    sim.network.heal()
    until(sim, lambda: waits.outcome == GRANTED, "the next is granted the lock")
    until(sim, lambda: held.ended == LOST, "who had it hears that it is lost")
    _nothing_is_left(sim, held, waits)


def a_holder_stands_still(seed: int) -> None:
    """When it wakes it knows at once that it has nothing any more, before it has heard of anybody."""
    sim = GroupSimulation(seed, _knobs())
    _, others = _cast(sim)
    holder, waiter = others
    held, waits = _holds(sim, holder), _ask(sim, waiter)
    sim.pause(holder.name, 30.0)
    until(sim, lambda: waits.outcome == GRANTED, "the next is granted the lock")
    assert not held.believes() and not held.ended, "it was told while it stood still"
    until(sim, lambda: held.ended, "it hears that the lock is lost")
    assert held.ended == LOST
    until(sim, lambda: holder.replica.own.lease.state(holder.local()) == VALID, "it has another session")
    _nothing_is_left(sim, held, waits)


def a_group_without_a_quorum_keeps_its_locks(seed: int) -> None:
    """Nobody can end a session then, so what is held is held again when the group is back, with the same token."""
    sim = GroupSimulation(seed, _knobs())
    _, others = _cast(sim)
    held = _holds(sim, others[0])
    token, process = held.request.token, others[0]
    sim.network.cut(between(sim.names, sim.names))
    until(sim, lambda: process.replica.own.lease.state(process.local()) == SUSPENDED, "its session is suspended")
    assert not held.believes()
    let_pass(sim, 20.0)
    sim.network.heal()
    until(sim, held.believes, "it has the lock again")
    assert held.request.token == token and not held.ended
    _nothing_is_left(sim, held)


def a_session_is_shorter_than_an_election(seed: int) -> None:
    """While the others look for a new leader, it holds nothing; then it has the same again, and nobody else had it."""
    knobs = _knobs()
    knobs.options["session_ttl"] = 1.0
    sim = GroupSimulation(seed, knobs)
    leader, (holder, waiter) = _cast(sim)
    held, waits = _holds(sim, holder), _ask(sim, waiter)
    token = held.request.token
    sim.pause(leader.name, 30.0, busy=True)  # a stopped one would be replaced too soon
    until(sim, lambda: holder.replica.own.lease.state(holder.local()) == SUSPENDED, "its session is suspended")
    assert not held.believes()
    until(sim, held.believes, "it has the lock again")
    assert held.request.token == token and not waits.outcome
    _cut_off(sim, holder)
    until(sim, lambda: waits.outcome == GRANTED, "the next is granted the lock")
    sim.network.heal()
    _nothing_is_left(sim, held, waits)


def a_lost_lock_is_reclaimed(seed: int) -> None:
    """Its delay keeps it from everybody but the member that lost it, which gets it back before those who wait."""
    sim = GroupSimulation(seed, _knobs())
    _, (holder, waiter) = _cast(sim)
    held, waits = _holds(sim, holder, delay=30 * 10**9), _ask(sim, waiter)
    token, session = held.request.token, held.request.session
    _cut_off(sim, holder)
    until(sim, lambda: not sim.truth.machine.has_session(session), "its session is over")
    sim.network.heal()
    until(sim, lambda: held.ended == LOST, "who had it hears that it is lost")
    again = _holds(sim, holder, reclaim=True)
    assert again.request.token > token and not waits.outcome, f"{again}, {waits}; it was {token}"
    again.release()
    until(sim, lambda: waits.outcome == GRANTED, "the next is granted the lock")
    _nothing_is_left(sim, waits)


# ---------------------------------------------------------------------------------------------------------------------
# Sessions that are given up, or closed.


def a_session_that_was_given_up_comes_back(seed: int) -> None:
    """Its owner has given up what it held in it, and heard nothing of the group for long; but the group never ended the
    session, for it had no quorum either. Then nobody holds the lock, and others must get it."""
    knobs = _knobs()
    knobs.options["session_grace"] = 1.0
    sim = GroupSimulation(seed, knobs)
    _, others = _cast(sim)
    holder, other = others
    held = _holds(sim, holder)
    sim.network.cut(between(sim.names, sim.names))
    until(sim, lambda: held.ended == LOST, "it has given up")
    assert holder.replica.own.lease.ended == LAPSED
    sim.network.heal()
    until(sim, lambda: holder.replica.own.lease.state(holder.local()) == VALID, "its session is back")
    assert sim.truth.machine.has_session(held.request.session), "the session was to stay the same"
    _nothing_is_left(sim, held, _holds(sim, other))


def granted_while_the_lease_was_over(seed: int) -> None:
    """A member that is heard by nobody hears that it is granted a lock. It cannot rely on that, and so is not told; it
    gives its lease up; and a new leader gives it another. Now it can, and must be told."""
    knobs = _knobs()
    knobs.options |= {"session_ttl": 20.0, "session_grace": 0.2}
    sim = GroupSimulation(seed, knobs)
    leader, (holder, waiter) = _cast(sim)
    held, waits = _holds(sim, holder), _ask(sim, waiter)
    let_pass(sim, 1.0)
    sim.network.cut([(waiter.name, name) for name in sim.names if name != waiter.name])
    own = waiter.replica.own
    until(sim, lambda: own.lease.state(waiter.local()) == SUSPENDED, "its lease is over")
    held.release()
    until(sim, lambda: own.lease.ended == LAPSED, "it gives its lease up")
    assert not waits.outcome and sim.truth.machine.has_session(own.lease.session)
    assert sim.transfer(leader, holder.name)
    leader_of(sim, newer_than=leader.replica.core.term)
    sim.network.heal()
    until(sim, lambda: waits.outcome == GRANTED, "it is told")
    _nothing_is_left(sim, held, waits)


def a_member_that_gave_up_leaves(seed: int) -> None:
    """It has given its lease up, is heard again, and is stopped just then. The answer to its renewal must not make it
    believe in the session that it closes."""
    knobs = _knobs()
    knobs.options["session_grace"] = 0.0
    sim = GroupSimulation(seed, knobs)
    _, (member, _) = _cast(sim)
    own, session = member.replica.own, member.replica.own.lease.session
    sim.network.cut(between(sim.names, sim.names))
    until(sim, lambda: own.lease.ended == LAPSED, "it has given up")
    sim.network.heal()
    until(sim, lambda: member.replica.core.leader is not None, "it follows a leader")
    member.leave(30.0)
    until(sim, lambda: not sim.truth.machine.has_session(session), "its session is closed")
    let_pass(sim, 1.0)


def a_member_that_leaves_holds_nothing(seed: int) -> None:
    """It closes its session, and hears nothing any more; the lock goes to the next at once. So what it holds ended with
    its asking to close."""
    sim = GroupSimulation(seed, _knobs())
    _, (holder, waiter) = _cast(sim)
    held, waits = _holds(sim, holder), _ask(sim, waiter)
    sim.network.cut([(name, holder.name) for name in sim.names if name != holder.name])
    holder.leave(30.0)
    until(sim, lambda: waits.outcome == GRANTED, "the next is granted the lock")
    sim.network.heal()
    _nothing_is_left(sim, held, waits)


# ---------------------------------------------------------------------------------------------------------------------
# Requests.


def a_snapshot_skips_a_grant(seed: int) -> None:
    """A member waits for a lock, and is cut off for a while. A snapshot takes it past the entry that granted it."""
    knobs = _knobs()
    knobs.options |= {"snapshot_entries": 10, "max_batch_bytes": 300, "session_ttl": 20.0}
    sim = GroupSimulation(seed, knobs)
    leader, (holder, waiter) = _cast(sim)
    held, waits = _holds(sim, holder), _ask(sim, waiter)
    let_pass(sim, 1.0)
    _cut_off(sim, waiter)
    held.release()
    until(sim, lambda: held.reply is not None, "it is released")
    for _ in range(20):
        sim.write(leader, 3)
        let_pass(sim, 0.2)
    sim.network.heal()
    until(sim, lambda: waiter.replica.counters.snapshots_installed, "it is taken past all that")
    until(sim, lambda: waits.outcome == GRANTED, "it is told")
    _nothing_is_left(sim, held, waits)


def a_cancel_overtakes_its_acquire(seed: int) -> None:
    """Whatever was given up is given up, also if it comes late."""
    sim, told = GroupSimulation(seed, _knobs()), list[Any]()
    leader, _ = _cast(sim)
    late = leader.replica.numbering._drawn + 2
    leader.propose(commands.cancel, ("l", late), told.append)
    leader.propose(commands.acquire, ("l", False, 1, 0, True, 0, False, b""), told.append)
    until(sim, lambda: len(told) == 2, "both are answered")
    assert told[1] == (replies.CANCELLED,), f"the late one is answered {told[1]}"
    _nothing_is_left(sim)


def given_up_while_the_answer_is_on_its_way(seed: int) -> None:
    """The caller's time is over when the grant is in the log already: it goes to the next, without waiting for the end
    of a session."""
    sim = GroupSimulation(seed, _knobs(sync_time=0.05))
    _, (first, second) = _cast(sim)
    asked = _ask(sim, first)
    until(sim, lambda: sim.truth.machine.locks.holders("l"), "it is granted")
    assert not asked.outcome and asked.give_up(), "it was told already"
    held = _holds(sim, second)
    assert sim.truth.machine.has_session(asked.request.session)
    _nothing_is_left(sim, held)


def a_dead_process_opens_its_session_late(seed: int) -> None:
    """What a member sent in its life before may arrive in this one: it must not end the session that was opened since,
    least of all as that of a process known to be dead."""
    sim = GroupSimulation(seed, _knobs())
    leader, (lone, _) = _cast(sim)
    held = _holds(sim, lone)
    ttl = int(leader.replica.options.session_ttl * 1e9)
    late = encode_entry(commands.open_session(7, lone.name, 5, ttl, 0, True))
    leader.calls.append(lambda: leader.replica.outbox.add(late))
    leader.wake()
    index = sim.truth.committed
    until(sim, lambda: sim.truth.committed > index, "it is committed")
    let_pass(sim, 1.0)
    assert held.believes(), "the hold was lost"
    _nothing_is_left(sim, held)


LOCK_SCENARIOS = [
    a_dead_process_opens_its_session_late,
    an_old_leader_acknowledges_late,
    an_uncommitted_end_is_committed_by_the_next_leader,
    a_renewal_comes_while_the_end_is_on_its_way,
    a_holder_stands_still,
    a_group_without_a_quorum_keeps_its_locks,
    a_session_is_shorter_than_an_election,
    a_lost_lock_is_reclaimed,
    a_session_that_was_given_up_comes_back,
    granted_while_the_lease_was_over,
    a_member_that_gave_up_leaves,
    a_member_that_leaves_holds_nothing,
    a_snapshot_skips_a_grant,
    a_cancel_overtakes_its_acquire,
    given_up_while_the_answer_is_on_its_way,
]
