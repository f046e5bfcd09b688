"""Checks membership changes: each must be a valid next step, must have been requested, and must name the right disk.

It also checks that each member uses the correct membership.
"""

from __future__ import annotations

from collections import deque
from dataclasses import replace
from typing import TYPE_CHECKING

from coord._consensus.raft.batch import Batch
from coord._consensus.raft.log import RaftLog
from coord._consensus.raft.membership import (
    ADD,
    DEMOTE,
    FIRST_PROTOCOL,
    PROMOTE,
    REMOVE,
    REPLACE,
    MemberChange,
    MemberRecord,
    Membership,
)
from coord._consensus.raft.messages import SnapshotMeta, SnapshotOffer
from coord._consensus.raft.roles import LEADER
from coord._consensus.wire.peer_messages import AnyMessage, ChangeRequest
from coord.testing.process import SimProcess
from simulated.simulation.configs import can_miss_each_other, halves
from simulated.simulation.truth import Truth

if TYPE_CHECKING:
    from simulated.simulation.orders import Order
    from simulated.simulation.simulator import GroupSimulation

#: How many lengths of a leader's log are remembered.
_LENGTHS_KEPT = 400


def placeholder(name: str, record: MemberRecord) -> str:
    return f"{name} {record.incarnation:016x}"


def asked_for(before: Membership, change: MemberChange) -> Membership | None:
    """Return the result of applying `change` to `before`, or None if it is invalid.

    This is an independent implementation of the documented rules.
    """
    name, record = change.name, before.members.get(change.name)
    members = dict(before.members)
    voters = tuple(sorted(halves(before)[0]))
    own_placeholders = [each for each in before.placeholders if each.startswith(f"{name} ")]
    placeholders = [each for each in before.placeholders if each not in own_placeholders]
    if (record is None) != (change.kind == ADD):
        return None
    if change.kind == ADD:
        members[name] = MemberRecord(change.address, voter=False, promote=not change.learner)
        return replace(before, members=members)
    assert record is not None
    if change.kind == PROMOTE:
        members[name] = replace(record, promote=True)
        return replace(before, members=members)
    if change.kind == DEMOTE:
        members[name] = replace(record, voter=False, promote=False, away=not change.learner)
        return replace(before, members=members, outgoing=voters if record.voter else ())
    if change.kind == REPLACE:
        wanted = (record.voter or record.promote) and not change.learner
        members[name] = MemberRecord(change.address or record.address, voter=False, promote=wanted)
        kept = [*before.placeholders, placeholder(name, record)] if record.voter else before.placeholders
        return replace(before, members=members, placeholders=tuple(kept))
    assert change.kind == REMOVE
    if record.voter:
        members[name] = replace(record, voter=False, promote=False, leaving=True)
    else:
        del members[name]
    outgoing = voters if record.voter or own_placeholders else ()
    return replace(before, members=members, placeholders=tuple(placeholders), outgoing=outgoing)


def same(one: Membership, other: Membership) -> bool:
    """Return whether two memberships are equal, ignoring the order of fields that represent sets."""
    return (
        dict(one.members) == dict(other.members)
        and set(one.outgoing) == set(other.outgoing)
        and set(one.placeholders) == set(other.placeholders)
        and (one.group_number, one.protocol) == (other.group_number, other.protocol)
    )


class MemberRules:
    def __init__(self, sim: GroupSimulation, truth: Truth) -> None:
        self._sim = sim
        self._truth = truth
        self._configs = truth.configs
        self._require = truth.require
        #: The changes that were sent to a leader, each with the order that caused it.
        self._sent: list[tuple[MemberChange, Order]] = []
        #: By (index, term) of a membership entry: the orders that requested it. Several may have requested the same.
        self._makes: dict[tuple[int, int], list[Order]] = {}
        #: For each leader: its term, and the history of its log's length, by its own clock.
        self._lengths: dict[str, tuple[int, deque[tuple[float, int]]]] = {}
        #: Each process's log and membership at the last check.
        self._looked: dict[SimProcess, tuple[int, int, int, Membership]] = {}
        #: The newest membership that each process knows to be committed, and the processes that have been part of one.
        self._knows: dict[SimProcess, int] = {}
        self._belongs: set[SimProcess] = set()
        truth.on_membership.append(self._committed)

    # -----------------------------------------------------------------------------------------------------------------
    # The membership that each member uses.

    def started(self, process: SimProcess) -> None:
        core = process.replica.core
        if self._sim.atlas.harm(process.name):
            return
        self._in_force(process)
        if core.snapshot is not None:
            self.as_of_snapshot(process, core.snapshot)

    def after_iteration(self, process: SimProcess) -> None:
        """Check that a membership takes effect when it is appended, and is rolled back when truncated (pitfall 24)."""
        core = process.replica.core
        now = core.log.epoch, core.log.last_index, core.commit, core.membership
        before = self._looked.get(process)
        if before is not None and before[:3] == now[:3] and before[3] is now[3]:
            return
        self._looked[process] = now
        self._in_force(process)
        known = self._configs.at(core.commit)
        if known is not None and self._knows.get(process) != known[0]:
            self._knows[process] = known[0]
            self._must_stop(process, known[1])

    def _must_stop(self, process: SimProcess, membership: Membership) -> None:
        """C11: a member that knows of its removal must stop, unless it is still the leader."""
        name, core = process.member, process.replica.core
        record, incarnation = membership.members.get(name), process.replica.identity.incarnation
        if record is not None and record.incarnation == incarnation:
            self._belongs.add(process)
        elif process in self._belongs:
            stops = process.failure is not None or bool(core.halted) or core.role == LEADER
            self._require(stops, f"C11: keeps running although it was removed from {membership}", process)

    def _in_force(self, process: SimProcess) -> None:
        core = process.replica.core
        index, membership = self._configs.of(process)
        if index != core.history.latest_index or membership != core.membership:
            told = f"its log's newest membership is {membership} at index {index}"
            self._require(False, f"C1: uses {core.membership} from index {core.history.latest_index}; {told}", process)

    def as_of_snapshot(self, process: SimProcess, meta: SnapshotMeta) -> None:
        """A snapshot carries the membership as of its own index (pitfall 25)."""
        known = self._configs.at(meta.index)
        self._require(
            known is not None and known[0] == meta.membership_index and same(known[1], meta.membership),
            f"C2: snapshot {meta.index} has {meta.membership} from index {meta.membership_index}; expected {known}",
            process,
        )

    def sending(self, process: SimProcess, message: AnyMessage) -> None:
        if type(message) is SnapshotOffer:
            self.as_of_snapshot(process, message.meta)
        elif type(message) is ChangeRequest:
            order = self._sim.operator.order_of(process, message.number)
            self._require(order is not None, f"C3: requests {message.change}, which no operator ordered", process)
            assert order is not None
            self._sent.append((message.change, order))

    # -----------------------------------------------------------------------------------------------------------------
    # What leaders append.

    def appended(self, process: SimProcess, batch: Batch) -> None:
        core = process.replica.core
        index, before = self._configs.before(process, batch.first)
        after = self._configs.read(batch)
        if _follows_first_entry(core.log, batch) and _only_raises_protocol(before, after):
            self._truth.note(
                "protocol raised" + " beside an unfinished change" * bool(before.outgoing or index > core.commit > 0)
            )
        else:
            self._waits_for_commits(process, batch, index)
        self._require(
            not can_miss_each_other(before, after),
            f"C4: disjoint quorums are possible in {before} and {after}",
            process,
        )
        self._require(
            after.protocol >= before.protocol or not index,  # the first leader chooses the group's first version
            f"C5: the protocol version decreases to {after.protocol}",
            process,
        )
        self._require(
            after.group_number == before.group_number or not before.group_number,
            "C5: the group number changes",
            process,
        )
        self._why(process, batch, index, before, after)
        for name, record in after.members.items():
            old = before.members.get(name)
            if record.voter and old is not None and not old.voter:
                self._may_vote_now(process, name, old)

    def _waits_for_commits(self, process: SimProcess, batch: Batch, index: int) -> None:
        """Check that the membership at `index`, and an entry of the leader's term, have committed (pitfall 22)."""
        core = process.replica.core
        self._require(
            index <= core.commit, f"R6: changes the membership before the last change, {index}, commits", process
        )
        if core.log.term_at(batch.first - 1) == batch.term:
            committed_term = core.log.term_at(core.commit) or 0
            self._require(
                committed_term >= batch.term, "R6: changes the membership before it has committed in its term", process
            )

    def _why(self, process: SimProcess, batch: Batch, index: int, before: Membership, after: Membership) -> None:
        """Check that a change was requested for exactly this membership (pitfall 29), or is an automatic step."""
        if self._is_known_now(process, before, after) or self._is_next_step(before, after):
            return
        orders = [order for change, order in self._sent if change.expected == index and _makes(before, change, after)]
        orders += self._sim.operator.given_at(process, lambda change: _makes(before, change, after))
        self._require(
            bool(orders),
            f"C3: unrequested change of the membership at index {index}, from {before} to {after}",
            process,
        )
        self._makes[batch.first, batch.term] = list(dict.fromkeys(orders))
        self._truth.note(f"change begun: {orders[0].kind}")

    def _is_known_now(self, process: SimProcess, before: Membership, after: Membership) -> bool:
        """Return whether the change only records details of the existing members, such as their incarnations."""
        if before.members.keys() != after.members.keys():
            return False
        known = {
            name: replace(record, incarnation=after.members[name].incarnation, protocol=after.members[name].protocol)
            for name, record in before.members.items()
            if not record.incarnation or record.incarnation == after.members[name].incarnation
        }
        if not same(replace(before, members=known, group_number=after.group_number, protocol=after.protocol), after):
            return False
        for name, record in after.members.items():
            if record.incarnation and not before.members[name].incarnation:
                self._require(
                    self._sim.member_of(record.incarnation) == name
                    and placeholder(name, record) not in after.placeholders,
                    f"C6: {name} is recorded with incarnation {record.incarnation:016x}, "
                    "which belongs to another or a replaced member",
                    process,
                )
        return True

    def _is_next_step(self, before: Membership, after: Membership) -> bool:
        if before.outgoing:
            staying = {name: record for name, record in before.members.items() if not record.leaving}
            return same(after, replace(before, members=staying, outgoing=()))
        promoted = [name for name, record in after.members.items() if record != before.members.get(name)]
        if len(promoted) != 1 or promoted[0] not in before.members or not before.members[promoted[0]].promote:
            return False
        (name,) = promoted
        members = {**before.members, name: replace(before.members[name], voter=True, promote=False)}
        placeholders = tuple(each for each in before.placeholders if not each.startswith(f"{name} "))
        return same(
            after, replace(before, members=members, placeholders=placeholders, outgoing=tuple(halves(before)[0]))
        )

    # -----------------------------------------------------------------------------------------------------------------
    # New voters.

    def length(self, process: SimProcess) -> None:
        """Record the current length of a leader's log."""
        core = process.replica.core
        term, lengths = self._lengths.get(process.name, (0, None))
        if lengths is None or term != core.term:
            lengths = deque(maxlen=_LENGTHS_KEPT)
            self._lengths[process.name] = core.term, lengths
        if not lengths or lengths[-1][1] != core.log.last_index:
            lengths.append((process.local(), core.log.last_index))

    def _may_vote_now(self, process: SimProcess, name: str, record: MemberRecord) -> None:
        """Check that a new voter's disk is known, and has the entries that the leader had recently (pitfall 27)."""
        self._require(record.incarnation != 0, f"C7: {name} is promoted, but its incarnation is unknown", process)
        core, settings = process.replica.core, process.replica.core.settings
        lengths = self._lengths.get(process.name, (0, deque[tuple[float, int]]()))[1]
        long_ago = process.local() - 2 * settings.election_timeout[0] - 3 * settings.heartbeat
        needed = max((length for at, length in lengths if at <= long_ago), default=0)
        # The log's length before this leader's election is unknown.
        term = core.log.term_at(needed)
        if not needed or term is None:
            return
        self._require(
            self._sim.holds(record.incarnation, needed, term),
            f"C7: {name} is promoted, but its disk lacks entry {needed}; the log ends at {core.log.last_index}",
            process,
        )

    # -----------------------------------------------------------------------------------------------------------------
    # Committed changes.

    def _committed(self, batch: Batch) -> None:
        orders = self._makes.get((batch.first, batch.term))
        if orders is None:
            return
        free = [order for order in orders if not order.made_at and not order.refused]
        if not free:
            self._truth.fail(f"C8: {orders[0]} is carried out at {batch.first}, but {orders[0].fate()}")
        order = free[0]
        order.made_at, order.others = batch.first, free[1:]
        self._truth.note(f"change made: {order.kind}")
        self._sim.operator.made(order)


def _follows_first_entry(log: RaftLog, batch: Batch) -> bool:
    return log.term_at(batch.first - 1) == batch.term != log.term_at(batch.first - 2)


def _only_raises_protocol(before: Membership, after: Membership) -> bool:
    return before.protocol < FIRST_PROTOCOL and after == replace(before, protocol=FIRST_PROTOCOL)


def _makes(before: Membership, change: MemberChange, after: Membership) -> bool:
    made = asked_for(before, change)
    return made is not None and same(made, after)
