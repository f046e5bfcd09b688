"""Applies the commands that write to the config map: puts, deletes, renewals and transactions."""

from collections.abc import Sequence

from coord._consensus.machine import commands, fields, quotas, replies
from coord._consensus.machine.cluster_clock import TIME_MAX
from coord._consensus.machine.commands import Command
from coord._consensus.machine.config_store import key_bytes
from coord._consensus.machine.records import Row, Write, make_row
from coord._consensus.machine.replies import Reply
from coord._consensus.machine.sessions import REPLY_VALUE_BYTES_MAX, SessionRecord
from coord._consensus.machine.shared_state import SharedState

_NO_SESSION = SessionRecord(0, "", 0, 0, 0)


def put(state: SharedState, session: SessionRecord, index: int, command: Command) -> Reply:
    writes = _plan_single(state, session, index, command)
    return _write(state, index, session, writes) if isinstance(writes, list) else writes


def rejection(state: SharedState, session: SessionRecord, index: int, command: Command) -> Reply | None:
    """Return the error reply that a put or a transaction would get, or None. Changes nothing."""
    if command[0] == commands.PUT:
        writes = _plan_single(state, session, index, command)
    else:
        writes = plan(state, index, session, *command[fields.ARGUMENTS :])
    return refusal(state, session, writes) if isinstance(writes, list) else writes


def _plan_single(state: SharedState, session: SessionRecord, index: int, command: Command) -> Reply | list[Write]:
    _, _, _, _, key, value, ephemeral, ttl, expected = command
    if state.transactions.intent_bytes and (held := state.transactions.find_conflict((), [key])):
        return replies.DENIED, *held
    before = state.store.row(key)
    if expected != commands.ANY and _revision(before) != expected:
        return _conflict(session, key, before)
    return [_plan_put(state, index, session, key, before, value, ephemeral, ttl)]


def delete(state: SharedState, session: SessionRecord, index: int, command: Command) -> Reply:
    _, _, _, _, key, expected = command
    if state.transactions.intent_bytes and (held := state.transactions.find_conflict((), [key])):
        return replies.DENIED, *held
    before = state.store.row(key)
    if expected != commands.ANY and _revision(before) != expected:
        return _conflict(session, key, before)
    return _write(state, index, session, [] if before is None else [(key, before, None)])


def transaction(state: SharedState, session: SessionRecord, index: int, command: Command) -> Reply:
    _, _, _, _, compares, operations = command
    writes = plan(state, index, session, compares, operations)
    return _write(state, index, session, writes) if isinstance(writes, list) else writes


def renew(state: SharedState, session: SessionRecord, index: int, command: Command) -> Reply:
    _, _, _, _, key, ttl, expected = command
    if held := state.transactions.find_conflict((), [key]):
        return replies.DENIED, *held
    compares = [] if expected == commands.ANY else [commands.compare_revision(key, expected)]
    conflict = plan(state, index, session, compares, ())
    if not isinstance(conflict, list):
        return conflict
    row = state.store.row(key)
    if row is None:
        return replies.CONFLICT, key, None
    if row[fields.ROW_SESSION] not in (0, session.id):
        return replies.OWNED_BY_OTHER, key, row[fields.ROW_SESSION]
    expires_at = min(state.time + ttl, TIME_MAX)
    state.store.renew(key, row, expires_at)
    return replies.OK, index, 0, row[fields.ROW_REVISION], expires_at


def delete_prefix(state: SharedState, session: SessionRecord, index: int, command: Command) -> Reply:
    prefix = command[fields.NAME]
    keys, more = state.store.after("", prefix, commands.PREFIX_KEYS_MAX)
    if len(keys) + more > commands.PREFIX_KEYS_MAX:
        return replies.QUOTA, "prefix_keys", commands.PREFIX_KEYS_MAX
    table = state.transactions
    # An intent may be about to create a key with this prefix, and its database may already have committed.
    if table.intent_bytes and (held := table.find_conflict([commands.compare_empty(prefix)], keys)):
        return replies.DENIED, *held
    apply_operations(state, index, session, [commands.delete_operation(key) for key in keys])
    return replies.OK, index, len(keys)


def plan(
    state: SharedState, index: int, session: SessionRecord, compares: Sequence[Command], operations: Sequence[Command]
) -> Reply | list[Write]:
    """Return the writes that a transaction would make, or an error reply if the transaction is rejected."""
    table = state.transactions
    if table.intent_bytes and (
        held := table.find_conflict(compares, [operation[fields.KEY] for operation in operations])
    ):
        return replies.DENIED, *held
    for compare in compares:
        if compare[0] == commands.COMPARE_HOLD:
            if not state.locks.is_held(*compare[1:]):
                return replies.HOLD_GONE, compare[fields.KEY]
            continue
        key = compare[fields.KEY]
        if compare[0] == commands.COMPARE_EMPTY:
            first = state.store.first_with(key)
            if first is not None:
                return _conflict(session, first, state.store.row(first))
            continue
        before = state.store.row(key)
        if not _satisfies(before, compare):
            return _conflict(session, key, before)
    writes: list[Write] = []
    size = 0
    for operation in operations:
        key = operation[fields.KEY]
        before = state.store.row(key)
        size += key_bytes(key)
        if operation[0] == commands.PUT:
            _, _, value, ephemeral, ttl = operation
            size += len(value)
            writes.append(_plan_put(state, index, session, key, before, value, ephemeral, ttl))
        elif before is not None:
            writes.append((key, before, None))
    if size > state.limits.transaction_bytes:
        return replies.QUOTA, "transaction_bytes", state.limits.transaction_bytes
    return writes


def apply_operations(
    state: SharedState, index: int, session: SessionRecord | None, operations: Sequence[Command]
) -> None:
    """Apply the `operations` of a committed transaction, without checking limits.

    Pass None for `session` if the session has ended. Ephemeral puts are then applied as deletes.
    """
    writes: list[Write] = []
    for operation in operations:
        kind, key, *put = operation
        before = state.store.row(key)
        if kind == commands.PUT and (session is not None or not operation[fields.PUT_EPHEMERAL]):
            writes.append(_plan_put(state, index, session or _NO_SESSION, key, before, *put))
        elif before is not None:
            writes.append((key, before, None))
    commit(state, index, writes)


def _plan_put(
    state: SharedState,
    index: int,
    session: SessionRecord,
    key: str,
    before: Row | None,
    value: bytes,
    ephemeral: bool,
    ttl: int,
) -> Write:
    """Return the write for a put. An ephemeral key keeps its owning session until it is deleted, even after a plain
    put. Every put replaces or clears the key's TTL."""
    owner = session.id if ephemeral else 0 if before is None else before[fields.ROW_SESSION]
    expires_at = state.clock.after(ttl) if ttl else 0
    return key, before, make_row(key.encode(), value, index, before, owner, expires_at)


def _write(state: SharedState, index: int, session: SessionRecord, writes: list[Write]) -> Reply:
    """Validate `writes` and apply them atomically. Return the reply, which is an error if the writes are
    rejected."""
    if (error := refusal(state, session, writes)) is not None:
        return error
    commit(state, index, writes)
    return replies.OK, index, len(writes)


def refusal(state: SharedState, session: SessionRecord, writes: list[Write]) -> Reply | None:
    """Return an error reply if `writes` would exceed a limit or overwrite another session's ephemeral key, or else
    None."""
    puts = False
    for key, before, after in writes:
        if after is None:
            continue
        puts = True
        if before is not None and before[fields.ROW_SESSION] and before[fields.ROW_SESSION] != session.id:
            return replies.OWNED_BY_OTHER, key, before[fields.ROW_SESSION]
        if len(after[fields.ROW_VALUE]) > state.limits.value_bytes:
            return replies.QUOTA, "value_bytes", state.limits.value_bytes
    return quotas.size_refusal(state, writes) if puts else None


def commit(state: SharedState, index: int, writes: Sequence[Write]) -> None:
    """Apply validated `writes`. An empty list creates no revision and no event."""
    if not writes:
        return
    state.store.commit(index, writes, state.store.sizes_after(writes)[0])
    for key, before, after in writes:
        owned_before = 0 if before is None else before[fields.ROW_SESSION]
        owned_after = 0 if after is None else after[fields.ROW_SESSION]
        if owned_before != owned_after:
            if owned_before:
                state.session_table.live[owned_before].keys.discard(key)
            if owned_after:
                state.session_table.live[owned_after].keys.add(key)
    state.history.append(index, writes)
    state.pending_changes.append((index, writes, False))


def _conflict(session: SessionRecord, key: str, current: Row | None) -> Reply:
    """Return the reply to a failed comparison. The current value is omitted if the session's cached replies are too
    large."""
    if current is None:
        return replies.CONFLICT, key, None
    value, *rest = current[:6]
    if session.reply_value_bytes + len(value) > REPLY_VALUE_BYTES_MAX:
        return replies.CONFLICT, key, (None, *rest)
    return replies.CONFLICT, key, (value, *rest)


def _satisfies(row: Row | None, compare: Command) -> bool:
    """Return whether a key's row satisfies a comparison of its revision, existence or value."""
    if compare[0] == commands.COMPARE_REVISION:
        return bool(compare[fields.EXPECTED] == _revision(row))
    return row is not None and (
        compare[0] == commands.COMPARE_EXISTS or row[fields.ROW_VALUE] == compare[fields.EXPECTED]
    )


def _revision(row: Row | None) -> int:
    """Return a row's revision for use in comparisons, or ABSENT if the key does not exist."""
    return commands.ABSENT if row is None else row[fields.ROW_REVISION]
