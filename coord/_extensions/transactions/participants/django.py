"""A Django connection as a participant.

To Django, the transaction is an `atomic()` block: nested blocks are savepoints, and `on_commit` waits for its end.
"""

import sys
from collections.abc import Iterable, Sequence
from typing import Any

from coord._extensions.transactions.participants.base import (
    BEST_EFFORT,
    RECOVERABLE,
    BestEffort,
    Xid,
    unsupported_version,
)
from coord._extensions.transactions.participants.driver import FAILED
from coord._extensions.transactions.participants.driver_errors import is_transient_for_participant
from coord._extensions.transactions.participants.wrapper import Adapt, Wrapper
from coord._platform.interrupts import reraise_interrupt
from coord.errors import ConfigurationError, TransactionAborted

#: The undocumented attributes of a connection that this module needs, some of them only after the commit is decided.
_UNDOCUMENTED = (
    "atomic_blocks",
    "close_if_health_check_failed",
    "closed_in_transaction",
    "needs_rollback",
    "run_and_clear_commit_hooks",
    "run_on_commit",
    "savepoint_ids",
)


def participant_for(connection: Any, adapt: Adapt, best_effort: bool) -> Any:
    """Return the participant for a Django connection or its proxy. Raises ConfigurationError if the connection is
    already in a transaction."""
    if isinstance(connection, sys.modules["django.utils.connection"].ConnectionProxy):
        connection = sys.modules["django.db"].connections[connection.alias]
    for name in _UNDOCUMENTED:
        if not hasattr(connection, name):
            raise unsupported_version("Django", f"connection.{name}")
    if not all(_is_from_test_case(block) for block in connection.atomic_blocks):
        raise ConfigurationError(_in_atomic_block(connection))
    in_test_case = bool(connection.atomic_blocks)
    if not in_test_case:
        connection.close_if_health_check_failed()  # or atomic() would replace the driver's connection later
        if not connection.get_autocommit():
            if best_effort:
                return BestEffort(connection, lambda: _has_failed(connection))
            raise ConfigurationError(
                f"Cannot enlist the Django connection {connection.alias!r} while its autocommit is off. No transaction "
                "was started on it. Commit or roll back, then call set_autocommit(True)."
            )
    if best_effort:
        return AtomicBlock(connection)
    if in_test_case or _is_in_memory_test_database(connection):
        return TestBlock(connection, adapt(connection.connection).guarantee)
    return DjangoConnection(connection, adapt)


def is_in_test_case(connection: Any) -> bool:
    """Return whether TestCase opened any of the atomic blocks. Raises ConfigurationError if Django hides that."""
    if not hasattr(connection, "atomic_blocks"):
        raise unsupported_version("Django", "connection.atomic_blocks")
    return any(_is_from_test_case(block) for block in connection.atomic_blocks)


def _is_from_test_case(block: Any) -> bool:
    """Return whether TestCase opened this atomic block. There is no public API; `durable=True` reads the same flag."""
    if not hasattr(block, "_from_testcase"):
        raise unsupported_version("Django", "Atomic._from_testcase")
    return bool(block._from_testcase)


def _in_atomic_block(connection: Any) -> str:
    message = (
        f"Cannot enlist the Django connection {connection.alias!r} inside atomic(), because atomic() would control the "
        "commit. The atomic block is unchanged. Call enlist() outside atomic(). You can use atomic() after enlist()."
    )
    if connection.settings_dict["ATOMIC_REQUESTS"]:
        message += (
            " ATOMIC_REQUESTS puts every view inside atomic(), so decorate this view with "
            f"@django.db.transaction.non_atomic_requests(using={connection.alias!r})."
        )
    return message


def _has_failed(connection: Any) -> bool:
    """Return whether a statement has failed in the open PostgreSQL transaction. A commit would then silently roll
    back."""
    driver = connection.connection
    return connection.vendor == "postgresql" and driver is not None and driver.info.transaction_status == FAILED


def _is_in_memory_test_database(connection: Any) -> bool:
    """Return whether this is one of Django's in-memory test databases, judging by its name.

    All other in-memory databases are rejected.
    """
    name = str(connection.settings_dict["NAME"])
    return name.startswith("file:memorydb_") and name.endswith("?mode=memory&cache=shared")


class AtomicBlock:
    """A plain `atomic()` block that defers its `on_commit` hooks until `run_commit_hooks` is called."""

    guarantee = BEST_EFFORT

    def __init__(self, connection: Any) -> None:
        self._connection = connection
        self._atomic: Any = None
        self._hooks: list[Any] = []

    def identity(self) -> str:
        return "any"

    def tpc_begin(self, xid: Xid) -> None:
        django, alias = sys.modules["django.db"], self._connection.alias
        if self._connection is not django.connections[alias]:
            raise ConfigurationError(
                f"Cannot enlist a copy of the Django connection {alias!r}, or another thread's connection, because "
                f"models would not use it. Enlist django.db.connections[{alias!r}]."
            )
        atomic = django.transaction.atomic(using=alias)
        atomic.__enter__()
        self._atomic = atomic

    def tpc_prepare(self) -> None:
        connection = self._connection
        if connection.closed_in_transaction:
            raise TransactionAborted(f"the Django connection {connection.alias!r} was closed within the block")
        if connection.needs_rollback:
            raise TransactionAborted("Django has marked the transaction for a rollback")
        if _has_failed(connection):
            raise TransactionAborted(
                f"a statement on {connection.alias!r} failed, and the block continued after the error"
            )
        if connection.atomic_blocks[-1] is not self._atomic:
            raise TransactionAborted("commit() was called inside an atomic() block that started after enlist")

    def tpc_commit(self, xid: Xid | None = None) -> None:
        if xid is None:
            AtomicBlock.tpc_prepare(self)
            self.end(commit=True)

    def tpc_rollback(self, xid: Xid | None = None) -> None:
        self.end(commit=False)

    def tpc_recover(self) -> Iterable[Xid]:
        return ()

    def release(self, committed: bool) -> None:
        self.end(commit=False)

    def end(self, commit: bool, close: bool = False) -> None:
        """Exit the atomic block if it is open. If `close` is set, also close the driver's connection, so that the next
        query reconnects."""
        connection, hooks = self._connection, []
        atomic, self._atomic = self._atomic, None
        if atomic is None:
            return
        if not connection.savepoint_ids:  # inside TestCase they stay, for captureOnCommitCallbacks
            hooks, connection.run_on_commit = connection.run_on_commit, []
        try:
            connection.set_rollback(not commit)
            if close:
                connection.close()
        finally:
            atomic.__exit__(None, None, None)
        if atomic in connection.atomic_blocks:
            connection.set_rollback(True)  # Django has left a nested block instead, whose own exit leaves this one
        if commit:
            self._hooks = hooks

    def run_commit_hooks(self) -> None:
        if self._hooks:
            self._connection.run_on_commit, self._hooks = self._hooks, []
            self._connection.run_and_clear_commit_hooks()


class TestBlock(AtomicBlock):
    """Replaces `DjangoConnection` in tests that discard their data at the end. Such tests need no recovery.

    It reports the guarantee of the real participant, so a test accepts the same combinations of resources.
    """

    def __init__(self, connection: Any, guarantee: str) -> None:
        super().__init__(connection)
        self.guarantee = guarantee
        self._prepared = False

    def identity(self) -> str:
        return "django-test"

    def tpc_prepare(self) -> None:
        super().tpc_prepare()
        try:
            self._connection.check_constraints()  # a real commit checks deferred constraints; a savepoint does not
        except sys.modules["django.db"].Error as error:
            raise TransactionAborted(
                f"{self._connection.alias!r} refused: {error}", is_transient_for_participant(error)
            ) from error
        self._prepared = True

    def tpc_commit(self, xid: Xid | None = None) -> None:
        if xid is None and not self._prepared:
            self.tpc_prepare()
        super().tpc_commit(xid)

    def mark(self, id: str) -> None:
        """Write nothing, because only recovery reads the row."""

    def decide(self, id: str) -> bool:
        return False

    def marked(self) -> Sequence[str]:
        return ()

    def unmark(self, ids: Sequence[str]) -> None:
        """Do nothing, because no rows are written."""


class DjangoConnection(Wrapper):
    """The participant for a Django connection.

    It wraps the participant for the underlying driver's connection. That inner participant ends the transaction, so
    `atomic()` has nothing left to commit.
    """

    def __init__(self, connection: Any, adapt: Adapt) -> None:
        self._connection, self._driver, self._adapt = connection, connection.connection, adapt
        self._block = AtomicBlock(connection)
        self._inner = adapt(self._driver)

    def identity(self) -> str:
        try:
            self._identity = self._inner.identity()
        finally:
            self._close_if_lost()
        return self._identity

    def tpc_begin(self, xid: Xid) -> None:
        self._xid = xid
        try:
            self._block.tpc_begin(xid)
        finally:
            self._close_if_lost()
        self._driver.rollback()  # on SQLite, Django has started a transaction, which is still empty
        self._inner.tpc_begin(xid)

    def tpc_commit(self, xid: Xid | None = None) -> None:
        try:
            super().tpc_commit(xid)
        except Exception as error:
            reraise_interrupt(error)
            if not (self._prepared and self.guarantee == RECOVERABLE and self._is_lost):
                raise
            # The commit is decided. Recovery would finish it too, but the hooks expect to read the new rows.
            self._block.end(commit=True, close=True)
            self._connection.ensure_connection()
            replacement = DjangoConnection(self._connection, self._adapt)
            if replacement.identity() != self._identity:
                raise
            replacement.tpc_commit(self._xid)

    def tpc_rollback(self, xid: Xid | None = None) -> None:
        if self._owns_driver:
            self._inner.tpc_rollback(xid)

    def release(self, committed: bool) -> None:
        reusable = False
        try:
            if self._owns_driver:
                self._inner.release(committed)
                reusable = not self._is_lost
        finally:
            self._block.end(committed, close=not reusable)

    def run_commit_hooks(self) -> None:
        self._block.run_commit_hooks()

    def _flush(self) -> None:
        self._block.tpc_prepare()

    def _close_if_lost(self) -> None:
        """Discard a lost connection, which Django would otherwise keep for CONN_MAX_AGE or until the request ends."""
        if self._is_lost:
            self._connection.close()

    @property
    def _is_lost(self) -> bool:
        return bool(getattr(self._driver, "closed", False))

    @property
    def _owns_driver(self) -> bool:
        """Whether Django still owns the driver's connection. After Django's `close()`, a pool may have passed that
        connection to another thread."""
        return self._connection.connection is self._driver and not self._connection.closed_in_transaction
