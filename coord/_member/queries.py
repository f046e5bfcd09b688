"""Queries on a member's copy of the state.

Callers in the member's process, clients, the dashboard and the `coord` command all get their answers from these
functions, and only encode them differently. Call them on the loop's thread, unless a docstring allows others.
"""

from typing import Protocol

from coord._client.view import LeaderRow, LockFacts
from coord._consensus.machine import commands, transaction_rows
from coord._consensus.machine.state_machine import Machine
from coord._consensus.machine.transaction_commands import decision_of
from coord._consensus.machine.transaction_table import INTENT


class QueriedState(Protocol):
    """Gives access to a member's replicated state. The member does not have to be running."""

    @property
    def machine(self) -> Machine: ...

    def group_time(self) -> int: ...


# ---------------------------------------------------------------------------------------------------------------------
# Locks and elections.


def lock(replica: QueriedState, name: str) -> LockFacts:
    """Return the holders, waiters and lock-delays of the lock `name`."""
    locks = replica.machine.locks
    return LockFacts(
        replica.group_time(),
        locks.granting,
        locks.permits(name),
        locks.holders(name),
        locks.queue(name),
        locks.delayed(name),
        cached=locks.cached(name),
        pins=locks.pins(name),
    )


def election_leader(replica: QueriedState, name: str) -> LeaderRow | None:
    """Return the leader of the election whose lock is `name`, or None if it has no leader."""
    holders = replica.machine.locks.holders(name)
    if not holders:
        return None
    hold = holders[0]
    return hold.owner, hold.token, hold.value, max(0, replica.group_time() - hold.granted_at)


def is_held(replica: QueriedState, name: object, session: int, request: int, token: object, shared: object) -> bool:
    """Return whether the given request holds the lock `name`.

    The grant must also match `token` and `shared`. Any thread may call this.
    """
    locks = replica.machine.locks
    hold = None if locks.is_revoked(session, request) else locks.hold(session, request)
    return hold is not None and (hold.name, hold.token, hold.shared) == (name, token, shared)


# ---------------------------------------------------------------------------------------------------------------------
# Two-phase commit.


def transaction_stem(replica: QueriedState, session: int, group_number: int) -> tuple[str | None, int]:
    """Return the session's transaction ID prefix and the cluster protocol version. Any thread may call this.

    The prefix is None if the session is not open, or while a stored group is still at a version without
    transactions. A commit that this version rejects could otherwise succeed later, when it is resent after the raise.
    """
    machine = replica.machine
    if machine.protocol < commands.SINCE[commands.COMMIT]:
        return None, machine.protocol
    return transaction_rows.stem_of(machine, session, group_number), machine.protocol


def transaction(replica: QueriedState, id: str) -> transaction_rows.Row:
    """Return the state of the transaction `id`."""
    return transaction_rows.row_of(replica.machine, id, replica.group_time())


def unfinished_transactions(replica: QueriedState, after: str) -> tuple[transaction_rows.Row, ...]:
    """Return a page of the unfinished transactions whose ids are above `after`."""
    return transaction_rows.unfinished(replica.machine, after, replica.group_time())


def is_decided(replica: QueriedState, id: str) -> bool:
    """Return whether the transaction `id` has been decided, meaning that it is no longer in the intent state."""
    return decision_of(replica.machine, id).state != INTENT
