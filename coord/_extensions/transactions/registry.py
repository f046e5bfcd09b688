"""Implements `coordinator.transactions`, which registers resources for recovery and resolves in-doubt transactions."""

from collections.abc import Callable, Sequence
from contextlib import ExitStack
from dataclasses import replace
from datetime import timedelta
from typing import Any, Literal

from coord._client.loop import Loop
from coord._consensus.machine.commands import fits
from coord._consensus.machine.transaction_table import ABORTED, COMMITTED, FORGOTTEN, IN_DOUBT, INTENT
from coord._consensus.security.permissions import TRANSACTIONS
from coord._durations import in_seconds
from coord._extensions.transactions.participants.adapt import Mode, check_mode
from coord._extensions.transactions.participants.base import BEST_EFFORT
from coord._extensions.transactions.records import TransactionRecords, TransactionStatus
from coord._extensions.transactions.recovery import Branch, RecoveryRunner, check_name, connected
from coord._extensions.transactions.resource import Resource
from coord._extensions.transactions.three_phase_participant import (
    BLOCKED,
    ID,
    ThreePhaseParticipant,
    status_at,
    unfinished_at,
)
from coord._features.calls.caller import Caller
from coord._features.usage.callbacks import check_sync
from coord._logs.logs import Log
from coord._member.replica import Replica
from coord._platform.interrupts import reraise_interrupt
from coord.errors import ConfigurationError, Conflict, QueueFull, Unavailable

_log = Log("coord.transactions")

_FINAL_STATES = (COMMITTED, ABORTED, FORGOTTEN)


class Transactions:
    """Manages the recovery of two-phase commits. Methods that take a `timeout` need a quorum, and otherwise raise
    Unavailable or OutcomeUnknown. All methods are safe to retry."""

    def __init__(self, caller: Caller) -> None:
        self._caller = caller
        self._resources: dict[tuple[str, Mode], Resource] = {}
        self._checked_branches: set[str] = set()

    def register(
        self,
        name: str,
        *,
        connect: Callable[[], Any],
        mode: Mode = None,
        work: Callable[[Any, Any], object] | None = None,
    ) -> None:
        """Register the resource `name` for recovery. This process then recovers unfinished transactions on that
        resource, no matter which process started them.

        Starts one thread, which stops with the coordinator. Does not block, and may be called before the coordinator
        starts. A second call replaces `connect`.

        connect: a function that returns a connection, or a context manager that yields a connection, as
            `pool.connection` does. The connection must be of a type that `enlist` accepts, or come from a SQLAlchemy
            `Engine`. The function is called every few seconds in one of the workers that have registered the resource.
            Each connection is then closed, or returned to its pool. While `connect` fails or reaches a standby, this
            worker logs a warning, leaves recovery to the other workers, and keeps trying.
            Pass `pool.connection`, `pool.getconn` or `engine.connect` directly, not wrapped in a `lambda`. A gunicorn
            master with `--preload` also calls `connect`, so do not share a pool across the fork. Prefer a dedicated
            connection, because requests that wait for locked rows can exhaust a pool that recovery needs.
        mode: the mode that is passed to `enlist`.
        work: for three-phase commit, on a `coord.Node`. `work(connection, argument)` performs the work that another
            member requested with `call`, on one of four additional threads. An exception is a vote to abort.
        """
        self._caller.require("transactions")
        name = check_name(name)
        check_mode(mode)
        if not callable(connect) or hasattr(connect, "cursor"):
            raise TypeError(
                "connect must be a function that returns a new connection, or a method of a pool such as "
                f"pool.connection, pool.getconn or engine.connect, got {connect!r}"
            )
        check_sync(connect, "transactions.register(connect=...)")
        if work is not None:
            check_sync(work, "transactions.register(work=...)")
        if mode == "best effort":
            raise ConfigurationError('A resource with mode="best effort" cannot be recovered. Do not register it.')
        new = Resource(name, connect, mode)
        resource = self._resources.setdefault((name, mode), new)
        resource.connect, resource.work, resource.pools = connect, work, new.pools

        def begin(loop: Loop) -> None:
            host = None
            if isinstance(member := loop.engine, Replica):
                host = member.registers.host = member.registers.host or ThreePhaseParticipant(loop, self._resources)
            if not self._caller.serving.is_in_memory:
                RecoveryRunner(
                    self._caller, resource, loop, host.recover if isinstance(host, ThreePhaseParticipant) else None
                )

        if resource is new:
            self._caller.at_each_start(begin, f"the recovery of {name!r}")

    def in_doubt(self, *, timeout: float | timedelta | None = None) -> list[TransactionStatus]:
        """Return the unfinished transactions, oldest first.

        The list includes transactions in the state "intent", decided transactions with an unacknowledged branch, and
        transactions that recovery has reported as "in doubt". Commits in flight appear for a fraction of a second. A
        prepared but undecided branch is not listed, because only its database knows about it.
        """
        self._caller.require("transactions")
        records = self._records(timeout)
        return sorted([*records.unfinished(), *self._unfinished_three_phase()], key=lambda status: -status.age)

    def blocked(self) -> list[TransactionStatus]:
        """Return the three-phase commits for which this member cannot reach a majority of participants. Never
        blocks."""
        self._caller.require("transactions")
        return [status for status in self._unfinished_three_phase() if status.state == BLOCKED]

    def status(self, id: str, *, timeout: float | timedelta | None = None) -> TransactionStatus:
        """Return the current status of a transaction. Raises ValueError if `id` is not a transaction ID.

        A three-phase commit is known only to its participants, and each participant returns its local view.
        """
        self._caller.require("transactions")
        if fits(id, ID):
            self._caller.await_start(timeout)
            loop = self._caller.running_loop()
            return status_at(loop, id) if isinstance(loop.engine, Replica) else TransactionStatus(id, FORGOTTEN)
        return self._records(timeout).status(id)

    def resolve(
        self,
        id: str,
        *,
        outcome: Literal["committed", "aborted"] | None = None,
        finished: Sequence[str] = (),
        timeout: float | timedelta | None = None,
    ) -> TransactionStatus:
        """Resolve a transaction, and return its status.

        If the transaction is undecided, it is aborted. Its branches are then finished, but only at resources that are
        registered in this process. Each resource's `connect` is called on the calling thread, and the resource is
        skipped if the returned connection is already in a transaction.

        While its session is valid, a process can query the outcomes of its last 64 transactions that raised
        TransactionInDoubt.

        An intent remains unresolved if its database is unreachable, or if it came from a backup and the database has no
        row for it. `timeout` does not apply to database calls.

        For a three-phase commit, this method waits until the participants have decided, or until `timeout`.

        Use `outcome` and `finished` only for manual repairs, because wrong values break atomicity. Raises Conflict if
        they do not match the transaction's state.

        outcome: for an unresolved intent, or a transaction that is "in doubt": the outcome that you found in the
            data. Recovery then finishes the branches.
        finished: the names of the resources whose prepared branches you have finished or abandoned.
        """
        self._caller.require("transactions")
        if outcome not in (None, COMMITTED, ABORTED):
            raise ValueError(f'outcome must be "committed", "aborted" or None, got {outcome!r}')
        if isinstance(finished, str):
            raise TypeError(f"finished must be a list of names, got {finished!r}")
        if fits(id, ID):
            if outcome or finished:
                raise Conflict(f"{id} is a three-phase commit, which only its participants can decide and finish.")
            timeout, loop = self._caller.await_start(timeout), self._caller.running_loop()
            loop.when(lambda: self.status(id).state in _FINAL_STATES or None, self._caller.deadline(loop, timeout))
            return self.status(id)
        records = self._records(timeout)
        status = _repair(records, records.status(id), outcome, finished)
        if status.state == FORGOTTEN and not records.is_ours(id):
            return status
        state = self._finish(records, status)
        status = replace(records.status(id), state=state)
        if state != INTENT:
            records.ledger.mark_resolved(id)
        return status

    def _unfinished_three_phase(self) -> list[TransactionStatus]:
        loop = self._caller.running_loop()
        return unfinished_at(loop) if isinstance(loop.engine, Replica) else []

    def _records(self, timeout: float | timedelta | None) -> TransactionRecords:
        records = TransactionRecords(self._caller, in_seconds(timeout))
        records.ledger.settle(records.deadline - records.left / 2)
        return records

    def _finish(self, records: TransactionRecords, status: TransactionStatus) -> str:
        """Finish the transaction's branches at this process's resources. Return the first outcome observed, because the
        group may remove the record in the meantime."""
        if status.state not in (COMMITTED, ABORTED, IN_DOUBT):
            status = replace(status, state=records.resolve(status.id)[0])
        marker = status.marker.partition("@")[0]
        for resource in sorted(self._resources.values(), key=lambda resource: resource.name != marker):
            try:
                with ExitStack() as stack:
                    with records.timeout_paused():
                        branch = stack.enter_context(connected(resource))
                    state = branch.finish(records, status)
            except Exception as error:
                reraise_interrupt(error)
                _log.warning("Resource %r cannot finish transaction %s now: %s", resource.name, status.id, repr(error))
            else:
                status = replace(status, state=state) if status.state in (INTENT, IN_DOUBT) else status
        return status.state


def _repair(
    records: TransactionRecords, status: TransactionStatus, outcome: str | None, finished: Sequence[str]
) -> TransactionStatus:
    """Record an operator's manual repair, and return the new status. Raises Conflict if the repair does not match the
    transaction's state."""
    id = status.id
    witness = _witness(records, status, outcome)
    decides = outcome is not None and status.state in (INTENT, IN_DOUBT) and witness
    state = outcome if decides else status.state
    # An intent's branches are prepared, and the group waits for them only after a commit.
    waits = state == COMMITTED or status.state in (IN_DOUBT, ABORTED)
    pending = {branch.partition("@")[0]: branch for branch in status.pending if waits}
    for name in finished:
        if name not in pending:
            raise Conflict(f"Transaction {id} is {state}, and is not waiting for a commit at {name!r}.")
    if decides:
        status = replace(status, state=records.resolve(id, witness, outcome == COMMITTED)[0])
    if outcome not in (None, status.state):
        raise Conflict(
            f"Cannot set the outcome of transaction {id}, because it is {status.state}. You can set it only for an "
            "intent, or for a transaction that recovery has reported as in doubt."
        )
    for name in finished:
        records.acknowledge(id, pending[name])
    return status


def _witness(records: TransactionRecords, status: TransactionStatus, outcome: str | None) -> str:
    """Return the `witness` argument for `commands.resolve` when an operator decides a transaction's outcome.

    The witness is one of the transaction's branches, or "" if there is no suitable branch.
    """
    if not status.pending:
        return status.marker
    # Recovery presumes no abort for another group's id, so the record must stay until the branches are rolled back.
    keeps_abort = outcome == ABORTED and not records.is_ours(status.id)
    return status.pending[0] if status.state == IN_DOUBT or keeps_abort else status.marker


def is_registered(transactions: Transactions, name: str) -> bool:
    return any((name, mode) in transactions._resources for mode in (None, "prepare"))


def warn_if_unattended(transactions: Transactions, branch: Branch, mode: Mode, timeout: float) -> None:
    """Log a warning, once per resource, if no worker is registered to recover it."""
    known = (branch.name, mode) in transactions._resources or branch.key in transactions._checked_branches
    if not known and branch.guarantee != BEST_EFFORT:
        try:
            holders = transactions._caller.view.lock(TRANSACTIONS + branch.key, timeout).holders
        except Unavailable, QueueFull:
            return  # do not fail because of a warning; the next transaction checks again
        if not holders:
            _log.warning(
                "No worker recovers transactions on %r. If this process dies during a commit, the transaction's rows, "
                "keys and locks will stay locked. Call transactions.register(%r, connect=...) in the workers.",
                branch.name,
                branch.name,
            )
        transactions._checked_branches.add(branch.key)
