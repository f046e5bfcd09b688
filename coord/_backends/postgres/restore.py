"""Stores the state of another group as the initial state of a group, in one database transaction.

Until `coord move` has done so, the group's only row is its claim. The server accepts no row after a claim.
"""

from coord._backends.backup.new_group import INDEX_GAP
from coord._backends.postgres import sql
from coord._backends.postgres.body import Body
from coord._backends.postgres.direct import Database
from coord._backends.postgres.link import Row, RowId
from coord._backends.postgres.snapshots import encoder
from coord._backends.postgres.state import TERM, LogState
from coord._consensus.machine import commands
from coord._consensus.machine.cluster_clock import NANOSECONDS
from coord._consensus.machine.move import Move
from coord._consensus.machine.roster import Roster
from coord._consensus.machine.state_snapshot import MachineState
from coord._consensus.wire.version import NEWEST
from coord._member.epoch import gate_command, start_command
from coord.errors import ConfigurationError, Conflict, OutcomeUnknown, Unavailable
from coord.options import Options


def restore(database: Database, backup: MachineState, now: float) -> LogState:
    """Start the group from `backup`, and return its state. `now` is Unix time. The caller must close `database`.

    Raises Conflict if the group has rows, Unavailable if nothing was stored, and OutcomeUnknown if the commit failed.
    """
    state = _state_of(backup)
    machine = state.machine
    ttls = [session.ttl for session in machine.sessions.values()]
    ttl = max(int(Options().session_ttl * NANOSECONDS), machine.locks.gate.ttl_max, *ttls)
    try:
        gate = gate_command(machine, now, ttl / NANOSECONDS, recovered=True)
    except ValueError as error:
        raise ConfigurationError(str(error)) from error
    machine.transactions.id_prefix = 0
    _store(database, state, _first_row(state, now, ttl, gate))
    return state


def finish_move(database: Database, closed: MachineState, now: float, claim: bytes) -> None:
    """Replace `claim` with the state of a closed group that has no holds. Do nothing if the claim has changed.

    Raises the errors of `restore`.
    """
    state = _state_of(closed)
    machine = state.machine
    machine.move = Move(claim=claim.decode())  # shows that this move is complete
    # No lease of the old group is left, so locks are granted immediately, as in a new group.
    machine.skip(machine.applied_index + INDEX_GAP, machine.time)
    _store(database, state, _first_row(state, now, 0, start_command(now, machine.token)), claim)


def read_claim(database: Database) -> bytes | None:
    (row,) = database.run(sql.read_claim(database.literal))
    return sql.unhex(row[0]) if row else None


def store_claim(database: Database, claim: bytes, previous: bytes | None = None) -> None:
    """Store a claim if the group has no rows, or if its claim is `previous`."""
    database.run(sql.store_claim(database.literal, claim, previous))


def in_use(database: Database, advice: str) -> str:
    where = f"WHERE group_name = {database.literal}"
    return (
        f"The group {database.group!r} already exists in {database.address.shown}, because a worker or a command has "
        f"used it. {advice}. To discard the group's data instead, stop its processes and run: "
        f"DELETE FROM coord.log {where}; DELETE FROM coord.snapshot {where};"
    )


def _state_of(old: MachineState) -> LogState:
    state = LogState(Options())
    state.machine.install(old)
    state.machine.protocol, state.machine.roster = NEWEST, Roster()
    return state


def _first_row(state: LogState, now: float, ttl: int, set_epoch: bytes) -> bytes:
    """Return a row that ends the old group's sessions, and skips the tokens and revisions that it may have used."""
    machine = state.machine
    expiries = [commands.expire_session(session, TERM) for session in machine.sessions]
    # An elastic group limits session TTLs. Only a leader would ever raise that limit.
    unlimited = [commands.limit_ttl(0)] if machine.locks.gate.ttl_max else []
    epoch = set_epoch, machine.applied_index + INDEX_GAP
    return Body(NEWEST, NEWEST, 0, ttl, int(now * NANOSECONDS), commands=[*unlimited, *expiries], epoch=epoch).encode()


def _store(database: Database, state: LogState, body: bytes, claim: bytes | None = None) -> None:
    try:
        database.run("BEGIN ISOLATION LEVEL READ COMMITTED")
        if claim is not None and not database.run(sql.take_claim(database.literal, claim))[-1]:
            database.run("ROLLBACK")
            return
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
        raise OutcomeUnknown(f"{error} The data may have been restored. Check with `coord status`.") from None


def _append(database: Database, after: RowId, body: bytes) -> RowId:
    """Append a row directly after `after`. The server then blocks the group's other appends until the commit."""
    where = f"WHERE group_name = {database.literal}"
    (position,), wall, snapshot = database.run(
        f"{sql.append(database.literal, after, body, True)};"
        f"SELECT wall FROM coord.log l {where} AND l.position = {after.position + 1:d};"
        f"SELECT part FROM coord.snapshot {where} LIMIT 1"
    )
    if int(position or 0) != after.position + 1 or snapshot:
        raise Conflict(in_use(database, "Nothing was restored. Pass another --group"))
    return RowId(after.position + 1, int(wall[0] or 0))
