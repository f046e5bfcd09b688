"""Applies the commands that set the epoch or change the lock gate. Both control when locks can be granted."""

from collections.abc import Mapping

from coord._consensus.machine import commands
from coord._consensus.machine.cluster_clock import TIME_MAX
from coord._consensus.machine.commands import Command
from coord._consensus.machine.lock_commands import empty_queues
from coord._consensus.machine.lock_table import EPOCH_SHIFT, LockTable
from coord._consensus.machine.sessions import SessionRecord

OPERATIONS = (commands.SET_EPOCH, commands.CLOSE_GATE, commands.BEGIN_EPOCH, commands.LIMIT_TTL, commands.OPEN_GATE)


def apply(table: LockTable, sessions: Mapping[int, SessionRecord], index: int, now: int, command: Command) -> None:
    """Apply a command whose operation is in `OPERATIONS`. `index` is its log index, and `now` is the cluster time."""
    if command[0] == commands.LIMIT_TTL:
        table.gate = table.gate._replace(ttl_max=command[1])
    elif command[0] == commands.OPEN_GATE:
        table.gate = table.gate._replace(opens_at=min(table.gate.opens_at, max(now, 1)))
    elif command[0] == commands.BEGIN_EPOCH:
        _, token, wait, _, _ = command
        base = max(token - index, table.token_base + 1, 1 << EPOCH_SHIFT)
        if wait:
            # An earlier wait may cover longer leases, which the proposer no longer knows.
            _close(table, sessions, index, now, command, base, table.gate.opens_at)
        else:
            _raise_tokens(table, index, now, base)
    elif command[1] > table.epoch:
        base = command[1] << EPOCH_SHIFT
        if command[0] == commands.CLOSE_GATE:
            _close(table, sessions, index, now, command, base)
        else:
            _raise_tokens(table, index, now, base)


def _raise_tokens(table: LockTable, index: int, now: int, base: int) -> None:
    table.token_base = base
    table.pump_all(index, now)


def _close(
    table: LockTable,
    sessions: Mapping[int, SessionRecord],
    index: int,
    now: int,
    command: Command,
    base: int,
    not_before: int = 0,
) -> None:
    _, _, wait, unix_time, recovered = command
    if table.epoch and not recovered:
        return
    gate = table.gate._replace(opens_at=max(not_before, min(now + wait, TIME_MAX)))
    if recovered:
        table.gate = gate._replace(recovered_at=unix_time, recoveries=gate.recoveries + 1)
    else:
        table.gate = gate._replace(started_at=unix_time)
    table.token_base = base
    # The queued requests may predate the limit on TTLs. When callers retry them, they are checked against the limit,
    # and the reply reports the remaining wait.
    empty_queues(table, sessions, index, now)
