"""`coordinator.transaction()`, as a user holds it. What must not live here: the steps of its commit."""

from __future__ import annotations

import os
import sys
import weakref
from types import TracebackType
from typing import Any, TypeVar

from coord.api.caller import Caller
from coord.api.config_map import ConfigMap, Transaction, changes_of
from coord.errors import ConfigurationError, Conflict, CoordError, ForkedError, HeuristicMixed, QueueFull, Unavailable
from coord.machine.commands import BRANCHES_MAX
from coord.system.logs import Log
from coord.transactions.commit import Commit
from coord.transactions.participants.adapt import Mode, adapt
from coord.transactions.participants.base import MARKABLE
from coord.transactions.records import Records
from coord.transactions.recovery import Branch, check_name
from coord.transactions.registry import Transactions, warn_if_unattended

T = TypeVar("T")

_log = Log("coord.transactions")


class DistributedTransaction(Transaction):
    """Changes of databases and of the config map, which all happen or none, whoever dies. For one thread.

    In a `with` statement it commits at the end, and rolls back if the block raised. Without a participant it is a
    `Transaction`, with the errors of that.
    """

    def __init__(self, caller: Caller, config: ConfigMap, transactions: Transactions, timeout: float | None) -> None:
        super().__init__(config, timeout)
        self._caller, self._transactions = caller, transactions
        self._commit: Commit | None = None
        #: The process in which it has its participants.
        self._pid = 0
        #: Without participants: whether the commit was attempted, and the transient error that refused it.
        self._map_attempted = False
        self._map_refusal: CoordError | None = None

    @property
    def id(self) -> str:
        """For `Transactions.status`, from the commit on; "" if the commit needed no two phases."""
        return self._commit.id if self._commit is not None and self._commit.is_known else ""

    def enlist(self, resource: T, *, name: str, mode: Mode = None) -> T:
        """Begin a transaction on `resource` that ends with this one; returns `resource`. Blocks as the database does,
        and once in each session for the group: Unavailable. ConfigurationError if the resource cannot take part.

        resource: a connection of sqlite3, psycopg, psycopg2 or Django, a Session of SQLAlchemy, or a `Participant`;
            not in a transaction.
        name: the same in all workers, and in `Transactions.register`.
        mode: "prepare"; "marker", for one resource at most; "best effort", for anything with `commit()` and
            `rollback()`. None: "prepare" if the kind of resource has it, else "marker".
        """
        self._caller.require("transactions")
        self._check_open()
        self._check_process()
        name = check_name(name)
        records = Records(self._caller, self._timeout)
        commit = self._commit or Commit(self._caller, self._timeout)
        left = records.left
        if self._commit is None:
            self._commit, self._pid = commit, os.getpid()
            self._if_dropped = weakref.finalize(self, commit.ledger.close, commit.id, known=False)
            self._if_dropped.atexit = False
        if len(commit.branches) >= BRANCHES_MAX or any(branch.name == name for branch in commit.branches):
            raise ConfigurationError(f"{name!r}: a transaction takes each name once, and {BRANCHES_MAX} at most")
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
        """Commit everything; returns the revision of the decision, or 0 if there is none yet or none was needed. Waits
        for the group up to the timeout, and for the databases as long as they take. A branch that fails after the
        decision raises nothing: recovery finishes it.

        TransactionAborted: nothing happened. TransactionInDoubt: all happens or nothing. HeuristicMixed: a part may
        have happened. OutcomeUnknown: the commit of the only participant got no answer.
        """
        if self._commit is None or not self._commit.branches:
            return self._commit_map()
        self._check_process()
        changes = changes_of(self)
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
        """Undo everything, unless the transaction has ended. HeuristicMixed if a participant has committed by
        itself."""
        done, self._done = self._done, True
        if not done and self._commit is not None:
            self._check_process()
            self._if_dropped.detach()
            self._commit.end()

    @property
    def _is_inherited(self) -> bool:
        return self._pid not in (0, os.getpid())

    def _check_process(self) -> None:
        """Not left to the coordinator, which may serve a forked child too."""
        if self._is_inherited:
            raise ForkedError(
                f"this transaction and its connections belong to process {self._pid}, and this is its forked child; "
                "nothing was done; begin another, with new connections"
            )

    def __enter__(self) -> DistributedTransaction:
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        if kind is None and not self._done:
            self.commit()
        if self._is_inherited:
            return  # as by sys.exit(), which must stay what it is
        try:
            self._roll_back_after(error)
        except HeuristicMixed as mixed:
            if isinstance(error, Exception):
                raise
            _log.error("%s", mixed)  # an interrupt must stay one

    def _roll_back_after(self, error: BaseException | None) -> None:
        """Roll back while `error` is the exception being handled, even on the thread of `coord.aio`. The SQLite
        participant needs the error to recognize a rollback by SQLite itself."""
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
    """Return False if it is certain that no part of `tx`, which has ended, has committed or will commit."""
    if tx._map_attempted:
        return tx._map_refusal is None
    return tx._is_inherited or (tx._commit is not None and not tx._commit.is_aborted)


def refusal_of(tx: DistributedTransaction) -> CoordError | None:
    """Return the error with which the commit of the map alone failed, if another attempt may succeed."""
    return tx._map_refusal
