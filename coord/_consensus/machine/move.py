"""Tracks a `coord move`. The move closes the group, and this module decides which commands remain allowed.

A closed group accepts no new locks, waiters or two-phase commits. After the existing ones have finished, no key that
must be moved can change, so movers can copy the data at any time, even concurrently.
"""

from typing import NamedTuple

from coord._consensus.machine import commands, fields, replies
from coord._consensus.machine.commands import CLOSED, HANDED_OVER, OPEN, Command
from coord._consensus.machine.job_usage import JOB_KEYS
from coord._consensus.machine.lock_commands import empty_queues
from coord._consensus.machine.lock_table import EPOCH_SHIFT
from coord._consensus.machine.replies import Reply
from coord._consensus.machine.sessions import ENDING
from coord._consensus.machine.shared_state import SharedState
from coord._consensus.machine.transaction_commands import decision_of
from coord._consensus.machine.transaction_table import UNDECIDED

#: The commands that existing holds, sessions and two-phase commits need in order to finish.
_WINDING_UP = frozenset(
    (
        *(commands.RELEASE, commands.CANCEL, commands.SET_VALUE, commands.DOWNGRADE, commands.RENEW_HOLD),
        *(commands.CLOSE_SESSION, commands.RESOLVE, commands.ACKNOWLEDGE, commands.REPORT_BRANCH, commands.REVOKE),
    )
)


class Move(NamedTuple):
    #: Incremented by each undo, which invalidates all movers that started earlier.
    attempt: int = 0
    stage: str = OPEN
    #: The new address, which is reported to callers. It keeps its value after an undo.
    to: str = ""
    #: Identifies the destination, because one address can lead to different servers. In a group in PostgreSQL, this is
    #: the claim of the move that created the group.
    claim: str = ""

    @property
    def destination(self) -> str | None:
        """The new address if the group is closed, or None."""
        return None if self.stage == OPEN else self.to


NO_MOVE = Move()


class MoveProgress(NamedTuple):
    """The progress of a move, as reported in the reply to `commands.move`.

    These fields follow (OK, log index, 0) in the reply. The first four are the fields of `Move`.
    """

    attempt: int
    stage: str
    to: str
    claim: str
    epoch: int
    #: Cluster time, nanoseconds.
    time: int
    #: 0: no register was ever used.
    roster_epoch: int
    #: The number of locks that are held or in a lock-delay, and the number of unfinished transactions.
    locks: int
    transactions: int


def step(state: SharedState, move: Move, index: int, command: Command) -> Move:
    """Apply a `commands.move` command and return the new state of the move."""
    attempt, before, after, to, claim = command[fields.ARGUMENTS :]
    if (attempt, before) != (move.attempt, move.stage):
        return move
    if after == OPEN:
        return move._replace(attempt=attempt + 1, stage=OPEN)
    if (before, after) == (OPEN, CLOSED):
        empty_queues(state.locks, state.sessions, index, state.time)
        return Move(attempt, CLOSED, to, claim)
    if (before, after, claim) == (CLOSED, HANDED_OVER, move.claim) and _may_hand_over(state):
        return move._replace(stage=HANDED_OVER)
    return move


def reply(state: SharedState, move: Move, index: int, roster_epoch: int) -> Reply:
    # With an offset, the log index can carry over into the epoch's bits.
    epoch = (state.locks.token_base + index) >> EPOCH_SHIFT
    return replies.OK, index, 0, *MoveProgress(*move, epoch, state.time, roster_epoch, *_awaited(state))


def is_refused(state: SharedState, command: Command) -> bool:
    """Return whether this session command must be rejected while the group is closed."""
    kind = command[0]
    if kind == commands.COMMIT:
        # A caller that retries a decided transaction must get the decision.
        return decision_of(state, command[fields.COMMIT_ID]).state == UNDECIDED
    if kind not in (commands.PUT, commands.TRANSACTION):
        return kind not in _WINDING_UP
    keys = (
        [command[fields.NAME]]
        if kind == commands.PUT
        else [operation[fields.KEY] for operation in command[fields.OPERATIONS]]
    )
    # A job that could not record its end would run again at the destination.
    allowed = (ENDING, *JOB_KEYS) if state.locks.records() else (ENDING,)
    return not (keys and all(key.startswith(allowed) for key in keys))


def _may_hand_over(state: SharedState) -> bool:
    """Return whether all locks have been released and all transactions have finished.

    Transaction records without an owner are ignored, because recovery can report a branch during the copy and such a
    record reserves no keys.
    """
    records = state.transactions.records.values()
    return not state.locks.records() and not any(record.unfinished and record.owner for record in records)


def _awaited(state: SharedState) -> tuple[int, int]:
    return len(state.locks.records()), sum(record.unfinished for record in state.transactions.records.values())
