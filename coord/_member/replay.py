"""Replays a stored log without a running member. This is used when starting from a long log, and during recovery."""

from dataclasses import dataclass

from coord._consensus.machine.state_machine import Machine
from coord._consensus.raft.batch import COMMANDS, MEMBERSHIP, Batch
from coord._consensus.raft.membership import Membership, membership_in
from coord._consensus.wire import version as protocol


@dataclass(slots=True, eq=False, repr=False)
class Replayed:
    """The replicated state and the membership as of one log entry."""

    machine: Machine
    index: int = 0
    term: int = 0
    #: None if no entry so far has set it.
    membership: Membership | None = None
    membership_index: int = 0

    def __post_init__(self) -> None:
        self._follow_protocol()

    def apply(self, batch: Batch) -> None:
        """Apply the next batch and discard its events. Raises IdentityError if the log needs a newer protocol
        version."""
        machine = self.machine
        if batch.kind == COMMANDS:
            machine.replay([(batch.term, batch.time, batch.payloads())])
            machine.take_session_events()
            machine.take_lock_events()
        else:
            machine.skip(batch.last, batch.time)
        if batch.kind == MEMBERSHIP:
            self.membership, self.membership_index = membership_in(batch), batch.first
            self._follow_protocol()
        self.index, self.term = batch.last, batch.term

    def _follow_protocol(self) -> None:
        if self.membership is not None:
            protocol.check(self.membership.protocol)
            self.machine.protocol = self.membership.protocol
