"""Memberships as the checkers see them: read from logs and disks, never from a member's own view.

Quorums are counted by disk incarnation, and share no code with the implementation under test.
"""

from __future__ import annotations

from bisect import bisect_right
from collections.abc import Callable, Collection, Iterator
from typing import TYPE_CHECKING

from coord._consensus.raft.batch import MEMBERSHIP, Batch
from coord._consensus.raft.membership import MemberRecord, Membership, membership_in

if TYPE_CHECKING:
    from coord._consensus.raft.log import RaftLog
    from coord.testing.process import SimProcess
    from simulated.simulation.simulator import GroupSimulation

#: The index that set a membership, and the membership.
Config = tuple[int, Membership]


def halves(membership: Membership) -> list[frozenset[str]]:
    """Everybody with a vote, placeholders included: one set, or the incoming and the outgoing one."""
    incoming = frozenset(name for name, record in membership.members.items() if record.voter)
    found = [incoming | frozenset(membership.placeholders)]
    return [*found, frozenset(membership.outgoing)] if membership.outgoing else found


def every_half(membership: Membership, counts: Callable[[str, MemberRecord], bool]) -> bool:
    """Do more than half of each set count? Placeholders, and who is no member any more, never do."""
    members = membership.members
    for voters in halves(membership):
        yes = sum(name in members and counts(name, members[name]) for name in voters)
        if 2 * yes <= len(voters):
            return False
    return True


def can_miss_each_other(one: Membership, other: Membership) -> bool:
    """Could some of those who decide under `one`, and others under `other`, both decide, with no disk in both?"""
    return all(_apart(some, others) for some in _disks(one) for others in _disks(other))


def _disks(membership: Membership) -> list[tuple[frozenset[str], int]]:
    """Of each set of voters: those who can answer, and how many of them it takes."""
    found = []
    for voters in halves(membership):
        real = frozenset(name for name in voters if " " not in name)
        found.append((real, len(voters) // 2 + 1))
    return found


def _apart(one: tuple[frozenset[str], int], other: tuple[frozenset[str], int]) -> bool:
    (some, needed), (others, needed_there) = one, other
    if needed > len(some) or needed_there > len(others):
        return False  # it decides nothing at all
    shared = len(some & others)
    from_shared = max(0, needed - len(some - others)) + max(0, needed_there - len(others - some))
    return from_shared <= shared


class Configs:
    """Which membership is in force where; and which disk is which."""

    def __init__(self, sim: GroupSimulation) -> None:
        self._sim = sim
        self._read: dict[bytes, Membership] = {}
        #: Of each process: its log's epoch, how far it was read, and what it sets.
        self._logs: dict[SimProcess, tuple[int, int, list[Config]]] = {}
        #: Committed, by index; before the first one a group is what its initial members were started with.
        self.committed: list[Config] = []
        self._indexes: list[int] = []
        #: (term, index): memberships in force at the leader of each term, and since when.
        self.of_terms: dict[int, list[tuple[float, Config]]] = {}

    def read(self, batch: Batch) -> Membership:
        found = self._read.get(batch.data)
        if found is None:
            found = self._read[batch.data] = membership_in(batch)
        return found

    # -- what is committed

    def commit(self, batch: Batch) -> None:
        self.committed.append((batch.first, self.read(batch)))
        self._indexes.append(batch.first)

    @property
    def newest(self) -> Config | None:
        """The newest that is committed."""
        return self.committed[-1] if self.committed else None

    def at(self, index: int) -> Config | None:
        """The committed one in force at `index`."""
        position = bisect_right(self._indexes, index)
        return self.committed[position - 1] if position else None

    # -- what is in a log

    def in_log(self, process: SimProcess) -> list[Config]:
        """All that its log sets, after the one that held where it begins; that one first."""
        log = process.replica.core.log
        if not log.last_index:
            # Until it has a log, it may still be taken into another group than the one it was to found.
            return [self._base_of(process, log)]
        epoch, upto, found = self._logs.get(process, (-1, 0, []))
        if epoch != log.epoch or upto > log.last_index:
            epoch, upto, found = log.epoch, log.base, [self._base_of(process, log)]
        if upto < log.last_index:
            for batch in log.between(max(upto, log.base) + 1, log.last_index):
                if batch.kind == MEMBERSHIP:
                    found.append((batch.first, self.read(batch)))
            upto = log.last_index
        self._logs[process] = epoch, upto, found
        return found

    def _base_of(self, process: SimProcess, log: RaftLog) -> Config:
        known = self.at(log.base)
        return known if known is not None else (0, self._sim.started_with(process))

    def forget(self, process: SimProcess) -> None:
        self._logs.pop(process, None)

    def of(self, process: SimProcess) -> Config:
        """In force at `process`: the newest in its log."""
        return self.in_log(process)[-1]

    def may_lead(self, process: SimProcess) -> bool:
        """Has it a vote in the membership in force, or in one that may yet be again: what is not known to be committed
        may be taken back, and then it may be the only one with all that is."""
        configs, commit = self.in_log(process), process.replica.core.commit
        sure = max(at for at, _ in configs if at <= commit or at == configs[0][0])
        return any(
            process.member in frozenset().union(*halves(membership)) and self.is_member(process, membership)
            for at, membership in configs
            if at >= sure
        )

    def before(self, process: SimProcess, index: int) -> Config:
        """In force at `process` when `index` was appended."""
        return max((config for config in self.in_log(process) if config[0] < index), default=self.in_log(process)[0])

    def on_disk(self, place: str) -> Iterator[Config]:
        """All that the log on a disk sets, whether a process runs there or not."""
        disk = self._sim.disks[place]
        batches = [*disk.view.batches, *(batch for persist in disk.pending_writes for batch in persist.batches)]
        for batch in batches:
            if batch.kind == MEMBERSHIP:
                yield batch.first, self.read(batch)

    # -- at the leader of a term

    def leads_with(self, process: SimProcess) -> None:
        """Note what is in force at a leader now."""
        term, config = process.replica.core.term, self.of(process)
        history = self.of_terms.setdefault(term, [])
        if not history or history[-1][1] != config:
            history.append((self._sim.timeline.now, config))

    def of_term(self, term: int, since: float) -> list[Membership]:
        """Those in force at the leader of `term` at some time from `since` on."""
        history = self.of_terms.get(term, [])
        found = [membership for at, (_, membership) in history if at >= since]
        earlier = [membership for at, (_, membership) in history if at < since]
        return [*earlier[-1:], *found]

    # -- who counts

    def is_quorum(self, membership: Membership, disks: Collection[int]) -> bool:
        """Are `disks`, by incarnation, enough to decide?"""
        return every_half(membership, lambda name, record: self.counts(name, record, disks))

    def counts(self, name: str, record: MemberRecord, disks: Collection[int]) -> bool:
        if record.incarnation:
            return record.incarnation in disks
        return any(self._sim.member_of(disk) == name for disk in disks)

    def is_member(self, process: SimProcess, membership: Membership) -> bool:
        """Whether it is the very disk that is meant, or could be, as far as is written."""
        record = membership.members.get(process.member)
        incarnation = process.replica.identity.incarnation
        if record is None or f"{process.member} {incarnation:016x}" in (*membership.placeholders, *membership.outgoing):
            return False
        return record.incarnation in (0, incarnation)
