"""Shows Django's `atomic()` blocks to locks and jobs. See `coord._features.locks.app_transactions`."""

import asyncio
from contextlib import suppress
from contextvars import ContextVar
from typing import Any
from weakref import WeakSet, finalize, ref

from asgiref.sync import sync_to_async
from django.conf import settings
from django.db import transaction

from coord._concurrency.event_loops import running_event_loop
from coord._extensions.transactions.participants.django import is_in_test_case
from coord._features.locks.reentry import Keeper
from coord._logs.logs import blocking_logger
from coord._logs.warn_once import WarnOnce
from coord.contrib.django._connections import thread_connections
from coord.errors import ConfigurationError

_logger = blocking_logger("coord.django")

#: The connections that were opened in this context. On an event loop, Django does not list those of a view that has
#: called async_to_sync().
_opened: ContextVar[tuple[ref[Any], ...]] = ContextVar("coord.django.connections", default=())
#: The connections that were inside `atomic()` when this process was forked. Only the parent ends their transactions.
_inherited: WeakSet[Any] = WeakSet()


def record_connection(connection: Any, **details: object) -> None:
    """Receive Django's `connection_created` signal."""
    others = [other for other in _opened.get() if other() not in (None, connection)]
    _opened.set((*others, ref(connection)))
    _inherited.discard(connection)


def ignore_inherited() -> None:
    """Make a forked child ignore its parent's transactions, which would otherwise keep the child's locks forever."""
    if settings.configured:
        _inherited.update(connection for connection in thread_connections() if connection.in_atomic_block)


class _CommitHook:
    """An `on_commit` callback that ends a keeper. Only Django may refer to it strongly.

    Django has no hook for a rollback, but drops its callbacks then, and when it closes the connection.
    """

    def __init__(self) -> None:
        self.keeper = Keeper()
        finalize(self, self.keeper.end).atexit = False

    def __call__(self) -> None:
        self.keeper.end()


def _keeper_of(connection: Any) -> Keeper:
    """Return the keeper of the connection's transaction.

    Its callback comes first, because another one may raise an exception or wait for the lock. It belongs to no
    savepoint, whose rollback would drop it. Django has no documented way to arrange either.
    """
    callbacks = connection.run_on_commit  # each entry starts with a set of savepoints and a function
    if not callbacks or not isinstance(callbacks[0][1], _CommitHook):
        connection.on_commit(_CommitHook())
        callbacks.insert(0, (set(), *callbacks.pop()[1:]))
    hook: _CommitHook = callbacks[0][1]
    return hook.keeper


class AtomicBlocks:
    """Implements `AppTransactions`. The transaction that Django's TestCase opens around a test does not count."""

    def __init__(self) -> None:
        self._warning = WarnOnce()
        self._task: asyncio.Task[None] | None = None

    def may_be_open(self) -> bool:
        if running_event_loop() is None:
            return bool(_in_transaction())
        return any((connection := reference()) and _is_atomic(connection) for reference in _opened.get())

    async def is_open_in_task(self) -> bool:
        # The ORM's thread has finished the transactions of other tasks when it responds.
        with suppress(RuntimeError):  # async_to_sync() has already returned
            return bool(await sync_to_async(_in_transaction)())
        return False

    def keepers(self) -> list[Keeper] | None:
        if running_event_loop() is not None:
            return None if self.may_be_open() else []
        connections = [each for each in _in_transaction() if not each.closed_in_transaction and _can_commit(each)]
        # Without autocommit, the application commits after atomic() has ended, and Django then calls no hook.
        if not all(each.commit_on_exit and hasattr(each, "run_on_commit") for each in connections):
            return None
        return [_keeper_of(connection) for connection in connections]

    def warn_of_release(self, label: str) -> None:
        if self._warning.has_warned() or not self.may_be_open():
            return
        if (loop := running_event_loop()) is None:
            self._warn(label)
        elif self._task is None or self._task.done():
            # The release must not wait for the ORM's thread, which may be busy with another task.
            self._task = loop.create_task(self._warn_in_task(label))

    async def _warn_in_task(self, label: str) -> None:
        with suppress(RuntimeError):  # async_to_sync() has already returned
            await sync_to_async(self._warn)(label)

    def _warn(self, label: str) -> None:
        if (connections := _in_transaction()) and self._warning.is_first():
            _logger.warning(_message(label, connections[0]))

    def job_error(self, run: str) -> Exception:
        return ConfigurationError(
            f"Cannot start {run} inside atomic(), because a rollback would undo its writes after it was recorded "
            "as done. No attempt was used. Call the job through transaction.on_commit, or outside atomic(). "
            "If several databases have a transaction, pass the outermost one to on_commit as `using`. "
            "Under ATOMIC_REQUESTS, you can also decorate the view with @transaction.non_atomic_requests."
        )


def _is_atomic(connection: Any) -> bool:
    return connection.in_atomic_block and connection not in _inherited


def _in_transaction() -> list[Any]:
    """Return this thread's connections whose innermost atomic block is the application's own."""
    return [each for each in thread_connections() if _is_atomic(each) and not _is_test_case_block(each.alias)]


def _is_test_case_block(alias: str) -> bool:
    """Return whether TestCase opened the innermost atomic block. Django allows a durable block only inside those."""
    with suppress(RuntimeError), transaction.atomic(using=alias, durable=True, savepoint=False):
        return True
    return False


def _can_commit(connection: Any) -> bool:
    """Return False for an atomic block of the application inside a TestCase, which never commits."""
    with suppress(ConfigurationError):  # locks must keep working if Django's undocumented attributes change
        return not is_in_test_case(connection)
    return True


def _message(label: str, connection: Any) -> str:
    remedy = "Take the lock first, and use transaction.atomic() inside it."
    if connection.settings_dict["ATOMIC_REQUESTS"]:
        remedy += (
            " ATOMIC_REQUESTS commits after the view returns, so also decorate the view with "
            f"@transaction.non_atomic_requests(using={connection.alias!r})."
        )
    return (
        f"Lock {label!r} was released inside an open transaction on the database {connection.alias!r}. The next holder "
        "can read before that transaction commits, so updates can be lost. coord keeps a lock until the commit only if "
        f"it is exclusive, synchronous code releases it, and autocommit is on. {remedy} If the lock protects no rows, "
        "pass until_commit=False. This warning is logged only once."
    )
