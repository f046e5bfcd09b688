"""`coordinator.transaction()`, as a user holds it. What must not live here: the steps of its commit."""

from __future__ import annotations

import os
import weakref
from types import TracebackType
from typing import Any, TypeVar

from coord.api.caller import Caller
from coord.api.config_map import ConfigMap, Transaction, changes_of
from coord.errors import ConfigurationError, ForkedError, HeuristicMixed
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
                f"{others[0].name!r} decides this transaction by its marker, so {name!r} must prepare, or be enlisted "
                'with mode="best effort"'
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
            return super().commit()
        self._check_process()
        changes = changes_of(self)
        self._if_dropped.detach()
        self._commit.run(*changes)
        self.revision = self._commit.revision or None
        return self._commit.revision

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
            self.rollback()
        except HeuristicMixed as mixed:
            if isinstance(error, Exception):
                raise
            _log.error("%s", mixed)  # an interrupt must stay one

    def __repr__(self) -> str:
        branches: list[Any] = [] if self._commit is None else self._commit.branches
        named = ", ".join(f"{branch.name} ({branch.guarantee})" for branch in branches)
        return f"<coord.DistributedTransaction of {named or 'the config map'}>"
