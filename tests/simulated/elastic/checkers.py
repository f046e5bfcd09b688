"""The safety properties of elastic groups, checked while the simulation runs."""

from __future__ import annotations

import math
from dataclasses import dataclass, field
from typing import TYPE_CHECKING

from coord._client.lock_request import HELD, LockRequest
from coord._consensus.raft.batch import MEMBERSHIP, Batch
from coord._consensus.raft.membership import Membership, read_membership
from coord.testing.process import SimProcess, Watcher

if TYPE_CHECKING:
    from simulated.elastic.client import Client
    from simulated.elastic.simulation import ElasticSimulation

#: A group admits this many members more than it has voters.
LEARNERS = 4


class Violation(AssertionError):
    """A safety property does not hold."""


@dataclass
class Group:
    """The committed history of one group."""

    created_at: float
    #: The term of each batch, by its last index.
    terms: dict[int, int] = field(default_factory=dict)
    #: The newest committed membership, and the voters of the newest one that was not joint.
    membership: Membership | None = None
    voters: frozenset[str] = frozenset()
    #: Promotions that no removal has used up.
    successors: int = 0
    #: Keys whose writes were acknowledged.
    written: list[str] = field(default_factory=list)
    #: The newest term whose leader was checked for lost writes.
    checked_term: int = 0


class Checkers(Watcher):
    """Raises `Violation` from the event that breaks a property."""

    def __init__(self, sim: ElasticSimulation) -> None:
        self._sim = sim
        #: By cluster id, oldest first.
        self.groups: dict[str, Group] = {}
        self._numbers = {0}
        #: Set by scenarios in which DNS omits running members, or a group recovers: a new group may then start while
        #: members of an earlier one run.
        self.allow_second_group = False
        #: Whether a group may elect a leader although a later group exists.
        self.allow_revival = True
        #: The smallest committed set of voters. A scenario may reset it.
        self.fewest_voters = math.inf
        #: Every fencing token, in the order of the grants.
        self.tokens: list[int] = []
        #: Granted requests that were not released. Those of killed pods stay, because `held()` is true in a worker
        #: that outlives its member until the lease ends.
        self._holds: dict[SimProcess | Client, LockRequest] = {}

    def require(self, condition: object, message: str) -> None:
        if not condition:
            raise Violation(f"{message}\n{self._sim.describe()}")

    def group_of(self, process: SimProcess) -> Group | None:
        return self.groups.get(process.replica.identity.cluster_id)

    # The log.

    def applied(self, process: SimProcess, batch: Batch) -> None:
        if not process.replica.identity.group_number:
            return
        group = self.groups.setdefault(process.replica.identity.cluster_id, Group(self._sim.now))
        term = group.terms.get(batch.last)
        if term is None:
            group.terms[batch.last] = batch.term
            if batch.kind == MEMBERSHIP:
                self._check_membership(group, read_membership(next(batch.payloads())))
        elif term != batch.term:
            self.require(False, f"diverged logs: entry {batch.last} was committed in terms {term} and {batch.term}")

    def _check_one_group(self, process: SimProcess) -> None:
        """Check the first process of each group, which may be an initial member that has no leader yet."""
        number = process.replica.identity.group_number
        if number in self._numbers:
            return
        self._numbers.add(number)
        others = [one.name for one in self._sim.alive() if one.replica.identity.group_number not in (0, number)]
        self.require(
            self.allow_second_group or not others,
            f"two groups: {process.name} is in a new group while {', '.join(others)} of an earlier one still run",
        )

    def _check_membership(self, group: Group, membership: Membership) -> None:
        sim, group.membership = self._sim, membership
        sim.trace_event("group", f"voters {list(membership.voters)} of {list(membership.members)}")
        self.require(len(membership.members) <= sim.voters + LEARNERS, f"too many members: {len(membership.members)}")
        if membership.outgoing:
            return
        before, group.voters = group.voters, frozenset(membership.voters)
        self.fewest_voters = min(self.fewest_voters, len(group.voters))
        dropped = sorted(before - group.voters)
        group.successors += (len(group.voters - before) if before else 0) - len(dropped)
        # A voter that stops cleanly may take a silent one with it, if the rest would otherwise have no majority.
        self.require(
            not dropped or group.successors >= 0 or len(group.voters) >= sim.voters or before & sim.left_cleanly,
            f"shrinking quorum: {dropped} lost the vote without a successor or a clean stop",
        )
        group.successors = max(0, group.successors)

    # Writes.

    def acknowledged(self, process: SimProcess, key: str) -> None:
        self.groups[process.replica.identity.cluster_id].written.append(key)

    def check_writes(self, leader: SimProcess) -> None:
        """Require that an up-to-date leader has every write that its group has acknowledged."""
        group, store = self.group_of(leader), leader.replica.machine.store
        lost = [key for key in group.written if store.row(key) is None]
        self.require(not lost, f"lost writes: {leader.name} lacks {lost}")

    def after_iteration(self, process: SimProcess) -> None:
        core = process.replica.core
        self._check_one_group(process)
        if process in self._holds:
            self._check_holders()
        if (
            core.is_established_leader
            and (group := self.group_of(process)) is not None
            and core.term > group.checked_term
        ):
            group.checked_term = core.term
            is_newest = group is next(reversed(self.groups.values()))
            self.require(self.allow_revival or is_newest, f"revived group: {process.name} leads a replaced group")
            self.check_writes(process)

    # The lock.

    def started(self, process: SimProcess) -> None:
        # This also resets the disk's record of what is durable. A recovery replaces the log, so that must differ.
        difference = process.disk.compare(process.storage.recovered)
        self.require(not difference or process.replica.machine.locks.gate.recoveries, f"damaged log: {difference}")
        # The workers of a restarted container are dead, and the new member ends their sessions early.
        if not self._sim.pods[process.name].rejoining:
            self._holds = {holder: hold for holder, hold in self._holds.items() if holder.name != process.name}

    def granted(self, process: SimProcess | Client, request: LockRequest) -> None:
        self._sim.trace_event(process.name, f"is granted the lock with token {request.token}")
        self._holds[process] = request
        self._check_holders()
        if self.tokens:
            self.require(request.token > self.tokens[-1], f"falling token: {request.token} after {self.tokens[-1]}")
        self.tokens.append(request.token)

    def holders(self) -> list[SimProcess | Client]:
        """Return the processes in which `held()` is true now."""
        self._holds = {process: request for process, request in self._holds.items() if request.state == HELD}
        return [process for process, request in self._holds.items() if request.lease.is_valid(process.local())]

    def _check_holders(self) -> None:
        if len(self._holds) > 1 and len(holders := self.holders()) > 1:
            self.require(False, f"two holders: {[process.name for process in holders]}")
