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
    """Return the set of voters, including placeholders. In joint consensus, return the incoming and outgoing sets."""
    incoming = frozenset(name for name, record in membership.members.items() if record.voter)
    found = [incoming | frozenset(membership.placeholders)]
    return [*found, frozenset(membership.outgoing)] if membership.outgoing else found


def every_half(membership: Membership, counts: Callable[[str, MemberRecord], bool]) -> bool:
    """Return whether `counts` is true for a majority of each voter set. Placeholders and former members never count."""
    members = membership.members
    for voters in halves(membership):
        yes = sum(name in members and counts(name, members[name]) for name in voters)
        if 2 * yes <= len(voters):
            return False
    return True


def can_miss_each_other(one: Membership, other: Membership) -> bool:
    """Return whether a quorum of `one` and a quorum of `other` can be disjoint."""
    return all(_apart(some, others) for some in _disks(one) for others in _disks(other))


def _disks(membership: Membership) -> list[tuple[frozenset[str], int]]:
    """Return, for each voter set, the voters that can answer and the size of a majority."""
    found = []
    for voters in halves(membership):
        real = frozenset(name for name in voters if " " not in name)
        found.append((real, len(voters) // 2 + 1))
    return found


def _apart(one: tuple[frozenset[str], int], other: tuple[frozenset[str], int]) -> bool:
    (some, needed), (others, needed_there) = one, other
    if needed > len(some) or needed_there > len(others):
        return False  # one of the sets cannot form a quorum at all
    shared = len(some & others)
    from_shared = max(0, needed - len(some - others)) + max(0, needed_there - len(others - some))
    return from_shared <= shared


class Configs:
    """Tracks which membership is in effect on each member, and which disks count towards its quorum."""

    def __init__(self, sim: GroupSimulation) -> None:
        self._sim = sim
        self._read: dict[bytes, Membership] = {}
        #: For each process: its log's epoch, the last index read, and the memberships found in the log.
        self._logs: dict[SimProcess, tuple[int, int, list[Config]]] = {}
        #: The committed memberships, by index. Before the first, the initial members' start arguments define the group.
        self.committed: list[Config] = []
        self._indexes: list[int] = []
        #: For each term: the memberships that were in effect on its leader, with the time each took effect.
        self.of_terms: dict[int, list[tuple[float, Config]]] = {}

    def read(self, batch: Batch) -> Membership:
        found = self._read.get(batch.data)
        if found is None:
            found = self._read[batch.data] = membership_in(batch)
        return found

    # -- Committed memberships

    def commit(self, batch: Batch) -> None:
        self.committed.append((batch.first, self.read(batch)))
        self._indexes.append(batch.first)

    @property
    def newest(self) -> Config | None:
        """The newest committed membership."""
        return self.committed[-1] if self.committed else None

    def at(self, index: int) -> Config | None:
        """Return the committed membership that is in effect at `index`."""
        position = bisect_right(self._indexes, index)
        return self.committed[position - 1] if position else None

    # -- Memberships in a log

    def in_log(self, process: SimProcess) -> list[Config]:
        """Return the membership at the start of the process's log, followed by all memberships in the log."""
        log = process.replica.core.log
        if not log.last_index:
            # Not cached: until it has a log, an initial member may still join an existing group instead of
            # bootstrapping.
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
        """Return the membership in effect on `process`, which is the newest in its log."""
        return self.in_log(process)[-1]

    def may_lead(self, process: SimProcess) -> bool:
        """Return whether `process` is a voter in its current membership, or in one that may take effect again.

        A membership that is not known to be committed can be rolled back. The process may then be the only one that has
        all committed entries.
        """
        configs, commit = self.in_log(process), process.replica.core.commit
        sure = max(at for at, _ in configs if at <= commit or at == configs[0][0])
        return any(
            process.member in frozenset().union(*halves(membership)) and self.is_member(process, membership)
            for at, membership in configs
            if at >= sure
        )

    def before(self, process: SimProcess, index: int) -> Config:
        """Return the membership that was in effect on `process` when `index` was appended."""
        return max((config for config in self.in_log(process) if config[0] < index), default=self.in_log(process)[0])

    def on_disk(self, place: str) -> Iterator[Config]:
        """Yield all memberships in the log on a disk, even if no process runs there."""
        disk = self._sim.disks[place]
        batches = [*disk.view.batches, *(batch for persist in disk.pending_writes for batch in persist.batches)]
        for batch in batches:
            if batch.kind == MEMBERSHIP:
                yield batch.first, self.read(batch)

    # -- Memberships on the leader of a term

    def leads_with(self, process: SimProcess) -> None:
        """Record the membership that is now in effect on a leader."""
        term, config = process.replica.core.term, self.of(process)
        history = self.of_terms.setdefault(term, [])
        if not history or history[-1][1] != config:
            history.append((self._sim.timeline.now, config))

    def of_term(self, term: int, since: float) -> list[Membership]:
        """Return the memberships that were in effect on the leader of `term` at any time from `since` on."""
        history = self.of_terms.get(term, [])
        found = [membership for at, (_, membership) in history if at >= since]
        earlier = [membership for at, (_, membership) in history if at < since]
        return [*earlier[-1:], *found]

    # -- Quorums

    def is_quorum(self, membership: Membership, disks: Collection[int]) -> bool:
        """Return whether `disks`, given as incarnations, form a quorum."""
        return every_half(membership, lambda name, record: self.counts(name, record, disks))

    def counts(self, name: str, record: MemberRecord, disks: Collection[int]) -> bool:
        if record.incarnation:
            return record.incarnation in disks
        return any(self._sim.member_of(disk) == name for disk in disks)

    def is_member(self, process: SimProcess, membership: Membership) -> bool:
        """Return whether `membership` refers to the disk of `process`, or has recorded no disk for its name yet."""
        record = membership.members.get(process.member)
        incarnation = process.replica.identity.incarnation
        if record is None or f"{process.member} {incarnation:016x}" in (*membership.placeholders, *membership.outgoing):
            return False
        return record.incarnation in (0, incarnation)
