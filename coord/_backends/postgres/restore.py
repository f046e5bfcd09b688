"""Stores a backup as the initial state of a group, in one database transaction."""

from __future__ import annotations

from coord._backends.backup.new_group import INDEX_GAP
from coord._backends.postgres import sql
from coord._backends.postgres.body import Body
from coord._backends.postgres.direct import Database
from coord._backends.postgres.link import Row, RowId
from coord._backends.postgres.snapshots import encoder
from coord._backends.postgres.state import LogState
from coord._consensus.machine import commands
from coord._consensus.machine.cluster_clock import NANOSECONDS
from coord._consensus.machine.roster import Roster
from coord._consensus.machine.state_snapshot import MachineState
from coord._consensus.wire.version import NEWEST
from coord._member.epoch import gate_command
from coord.errors import ConfigurationError, Conflict, OutcomeUnknown, Unavailable
from coord.options import Options


def restore(database: Database, backup: MachineState, now: float) -> LogState:
    """Start the group from `backup`, and return its state. `now` is Unix time. The caller must close `database`.

    Raises Conflict if the group has rows, Unavailable if nothing was stored, and OutcomeUnknown if the commit failed.
    """
    state = LogState(Options())
    state.machine.install(backup)
    state.machine.protocol, state.machine.roster = NEWEST, Roster()
    body = _epoch_row(state, now)
    try:
        database.run("BEGIN ISOLATION LEVEL READ COMMITTED")
        # A process that looked for the snapshot just before the commit would apply row 1 to an empty state. So the
        # snapshot is taken at row 2, and storing it deletes row 1.
        first = _append(database, RowId(), body)
        second = _append(database, first, body)
        state.last = first
        state.apply(Row(second, body))
        for step in encoder(state)():
            database.run(sql.save(database.literal, step._replace(keep_from=second.position)))
    except Unavailable as error:
        raise Unavailable(f"{error} Nothing was restored. Run the command again.") from None
    try:
        database.run("COMMIT")
    except Unavailable as error:
        raise OutcomeUnknown(f"{error} The backup may have been restored. Check with `coord status`.") from None
    return state


def _epoch_row(state: LogState, now: float) -> bytes:
    """Return the row that ends the old group's sessions, and skips the tokens and revisions that it may have used."""
    machine = state.machine
    ttls = [session.ttl for session in machine.sessions.values()]
    ttl = max(int(Options().session_ttl * NANOSECONDS), machine.locks.gate.ttl_max, *ttls)
    try:
        gate = gate_command(machine, now, ttl / NANOSECONDS, recovered=True)
    except ValueError as error:
        raise ConfigurationError(str(error)) from error
    # An elastic group limits session TTLs. Only a leader would ever raise that limit.
    unlimited = [commands.limit_ttl(0)] if machine.locks.gate.ttl_max else []
    epoch = gate, machine.applied_index + INDEX_GAP
    return Body(NEWEST, NEWEST, 0, ttl, int(now * NANOSECONDS), commands=unlimited, epoch=epoch).encode()


def _append(database: Database, after: RowId, body: bytes) -> RowId:
    """Append a row directly after `after`. The server then blocks the group's other appends until the commit."""
    where = f"WHERE group_name = {database.literal}"
    (position,), wall, snapshot = database.run(
        f"{sql.append(database.literal, after, body, True)};"
        f"SELECT wall FROM coord.log l {where} AND l.position = {after.position + 1:d};"
        f"SELECT part FROM coord.snapshot {where} LIMIT 1"
    )
    if int(position or 0) != after.position + 1 or snapshot:
        raise Conflict(
            f"The group {database.group!r} already exists in {database.address.shown}, because a worker or a command "
            "has used it. Nothing was restored. Pass another --group. To discard the group's data instead, stop its "
            f"processes and run: DELETE FROM coord.log {where}; DELETE FROM coord.snapshot {where};"
        )
    return RowId(after.position + 1, int(wall[0] or 0))
