"""The transaction object that `coordinator.transaction()` returns."""

import os
import sys
import weakref
from datetime import timedelta
from types import TracebackType
from typing import Any

from coord._consensus.machine.commands import BRANCHES_MAX
from coord._extensions.transactions.commit import Commit
from coord._extensions.transactions.participants.adapt import Mode, adapt
from coord._extensions.transactions.participants.base import MARKABLE
from coord._extensions.transactions.records import TransactionRecords
from coord._extensions.transactions.recovery import Branch, check_name
from coord._extensions.transactions.registry import Transactions, warn_if_unattended
from coord._features.calls.caller import Caller
from coord._features.config.config_map import ConfigMap, Transaction, changes_of
from coord._features.running.enclosing import full_timeouts
from coord._logs.logs import Log
from coord.errors import ConfigurationError, Conflict, CoordError, ForkedError, HeuristicMixed, QueueFull, Unavailable

_log = Log("coord.transactions")


class DistributedTransaction(Transaction):
    """A transaction across databases and the config map that is atomic even if a process crashes. Not thread-safe.

    As a context manager, it commits at the end of the block, or rolls back if the block raises. Without participants it
    behaves like a `Transaction` and raises the same errors.
    """

    def __init__(
        self, caller: Caller, config: ConfigMap, transactions: Transactions, timeout: float | timedelta | None
    ) -> None:
        super().__init__(config, timeout)
        self._caller, self._transactions = caller, transactions
        self._commit: Commit | None = None
        #: The process that owns the participants' connections.
        self._pid = 0
        #: Without participants: whether the commit was attempted, and the transient error that refused it.
        self._map_attempted = False
        self._map_refusal: CoordError | None = None

    @property
    def id(self) -> str:
        """The transaction ID to pass to `Transactions.status`.

        The ID is "" until the commit. It stays "" if no two-phase commit was needed.
        """
        return self._commit.id if self._commit is not None and self._commit.is_known else ""

    def enlist[T](self, resource: T, *, name: str, mode: Mode = None) -> T:
        """Start a transaction on `resource` that commits or rolls back together with this transaction. Return
        `resource`.

        Blocks on the database, and on the group once per session. Raises Unavailable if the group does not respond, and
        ConfigurationError if the resource cannot take part.

        resource: a sqlite3, psycopg, psycopg2 or Django connection, a SQLAlchemy Session, or a `Participant`. It must
            not be in a transaction.
        name: the resource's name, which must be the same in all workers and in `Transactions.register`.
        mode: "prepare", "marker" (for at most one resource), or "best effort" (for any object with `commit()` and
            `rollback()`). None selects "prepare" if the resource type supports it, and otherwise "marker".

        A transaction can have up to 32 participants. A child process that is forked in the block gets ForkedError if it
        tries to end the transaction.

        While a commit in "marker" mode has reserved a config key, `put_async` of that key fails immediately instead of
        waiting. A reserved key still expires when its `ttl` elapses or its session ends.

        On PostgreSQL, a `ROLLBACK`, a `COMMIT` or `set_isolation_level()` in the block raises HeuristicMixed. coord
        cannot distinguish `RESET ALL` from a `ROLLBACK`, so reset settings individually. A psycopg connection can use
        pipeline mode inside the block, but not when you enlist it or when the transaction commits.

        `SET LOCAL ROLE` works in the block. In "prepare" mode, coord resets the role before it prepares the
        transaction. The server then logs an error that contains `coord: harmless`. Deferred triggers still run under
        your role.

        On SQLite, `PRAGMA synchronous` must be at least `FULL`, and coord creates a temporary table named
        "coord_transaction". `commit()`, `rollback()`, `close()` or `executescript()` in the block raises
        HeuristicMixed. So does continuing after an error that made SQLite roll back, such as a full disk, because coord
        cannot distinguish that rollback from a commit.

        A SQLAlchemy Session is flushed before the transaction is prepared, and is usable again after any failure. If it
        has read from a second engine, call its `commit()` or `rollback()` before you enlist it. Run statements such as
        `SET LOCAL` after `enlist`, not in an `after_begin` hook. SQLAlchemy's commit events fire after the commit
        decision, so writes made by their handlers are not part of the transaction. Errors in those handlers are logged.

        Django's `on_commit` hooks run in the order of enlistment, and their exceptions propagate as with `atomic()`. If
        the connection is lost after the decision, coord reconnects once to commit the branch before it runs the hooks.

        Under `coord.testing.in_memory`, a Django `TestCase` or an in-memory SQLite database of Django gets a plain
        `atomic()` block. A `TransactionTestCase` on PostgreSQL or a SQLite file runs the real protocol, but without
        background recovery, so call `Transactions.resolve` if you need it.
        """
        self._caller.require("transactions")
        self._check_open()
        self._check_process()
        name = check_name(name)
        records = TransactionRecords(self._caller, self._timeout)
        commit = self._commit or Commit(self._caller, self._timeout)
        left = records.left
        if self._commit is None:
            self._commit, self._pid = commit, os.getpid()
            self._if_dropped = weakref.finalize(self, commit.ledger.close, commit.id, known=False)
            self._if_dropped.atexit = False
        if len(commit.branches) >= BRANCHES_MAX or any(branch.name == name for branch in commit.branches):
            raise ConfigurationError(
                f"Cannot enlist {name!r}. A transaction accepts each name once, and at most {BRANCHES_MAX} resources."
            )
        participant = adapt(resource, mode)
        if participant.guarantee == MARKABLE and (others := commit.of(MARKABLE)):
            raise ConfigurationError(
                f"Cannot enlist {name!r} as a second resource in marker mode. {others[0].name!r} already decides this "
                "transaction by its marker. Keep the data in one database, or use two transactions."
            )
        branch = Branch(name, participant)
        warn_if_unattended(self._transactions, branch, mode, left)
        branch.begin(commit.id)
        commit.branches.append(branch)
        return resource

    def commit(self) -> int:
        """Commit the transaction, and return the revision at which the group recorded the commit decision.

        Returns 0 if the decision has not been recorded yet, or if no decision was needed.

        The timeout applies to the group, but not to the databases. If a branch fails after the decision, no error is
        raised and recovery finishes the branch.

        Raises TransactionAborted if nothing was committed, and TransactionInDoubt if the outcome is atomic but unknown.
        Raises HeuristicMixed if only a part may have committed, and OutcomeUnknown if the only participant did not
        respond to its commit.

        `TransactionAborted.retryable` is true for a conflict, a deadlock, a serialization failure, a timeout, a lost
        connection and a server crash. It is false for a lost lock, a violated constraint, a missing permission, a
        rejected login and a full disk.

        After an interrupt such as Ctrl-C, the call waits up to 2 s for the group's decision, and commits or rolls back
        accordingly. It then waits up to 2 s for the group to record that, and raises the interrupt. The database calls
        have no time limit, because a connection may be usable only on its own thread. If a branch may be prepared, a
        warning with the transaction's ID is therefore logged first. A second interrupt ends these steps immediately.

        If the interrupted database call had already run for 0.5 s, the database counts as hanging, and its branch is
        left to recovery. If Ctrl-C or a stop has interrupted such a call during the final commit or rollback, the other
        prepared branches are left to recovery too, and the commit hooks are skipped, so that the exit is prompt. A
        warning names the branches that are left. Branches that are not prepared are still ended, because recovery
        cannot end them. For the same reason, a custom participant is rolled back if its `tpc_prepare` was interrupted.
        """
        if self._commit is None or not self._commit.branches:
            return self._commit_map()
        self._check_process()
        changes = changes_of(self)
        with full_timeouts():  # an early timeout would leave the branches in doubt, and their rows locked
            self._if_dropped.detach()
            self._commit.run(*changes)
        self.revision = self._commit.revision or None
        return self._commit.revision

    def _commit_map(self) -> int:
        self._map_attempted = True
        try:
            return super().commit()
        except (Conflict, Unavailable, QueueFull) as error:
            self._map_refusal = error
            raise

    def rollback(self) -> None:
        """Roll back the transaction, unless it has ended. Raises HeuristicMixed if a participant has already committed
        on its own."""
        done, self._done = self._done, True
        if not done and self._commit is not None:
            self._check_process()
            self._if_dropped.detach()
            self._commit.end()

    @property
    def _is_inherited(self) -> bool:
        return self._pid not in (0, os.getpid())

    def _check_process(self) -> None:
        """Raise ForkedError if this transaction was inherited through a fork.

        The coordinator cannot make this check, because the coordinator itself may still be usable in the child.
        """
        if self._is_inherited:
            raise ForkedError(
                "Cannot use this transaction in a forked child. The transaction and its connections belong to process "
                f"{self._pid}. Nothing was changed. Start a new transaction with new connections."
            )

    def __enter__(self) -> DistributedTransaction:
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        if kind is None and not self._done:
            self.commit()
        if self._is_inherited:
            return  # for example after sys.exit(), whose exception must propagate unchanged
        try:
            self._roll_back_after(error)
        except HeuristicMixed as mixed:
            if isinstance(error, Exception):
                raise
            _log.error("%s", mixed)  # an interrupt must propagate unchanged

    def _roll_back_after(self, error: BaseException | None) -> None:
        """Roll back with `error` set as the current exception, even if this runs on a helper thread of `coord.aio`.

        The SQLite participant inspects the current exception to detect that SQLite has already rolled back on its own.
        """
        if error is None or error is sys.exc_info()[1]:
            self.rollback()
            return
        trace = error.__traceback__
        try:
            raise error
        except BaseException:
            error.with_traceback(trace)
            self.rollback()

    def __repr__(self) -> str:
        branches: list[Any] = [] if self._commit is None else self._commit.branches
        named = ", ".join(f"{branch.name} ({branch.guarantee})" for branch in branches)
        return f"<coord.DistributedTransaction of {named or 'the config map'}>"


def may_have_committed(tx: DistributedTransaction) -> bool:
    """Return whether any part of the ended transaction `tx` may have committed, or may still commit."""
    if tx._map_attempted:
        return tx._map_refusal is None
    return tx._is_inherited or (tx._commit is not None and not tx._commit.is_aborted)


def refusal_of(tx: DistributedTransaction) -> CoordError | None:
    """Return the error that caused `tx` to be rejected, or None.

    The error is returned only if `tx` has no participants and a retry may succeed.
    """
    return tx._map_refusal
