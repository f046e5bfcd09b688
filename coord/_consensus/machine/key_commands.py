"""Applies the commands that renew a key or delete a prefix, and evaluates transaction comparisons on keys."""

from __future__ import annotations

from typing import TYPE_CHECKING

from coord._consensus.machine import commands, fields, replies
from coord._consensus.machine.cluster_clock import TIME_MAX
from coord._consensus.machine.commands import Command
from coord._consensus.machine.records import Row
from coord._consensus.machine.replies import Reply
from coord._consensus.machine.sessions import SessionRecord

if TYPE_CHECKING:
    from coord._consensus.machine.state_machine import Machine


def satisfies(row: Row | None, compare: Command) -> bool:
    """Return whether a key's row satisfies a comparison of its revision, existence or value."""
    if compare[0] == commands.COMPARE_REVISION:
        return bool(compare[fields.EXPECTED] == (commands.ABSENT if row is None else row[fields.ROW_REVISION]))
    return row is not None and (
        compare[0] == commands.COMPARE_EXISTS or row[fields.ROW_VALUE] == compare[fields.EXPECTED]
    )


def renew(state: Machine, session: SessionRecord, index: int, command: Command) -> Reply:
    _, _, _, _, key, ttl, expected = command
    if held := state.transactions.find_conflict((), [key]):
        return replies.DENIED, *held
    compares = [] if expected == commands.ANY else [commands.compare_revision(key, expected)]
    conflict = state.plan(index, session, compares, ())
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


def delete_prefix(state: Machine, session: SessionRecord, index: int, command: Command) -> Reply:
    prefix = command[fields.NAME]
    keys, more = state.store.after("", prefix, commands.PREFIX_KEYS_MAX)
    if len(keys) + more > commands.PREFIX_KEYS_MAX:
        return replies.QUOTA, "prefix_keys", commands.PREFIX_KEYS_MAX
    table = state.transactions
    # An intent may be about to create a key with this prefix, and its database may already have committed.
    if table.intent_bytes and (held := table.find_conflict([commands.compare_empty(prefix)], keys)):
        return replies.DENIED, *held
    state.apply_operations(index, session, [commands.delete_operation(key) for key in keys])
    return replies.OK, index, len(keys)
