"""Global knowledge that no member has: each term's leader and votes, the committed log, and the correct state.

The checkers record their observations here and share them.
"""

from __future__ import annotations

from bisect import bisect_right
from typing import TYPE_CHECKING, Any, NoReturn

from coord._consensus.machine.records import KeyChange
from coord._consensus.machine.state_machine import Machine
from coord._consensus.raft.batch import COMMANDS, MEMBERSHIP, Batch
from coord._consensus.raft.membership import membership_in
from simulated.simulation.configs import Configs

if TYPE_CHECKING:
    from coord._consensus.raft.core import Core
    from coord.testing.process import SimProcess
    from simulated.simulation.simulator import GroupSimulation

#: Seconds by which two floating-point computations of one duration may differ.
_ROUNDING = 1e-6


class Violation(AssertionError):
    """The group violated an invariant."""


class Truth:
    def __init__(self, sim: GroupSimulation) -> None:
        self.sim = sim
        #: The leader of each term (election safety). It is identified by its disk, because names and places are reused.
        self.leaders: dict[int, int] = {}
        #: By (term, voter's incarnation): the name of the candidate that got the vote, including its own.
        self.votes: dict[tuple[int, int], str] = {}
        #: By the same key: the incarnation of the candidate that counted the vote.
        self.counted: dict[tuple[int, int], int] = {}
        self.configs = Configs(sim)
        #: The committed batches, and the first index, commit term and commit time of each.
        self.golden: list[Batch] = []
        self._firsts: list[int] = []
        self._committed_in: list[int] = []
        self._committed_at: list[float] = []
        #: The correct state, its hash at the end of each batch, and all changes of the config map.
        self.machine = Machine()
        self.hashes: dict[int, int] = {0: self.machine.state_hash}
        self.changes: list[KeyChange] = []
        #: (session, sequence): every reply that command was ever given.
        self.replies: dict[tuple[int, int], list[Any]] = {}
        #: Callbacks for each committed entry, called with (index, batch, payload, outcome).
        self.on_entry: list[Any] = []
        #: Callbacks for each committed membership.
        self.on_membership: list[Any] = []
        #: How often each rare event has happened.
        self.happened: dict[str, int] = {}

    @property
    def committed(self) -> int:
        """The highest commit index anywhere, ever."""
        return self.machine.applied_index

    def fail(self, what: str) -> NoReturn:
        raise Violation(f"at {self.sim.timeline.now:.4f}: {what}")

    def require(self, holds: bool, what: str, process: SimProcess) -> None:
        if not holds:
            self.fail(f"{process.name}: {what}\n  {self.sim.describe(process)}")

    def note(self, what: str) -> None:
        self.happened[what] = self.happened.get(what, 0) + 1

    # -----------------------------------------------------------------------------------------------------------------
    # What is committed.

    def extend(self, core: Core) -> None:
        """Extend the committed log up to the commit index of `core`."""
        for batch in core.log.between(self.committed + 1, core.commit):
            self.golden.append(batch)
            self._firsts.append(batch.first)
            self._committed_in.append(core.term)
            self._committed_at.append(self.sim.timeline.now)
            self._apply(batch)
            self.hashes[batch.last] = self.machine.state_hash

    def _apply(self, batch: Batch) -> None:
        machine = self.machine
        if batch.kind == MEMBERSHIP:
            self.configs.commit(batch)
            machine.protocol = membership_in(batch).protocol
            self.note("membership committed")
            for look in self.on_membership:
                look(batch)
        if batch.kind != COMMANDS:
            machine.skip(batch.last, batch.time)
            return
        self.note("batch committed")
        index = batch.first
        for payload in batch.payloads():
            outcome = machine.apply(index, batch.term, batch.time, payload)
            if outcome is not None:
                self.replies.setdefault(outcome[:2], []).append(outcome[2])
            for look in self.on_entry:
                look(index, batch, payload, outcome)
            index += 1
        machine.take_session_events()
        self.changes += machine.take_changes()

    def golden_at(self, index: int) -> Batch:
        return self.golden[bisect_right(self._firsts, index) - 1]

    def staleness(self, applied: int) -> float:
        """Return the seconds since the first entry after log index `applied` was committed; 0 if there is none."""
        if applied >= self.committed:
            return 0.0
        return self.sim.timeline.now - self._committed_at[bisect_right(self._firsts, applied + 1) - 1]

    def check_age(self, process: SimProcess) -> None:
        """A1: `age()` is an upper bound on the staleness of the member's copy, measured by the member's own clock."""
        replica = process.replica
        stale = self.staleness(replica.machine.applied_index) * self.sim.clocks[process.name].rate
        age = replica.status.age(process.local())
        if age + _ROUNDING < stale:
            self.require(False, f"A1: reports an age of {age:.4f} s, but its copy is {stale:.4f} s stale", process)

    def golden_before(self, term: int) -> int:
        """The last index committed in a term older than `term`."""
        position = len(self.golden)
        while position and self._committed_in[position - 1] >= term:
            position -= 1
        return self.golden[position - 1].last if position else 0
