"""The decision rules of three-phase commit, implemented as Paxos with the transaction's participants as acceptors.

The transaction coordinator owns the first ballot and needs no promises for it. Only the coordinator may propose COMMIT
without having found it already accepted, and only after all participants have voted yes. A participant that has voted
yes never decides because of a timeout.
"""

from collections.abc import Mapping, Sequence
from typing import NamedTuple

from coord._consensus.machine.roster import is_majority
from coord._consensus.paxos import synod
from coord._consensus.paxos.synod import EMPTY, ZERO, Ballot, Cell, ballot_of

FIRST = ballot_of(0, 0, 1)
#: Phases of a participant. The last two are also the values that are proposed.
ASKED, YES, NO, COMMIT, ABORT = b"asked", b"yes", b"no", b"committed", b"aborted"
#: Marks the reason for an abort that a retry does not fix. Members of every release exchange it, so it must not change.
VOTED_NO = "voted no"


class ParticipantState(NamedTuple):
    """The decision state that one participant keeps on disk."""

    phase: bytes = ASKED
    cell: Cell = EMPTY

    @property
    def is_decided(self) -> bool:
        return self.phase in (COMMIT, ABORT)


def vote(state: ParticipantState, yes: bool) -> ParticipantState | None:
    """Return the participant's new state after voting, or None if it is too late to vote."""
    return ParticipantState(YES if yes else NO, state.cell) if state.phase == ASKED and state.cell[0] <= FIRST else None


def promise(state: ParticipantState, ballot: Ballot) -> ParticipantState | None:
    """Return the participant's new state after promising `ballot`, or None if the ballot is rejected. A participant
    that has not voted yes aborts."""
    cell = synod.promise(state.cell, ballot)
    return None if cell is None else ParticipantState(ABORT if state.phase in (ASKED, NO) else state.phase, cell)


def accept(state: ParticipantState, ballot: Ballot, value: bytes) -> ParticipantState | None:
    cell = synod.accept(state.cell, (ballot, ballot, value, 0, b""))
    return None if cell is None else ParticipantState(state.phase, cell)


def learn(state: ParticipantState, outcome: bytes) -> ParticipantState:
    return state if state.is_decided else ParticipantState(outcome, state.cell)


def may_precommit(votes: Mapping[int, bytes], participants: Sequence[int]) -> bool:
    return all(votes.get(number) == YES for number in participants)


def choose(promises: Mapping[int, tuple[Ballot, bytes]], participants: Sequence[int]) -> bytes | None:
    """Return the value to propose, or None if there are too few promises. Each promise is (accepted ballot, value)."""
    if not is_majority(promises, participants):
        return None
    accepted, value = max(promises.values())
    return ABORT if accepted == ZERO else value
