"""Builds the transaction status rows that a member returns to local callers and clients. Runs on the thread that
applies commands."""

from typing import Any

from coord._consensus.machine.shared_state import SharedState
from coord._consensus.machine.transaction_commands import decision_of, is_open

#: The maximum rows per page, and keys or locks per row. A page of the largest rows fits in one message.
PAGE_ROWS, _NAMES_MAX = 20, 10

#: (id, state, owner, nanoseconds since its record was made, whether it is open, marker, pending branches, keys, locks)
type Row = tuple[Any, ...]


def row_of(machine: SharedState, id: str, now: int) -> Row:
    """Return the status row of transaction `id` at cluster time `now`."""
    record = decision_of(machine, id)
    keys = sorted({one[1] for one in record.operations + record.compares})
    locks = sorted({pin[0] for pin in record.pins})
    age = max(0, now - record.since) if id in machine.transactions.records else 0
    named = tuple(keys[:_NAMES_MAX]), tuple(locks[:_NAMES_MAX])
    return id, record.state, record.owner, age, is_open(machine, id), record.marker, record.pending, *named


def unfinished(machine: SharedState, after: str, now: int) -> tuple[Row, ...]:
    """Return a sorted page of the unfinished transactions with IDs above `after`. A short page is the last page."""
    ids = sorted(id for id, record in machine.transactions.records.items() if id > after and record.unfinished)
    return tuple(row_of(machine, id, now) for id in ids[:PAGE_ROWS])


def stem_of(machine: SharedState, session: int, group_number: int) -> str | None:
    """Return the prefix of the transaction IDs of `session`, or None if the session is not open."""
    found = machine.sessions.get(session)
    prefix = machine.transactions.id_prefix or group_number
    return f"{prefix:016x}-{found.opened}" if found is not None and prefix else None
