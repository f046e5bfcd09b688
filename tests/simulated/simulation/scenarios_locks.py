"""Scenarios with locks and their sessions. See `scenarios`."""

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
    """Request the lock, and wait until it is granted."""
    asked = _ask(sim, process, **arguments)
    until(sim, lambda: asked.outcome == GRANTED, f"{process.name} has the lock")
    return asked


def _cast(sim: GroupSimulation) -> tuple[SimProcess, list[SimProcess]]:
    """Wait until all members have sessions, and return the leader and the followers."""
    leader = leader_of(sim)
    until(sim, lambda: all(process.replica.session_open for process in sim.alive()), "all have sessions")
    let_pass(sim, 1.0)
    return leader, [process for process in sim.alive() if process is not leader]


def _cut_off(sim: GroupSimulation, *some: SimProcess) -> None:
    names = [process.name for process in some]
    sim.network.cut(between(names, [name for name in sim.names if name not in names]))


def _nothing_is_left(sim: GroupSimulation, *asked: Asked) -> None:
    """Release all holds, and check that no lock or request remains."""
    for one in asked:
        if one.believes():
            one.release()
    until(sim, lambda: not sim.lock_rules.unfinished(), "no lock is left")
    until(sim, lambda: not any(len(process.replica.requests) for process in sim.alive()), "no request is left")
    sim.leases.check_end()


def _ends_in_the_log(process: SimProcess, session: int) -> bool:
    """Return whether the process's log has the session's expiry, committed or not."""
    log = process.replica.core.log
    wanted = commands.expire_session(session, process.replica.core.term)
    batches = log.between(max(log.base, process.replica.core.commit - 3) + 1, log.last_index)
    return any(payload == wanted for batch in batches for payload in batch.payloads())


# ---------------------------------------------------------------------------------------------------------------------
# Renewals.


def an_old_leader_acknowledges_late(seed: int) -> None:
    """A leader is partitioned together with a holder.

    The new leader counts the holder's TTL from its election, so the old leader must not acknowledge renewals, even
    before it knows that it was deposed.
    """
    sim = GroupSimulation(seed, _knobs(members=5))
    leader, others = _cast(sim)
    holder, waiter = others[:2]
    held, waits = _holds(sim, holder), _ask(sim, waiter)
    let_pass(sim, 0.5)
    _cut_off(sim, leader, holder)
    until(sim, lambda: waits.outcome == GRANTED, "the waiter gets the lock")
    let_pass(sim, 3.0)
    sim.network.heal()
    until(sim, lambda: held.ended == LOST, "the holder learns that it lost the lock")
    _nothing_is_left(sim, held, waits)


def an_uncommitted_end_is_committed_by_the_next_leader(seed: int) -> None:
    """A leader expires a partitioned member's session.

    Only one follower receives that entry, and becomes the next leader, so the entry will commit. The member returns,
    and requests a renewal before the new leader's first commit.
    """
    sim = GroupSimulation(seed, _knobs(members=5, sync_time=0.05))
    leader, others = _cast(sim)
    away, heir, *rest = others
    held, waits = _holds(sim, away, delay=0), _ask(sim, heir)
    session = held.request.session
    _cut_off(sim, away)
    until(sim, lambda: _ends_in_the_log(leader, session), "the leader proposes the session's expiry")
    sim.network.cut(between([leader.name], [process.name for process in rest]))
    let_pass(sim, 0.01)
    assert sim.truth.machine.has_session(session), "the expiry committed too early for this scenario"
    sim.stay_dead.add(leader.name)
    sim.kill(leader.name)
    sim.network.restore(between([away.name], [heir.name]))
    leader_of(sim, newer_than=leader.replica.core.term)
    until(sim, lambda: waits.outcome == GRANTED, "the waiter gets the lock")
    sim.network.heal()
    until(sim, lambda: held.ended == LOST, "the holder learns that it lost the lock")
    _nothing_is_left(sim, held, waits)


def a_renewal_comes_while_the_end_is_on_its_way(seed: int) -> None:
    """A partitioned member returns just after its session's expiry was proposed. Its renewal must be refused."""
    sim = GroupSimulation(seed, _knobs(sync_time=0.2))
    leader, others = _cast(sim)
    away, waiter = others
    held, waits = _holds(sim, away), _ask(sim, waiter)
    session = held.request.session
    _cut_off(sim, away)
    until(sim, lambda: _ends_in_the_log(leader, session), "the leader proposes the session's expiry")
    sim.network.heal()
    until(sim, lambda: waits.outcome == GRANTED, "the waiter gets the lock")
    until(sim, lambda: held.ended == LOST, "the holder learns that it lost the lock")
    _nothing_is_left(sim, held, waits)


def a_holder_stands_still(seed: int) -> None:
    """A holder that was paused for too long knows that it has no lock as soon as it resumes, before any message."""
    sim = GroupSimulation(seed, _knobs())
    _, others = _cast(sim)
    holder, waiter = others
    held, waits = _holds(sim, holder), _ask(sim, waiter)
    sim.pause(holder.name, 30.0)
    until(sim, lambda: waits.outcome == GRANTED, "the waiter gets the lock")
    assert not held.believes() and not held.ended, "the paused holder relies on the lock, or was notified"
    until(sim, lambda: held.ended, "the holder learns that it lost the lock")
    assert held.ended == LOST
    until(sim, lambda: holder.replica.own.lease.state(holder.local()) == VALID, "the holder has a new session")
    _nothing_is_left(sim, held, waits)


def a_group_without_a_quorum_keeps_its_locks(seed: int) -> None:
    """No session expires without a quorum, so a hold is valid again, with the same token, when the group recovers."""
    sim = GroupSimulation(seed, _knobs())
    _, others = _cast(sim)
    held = _holds(sim, others[0])
    token, process = held.request.token, others[0]
    sim.network.cut(between(sim.names, sim.names))
    until(sim, lambda: process.replica.own.lease.state(process.local()) == SUSPENDED, "the session is suspended")
    assert not held.believes()
    let_pass(sim, 20.0)
    sim.network.heal()
    until(sim, held.believes, "the hold is valid again")
    assert held.request.token == token and not held.ended
    _nothing_is_left(sim, held)


def a_session_is_shorter_than_an_election(seed: int) -> None:
    """A hold is suspended during the election, and is then valid again. No other member gets the lock in between."""
    knobs = _knobs()
    knobs.options["session_ttl"] = 1.0
    sim = GroupSimulation(seed, knobs)
    leader, (holder, waiter) = _cast(sim)
    held, waits = _holds(sim, holder), _ask(sim, waiter)
    token = held.request.token
    sim.pause(leader.name, 30.0, busy=True)  # a stopped leader would be replaced too soon
    until(sim, lambda: holder.replica.own.lease.state(holder.local()) == SUSPENDED, "its session is suspended")
    assert not held.believes()
    until(sim, held.believes, "the hold is valid again")
    assert held.request.token == token and not waits.outcome
    _cut_off(sim, holder)
    until(sim, lambda: waits.outcome == GRANTED, "the waiter gets the lock")
    sim.network.heal()
    _nothing_is_left(sim, held, waits)


def a_lost_lock_is_reclaimed(seed: int) -> None:
    """During the lock-delay, only the member that lost the lock can get it, and it does so ahead of the waiters."""
    sim = GroupSimulation(seed, _knobs())
    _, (holder, waiter) = _cast(sim)
    held, waits = _holds(sim, holder, delay=30 * 10**9), _ask(sim, waiter)
    token, session = held.request.token, held.request.session
    _cut_off(sim, holder)
    until(sim, lambda: not sim.truth.machine.has_session(session), "the holder's session has ended")
    sim.network.heal()
    until(sim, lambda: held.ended == LOST, "the holder learns that it lost the lock")
    again = _holds(sim, holder, reclaim=True)
    assert again.request.token > token and not waits.outcome, f"{again}, {waits}; it was {token}"
    again.release()
    until(sim, lambda: waits.outcome == GRANTED, "the waiter gets the lock")
    _nothing_is_left(sim, waits)


# ---------------------------------------------------------------------------------------------------------------------
# Sessions that are given up, or closed.


def a_session_that_was_given_up_comes_back(seed: int) -> None:
    """A member gives up its session's holds during a long outage, in which the group cannot expire the session.

    When the session comes back, the lock has no holder, so other members must be able to get it.
    """
    knobs = _knobs()
    knobs.options["session_grace"] = 1.0
    sim = GroupSimulation(seed, knobs)
    _, others = _cast(sim)
    holder, other = others
    held = _holds(sim, holder)
    sim.network.cut(between(sim.names, sim.names))
    until(sim, lambda: held.ended == LOST, "the holder has given up")
    assert holder.replica.own.lease.ended == LAPSED
    sim.network.heal()
    until(sim, lambda: holder.replica.own.lease.state(holder.local()) == VALID, "the session is back")
    assert sim.truth.machine.has_session(held.request.session), "the session should have survived"
    _nothing_is_left(sim, held, _holds(sim, other))


def granted_while_the_lease_was_over(seed: int) -> None:
    """A member that can receive but not send is granted a lock while its lease is invalid.

    The caller is not notified, and the member gives up its lease. When a new leader renews the session, the caller must
    be notified.
    """
    knobs = _knobs()
    knobs.options |= {"session_ttl": 20.0, "session_grace": 0.2}
    sim = GroupSimulation(seed, knobs)
    leader, (holder, waiter) = _cast(sim)
    held, waits = _holds(sim, holder), _ask(sim, waiter)
    let_pass(sim, 1.0)
    sim.network.cut([(waiter.name, name) for name in sim.names if name != waiter.name])
    own = waiter.replica.own
    until(sim, lambda: own.lease.state(waiter.local()) == SUSPENDED, "the waiter's lease is invalid")
    held.release()
    until(sim, lambda: own.lease.ended == LAPSED, "the waiter gives up its lease")
    assert not waits.outcome and sim.truth.machine.has_session(own.lease.session)
    assert sim.transfer(leader, holder.name)
    leader_of(sim, newer_than=leader.replica.core.term)
    sim.network.heal()
    until(sim, lambda: waits.outcome == GRANTED, "the waiter is notified of the grant")
    _nothing_is_left(sim, held, waits)


def a_member_that_gave_up_leaves(seed: int) -> None:
    """A member gives up its lease, reconnects, and is stopped at that moment.

    The answer to its renewal must not revive the session that it is closing.
    """
    knobs = _knobs()
    knobs.options["session_grace"] = 0.0
    sim = GroupSimulation(seed, knobs)
    _, (member, _) = _cast(sim)
    own, session = member.replica.own, member.replica.own.lease.session
    sim.network.cut(between(sim.names, sim.names))
    until(sim, lambda: own.lease.ended == LAPSED, "the member gives up its lease")
    sim.network.heal()
    until(sim, lambda: member.replica.core.leader is not None, "the member follows a leader")
    member.leave(30.0)
    until(sim, lambda: not sim.truth.machine.has_session(session), "the session is closed")
    let_pass(sim, 1.0)


def a_member_that_leaves_holds_nothing(seed: int) -> None:
    """A member closes its session but receives no reply, and the waiter gets the lock immediately.

    The member's holds must therefore end when it requests the close.
    """
    sim = GroupSimulation(seed, _knobs())
    _, (holder, waiter) = _cast(sim)
    held, waits = _holds(sim, holder), _ask(sim, waiter)
    sim.network.cut([(name, holder.name) for name in sim.names if name != holder.name])
    holder.leave(30.0)
    until(sim, lambda: waits.outcome == GRANTED, "the waiter gets the lock")
    sim.network.heal()
    _nothing_is_left(sim, held, waits)


# ---------------------------------------------------------------------------------------------------------------------
# Requests.


def a_snapshot_skips_a_grant(seed: int) -> None:
    """A waiter is partitioned for a while, and then installs a snapshot that skips the entry with its grant."""
    knobs = _knobs()
    knobs.options |= {"snapshot_entries": 10, "max_batch_bytes": 300, "session_ttl": 20.0}
    sim = GroupSimulation(seed, knobs)
    leader, (holder, waiter) = _cast(sim)
    held, waits = _holds(sim, holder), _ask(sim, waiter)
    let_pass(sim, 1.0)
    _cut_off(sim, waiter)
    held.release()
    until(sim, lambda: held.reply is not None, "the lock is released")
    for _ in range(20):
        sim.write(leader, 3)
        let_pass(sim, 0.2)
    sim.network.heal()
    until(sim, lambda: waiter.replica.counters.snapshots_installed, "the waiter installs a snapshot")
    until(sim, lambda: waits.outcome == GRANTED, "the waiter is notified of the grant")
    _nothing_is_left(sim, held, waits)


def a_cancel_overtakes_its_acquire(seed: int) -> None:
    """A cancelled request stays cancelled, even if it arrives after its cancellation."""
    sim, told = GroupSimulation(seed, _knobs()), list[Any]()
    leader, _ = _cast(sim)
    late = leader.replica.numbering._drawn + 2
    leader.propose(commands.cancel, ("l", late), told.append)
    leader.propose(commands.acquire, ("l", False, 1, 0, True, 0, False, b""), told.append)
    until(sim, lambda: len(told) == 2, "both are answered")
    assert told[1] == (replies.CANCELLED,), f"the late acquire was answered with {told[1]}"
    _nothing_is_left(sim)


def given_up_while_the_answer_is_on_its_way(seed: int) -> None:
    """A caller times out when its grant has already committed.

    The next caller gets the lock without waiting for a session to expire.
    """
    sim = GroupSimulation(seed, _knobs(sync_time=0.05))
    _, (first, second) = _cast(sim)
    asked = _ask(sim, first)
    until(sim, lambda: sim.truth.machine.locks.holders("l"), "the grant has committed")
    assert not asked.outcome and asked.give_up(), "the caller was already notified"
    held = _holds(sim, second)
    assert sim.truth.machine.has_session(asked.request.session)
    _nothing_is_left(sim, held)


def a_dead_process_opens_its_session_late(seed: int) -> None:
    """A request to open a session arrives late, from a member's previous process.

    It must not end the current session, least of all by treating its process as dead.
    """
    sim = GroupSimulation(seed, _knobs())
    leader, (lone, _) = _cast(sim)
    held = _holds(sim, lone)
    ttl = int(leader.replica.options.session_ttl * 1e9)
    late = encode_entry(commands.open_session(7, lone.name, 5, ttl, 0, True))
    leader.calls.append(lambda: leader.replica.outbox.add(late))
    leader.wake()
    index = sim.truth.committed
    until(sim, lambda: sim.truth.committed > index, "the late request has committed")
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
