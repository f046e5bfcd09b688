"""Applies the commands for two-phase commit. A decision is final, and all later commands for the transaction return
that decision."""

from collections.abc import Sequence

from coord._consensus.machine import commands, fields, key_commands, replies
from coord._consensus.machine.commands import Command
from coord._consensus.machine.replies import Reply
from coord._consensus.machine.sessions import SessionRecord
from coord._consensus.machine.shared_state import SharedState
from coord._consensus.machine.transaction_table import (
    ABORTED,
    COMMITTED,
    FORGOTTEN,
    IN_DOUBT,
    INTENT,
    RECORDS_MAX,
    UNDECIDED,
    Decision,
    bytes_of,
    numbers_in,
)

_FULL: Reply = (replies.QUOTA, "transactions", RECORDS_MAX)
#: From this protocol version on, commits outlive their records, and an abort can wait for its branches.
_OUTCOMES_SINCE = commands.SINCE[commands.REPORT_BRANCH]


def apply(state: SharedState, session: SessionRecord, index: int, command: Command) -> Reply:
    """Apply a two-phase commit command from `session`. The command must not be a duplicate or stale."""
    if command[0] == commands.ACKNOWLEDGE:
        return _acknowledge(state, session, index, command)
    if command[0] == commands.REPORT_BRANCH:
        return _report_branch(state, index, command)
    return _commit(state, session, index, command) if command[0] == commands.COMMIT else _resolve(state, index, command)


def is_open(state: SharedState, id: str) -> bool:
    """Return whether the transaction coordinator may still be working on transaction `id`."""
    opened, number = numbers_in(id)
    return state.session_opened_at(opened) is not None and not state.transactions.has_closed(opened, number)


def decision_of(state: SharedState, id: str) -> Decision:
    """Return the transaction's record. If none is stored, return a synthetic record with the inferred state."""
    table = state.transactions
    if id in table.records:
        return table.records[id]
    if table.outcomes.has_committed(id):
        return Decision(id, COMMITTED)
    if is_open(state, id):
        return Decision(id, UNDECIDED)
    opened, number = numbers_in(id)
    evicted = table.outcomes.may_have_forgotten(opened, number, state.session_opened_at(opened) is not None)
    return Decision(id, IN_DOUBT if evicted else FORGOTTEN)


def session_ended(state: SharedState, session: SessionRecord) -> None:
    """Update the transactions of a session that has ended. Its undecided transactions can no longer commit.

    The session's intents are kept, because a database may have committed them.
    """
    state.transactions.closed.pop(session.opened, None)
    state.transactions.outcomes.session_ended(session.opened)
    _forget(state, state.transactions.of_session(session.opened))


def _commit(state: SharedState, session: SessionRecord, index: int, command: Command) -> Reply:
    _, _, _, _, compares, operations, id, branches, marker = command
    table, found = state.transactions, decision_of(state, id)
    if found.state != UNDECIDED:
        return _reply(found)
    if numbers_in(id)[0] != session.opened:
        return replies.BAD_COMMAND, "the transaction of another session"
    if len(table.records) >= RECORDS_MAX:
        return _FULL
    writes = key_commands.plan(state, index, session, compares, operations)
    if not isinstance(writes, list):
        return writes
    if (refusal := key_commands.refusal(state, session, writes)) is not None:
        return refusal
    holds = [
        state.locks.hold(one[fields.HOLD_SESSION], one[fields.HOLD_REQUEST])
        for one in compares
        if one[0] == commands.COMPARE_HOLD
    ]
    pins = tuple(sorted({(hold.name, hold.slot, hold.shared) for hold in holds if hold is not None}))
    record = Decision(id, COMMITTED, session.owner, state.time, index, marker, branches, pins)
    if marker:
        # An ephemeral key keeps its session after a plain put, and that session may end before the put is applied.
        owned = {key for key, _, after in writes if after is not None and after[fields.ROW_SESSION]}
        operations = tuple(
            commands.put_operation(one[fields.KEY], one[fields.PUT_VALUE], True, one[fields.PUT_TTL])
            if one[fields.KEY] in owned
            else one
            for one in operations
        )
        compares = tuple(one for one in compares if one[0] != commands.COMPARE_HOLD)
        # The intent only needs to reserve the key. Compared values could make its record too long for a snapshot row.
        compares = tuple(
            commands.compare_exists(one[fields.KEY]) if one[0] == commands.COMPARE_VALUE else one for one in compares
        )
        if table.intent_bytes + bytes_of(compares + operations) > state.limits.state_bytes:
            return replies.QUOTA, "state_bytes", state.limits.state_bytes
        record = record._replace(state=INTENT, revision=0, compares=compares, operations=operations)
    else:
        key_commands.apply_operations(state, index, session, operations)
    state.locks.pin(id, pins)
    return _keep(state, index, record)


def _resolve(state: SharedState, index: int, command: Command) -> Reply:
    _, _, _, _, id, witness, committed = command
    record = decision_of(state, id)
    session = state.session_opened_at(numbers_in(id)[0])
    if record.state == UNDECIDED and session is not None:
        if len(state.transactions.records) >= RECORDS_MAX:
            return _FULL
        return _keep(state, index, Decision(id, ABORTED, session.owner, state.time))
    if record.state == IN_DOUBT and witness in record.pending:
        return _keep(state, index, record._replace(state=COMMITTED if committed else ABORTED))
    decided = record._replace(compares=(), operations=())
    if record.state == INTENT and witness in record.pending and not committed and state.protocol >= _OUTCOMES_SINCE:
        return _keep(state, index, decided._replace(state=ABORTED))
    if record.state != INTENT or witness != record.marker:
        return _reply(record)
    if not committed:
        return _keep(state, index, decided._replace(state=ABORTED, pending=()))
    key_commands.apply_operations(state, index, session, record.operations)
    return _keep(state, index, decided._replace(state=COMMITTED, revision=index))


def _acknowledge(state: SharedState, session: SessionRecord, index: int, command: Command) -> Reply:
    _, _, _, _, finished, opened, ceiling, exceptions = command
    table = state.transactions
    for id, branch in finished:
        if (record := table.records.get(id)) is not None:
            _keep(state, index, record._replace(pending=tuple(one for one in record.pending if one != branch)))
    # A command whose session has ended is sent again in the next one, where its numbers mean nothing.
    if opened == session.opened:
        table.close(opened, (ceiling, exceptions))
        _forget(state, table.of_session(opened))
    return replies.OK, index, 0


def _report_branch(state: SharedState, index: int, command: Command) -> Reply:
    _, _, _, _, id, branch, age = command
    table, record = state.transactions, decision_of(state, id)
    if id not in table.records and record.state != COMMITTED:
        # The numbers in another group's id can match a session of this group.
        record = Decision(id, IN_DOUBT, since=state.time)
    if record.state != IN_DOUBT or branch in record.pending:
        return _reply(record)
    if age is not None and table.outcomes.covers(age, state.time):
        if record.pending:  # the caller rolls this branch back, so an operator must not commit the others
            return _keep(state, index, record._replace(state=ABORTED))
        return _reply(Decision(id, FORGOTTEN))
    if len(table.records) >= RECORDS_MAX or len(record.pending) >= commands.BRANCHES_MAX:
        return _FULL
    return _keep(state, index, record._replace(pending=(*record.pending, branch)))


def _keep(state: SharedState, index: int, record: Decision) -> Reply:
    """Store a transaction record. If the transaction has finished, unpin its locks, so that the next holder sees all of
    its writes."""
    if record.pins and not record.unfinished:
        state.locks.unpin(record.id, record.pins, index, state.time)
        record = record._replace(pins=())
    state.transactions.put(record)
    _forget(state, [record.id])
    return _reply(record)


def _forget(state: SharedState, ids: Sequence[str]) -> None:
    """Remove the records of the finished transactions in `ids`.

    A record is kept if the transaction coordinator may still be working on the transaction.
    """
    table = state.transactions
    for id in ids:
        if not table.records[id].unfinished and not is_open(state, id):
            if table.records[id].state == COMMITTED and state.protocol >= _OUTCOMES_SINCE:
                table.outcomes.add(id, state.time, state.session_opened_at)
            table.remove(id)


def _reply(record: Decision) -> Reply:
    return replies.OK, record.revision, 0, record.state
