"""Describes the open sessions of a copy of the state, and the work that each of them serves."""

from collections.abc import Collection, Iterable
from itertools import islice

from coord._client.view import SessionRow
from coord._consensus.machine.cluster_clock import NANOSECONDS
from coord._consensus.machine.state_machine import Machine
from coord._consensus.names import ELECTION, NameKind, parse_lock
from coord._consensus.wire.owner_names import shown
from coord._records import shard_layout
from coord._records.timetable import SERVING


def session_rows(machine: Machine, limit: int | None = None) -> list[SessionRow]:
    """Return the open sessions, or the first `limit` of them."""
    return [session_row(machine, id) for id in islice(machine.sessions, limit)]


def session_row(machine: Machine, id: int) -> SessionRow:
    session = machine.sessions[id]
    held = sorted(name for request, name in session.requests.items() if machine.locks.hold(id, request))
    waiting = count_locks(session.requests.values()) - count_locks(held)
    serves = served_work(session.requests.values(), session.keys)
    return SessionRow(id, shown(session.owner), session.ttl / NANOSECONDS, held, waiting, len(session.keys), serves)


def count_locks(names: Iterable[str]) -> int:
    """Count the lock names that do not belong to an election. A standby waits for its election indefinitely."""
    return sum(not name.startswith(ELECTION) for name in names)


def served_work(locks: Iterable[str], keys: Collection[str]) -> list[str]:
    """Return `SessionRow.serves` for a session that has requested `locks` and owns `keys`."""
    elections = {parsed.name for parsed in map(parse_lock, locks) if parsed.kind is NameKind.ELECTION}
    return [
        *(["schedules"] if any(key.startswith(SERVING) for key in keys) else []),
        *(f"election {name}" for name in sorted(elections)),
        *(f"shards {name}" for name in shard_layout.names(keys)),
    ]
