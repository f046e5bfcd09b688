"""How far the group has come in a move to etcd, and what it still does while it is closed.

A closed group gets no new lock, waiter or two-phase commit. So once it has none left it stays so, and no key that moves
is written any more: movers may copy at any time, and side by side.

What must not live here: the order of the steps (`coord.cli.move`).
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import NamedTuple

from coord.machine import commands, replies
from coord.machine.commands import CLOSED, HANDED_OVER, OPEN, Command
from coord.machine.job_usage import JOB_KEYS
from coord.machine.lock_commands import empty_queues
from coord.machine.replies import Reply
from coord.machine.sessions import ENDING, Session
from coord.machine.transaction_commands import State, decision_of
from coord.machine.transaction_table import UNDECIDED

#: What holds, sessions and two-phase commits need to come to their end.
_WINDING_UP = frozenset(
    (
        *(commands.RELEASE, commands.CANCEL, commands.SET_VALUE, commands.DOWNGRADE, commands.RENEW_HOLD),
        *(commands.CLOSE_SESSION, commands.RESOLVE, commands.ACKNOWLEDGE, commands.REPORT_BRANCH),
    )
)


class Move(NamedTuple):
    #: Rises with each undo, which so ends all movers that began before it.
    attempt: int = 0
    stage: str = OPEN
    #: The address that callers are told; after an undo, the one that they were told.
    to: str = ""
    #: Identifies the place in etcd, as an address may lead to different servers.
    claim: str = ""


NO_MOVE = Move()


class Progress(NamedTuple):
    """What the reply to `commands.move` has after (OK, log index, 0): the fields of `Move`, and more."""

    attempt: int
    stage: str
    to: str
    claim: str
    epoch: int
    #: Cluster time, nanoseconds.
    time: int
    #: 0: no register was ever used.
    roster_epoch: int
    #: How many are held or under delay; how many are unfinished.
    locks: int
    transactions: int


def step(state: State, sessions: Mapping[int, Session], move: Move, index: int, command: Command) -> Move:
    """Apply `commands.move`; returns what `move` has become."""
    attempt, before, after, to, claim = command[4:]
    if (attempt, before) != (move.attempt, move.stage):
        return move
    if after == OPEN:
        return move._replace(attempt=attempt + 1, stage=OPEN)
    if (before, after) == (OPEN, CLOSED):
        empty_queues(state.locks, sessions, index, state.time)
        return Move(attempt, CLOSED, to, claim)
    if (before, after, claim) == (CLOSED, HANDED_OVER, move.claim) and _may_hand_over(state):
        return move._replace(stage=HANDED_OVER)
    return move


def reply(state: State, move: Move, index: int, roster_epoch: int) -> Reply:
    return replies.OK, index, 0, *Progress(*move, state.locks.epoch, state.time, roster_epoch, *_awaited(state))


def is_refused(state: State, command: Command) -> bool:
    """Whether a closed group refuses this command of a session."""
    kind = command[0]
    if kind == commands.COMMIT:
        # Whoever asks again for one that is decided must hear the decision.
        return decision_of(state, command[6]).state == UNDECIDED
    if kind not in (commands.PUT, commands.TRANSACTION):
        return kind not in _WINDING_UP
    keys = [command[4]] if kind == commands.PUT else [operation[1] for operation in command[5]]
    # A job that could not record its end would run again in etcd.
    allowed = (ENDING, *JOB_KEYS) if state.locks.records() else (ENDING,)
    return not (keys and all(key.startswith(allowed) for key in keys))


def _may_hand_over(state: State) -> bool:
    """Records without an owner do not count: recovery can report a branch during the copy, and it holds no key."""
    records = state.transactions.records.values()
    return not state.locks.records() and not any(record.unfinished and record.owner for record in records)


def _awaited(state: State) -> tuple[int, int]:
    return len(state.locks.records()), sum(record.unfinished for record in state.transactions.records.values())
