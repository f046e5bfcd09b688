"""Shows Django's `atomic()` blocks to locks and jobs. See `coord._features.locks.app_transactions`."""

from __future__ import annotations

import asyncio
from contextlib import suppress
from contextvars import ContextVar
from typing import Any
from weakref import WeakKeyDictionary, finalize, ref

from asgiref.sync import sync_to_async
from django.db import transaction

from coord._features.locks.reentry import Keeper
from coord._features.transactions.participants.django import is_in_test_case
from coord._platform.event_loops import running_event_loop
from coord._platform.logs import blocking_logger
from coord._platform.warn_once import WarnOnce
from coord.contrib.django._connections import thread_connections
from coord.errors import ConfigurationError

_logger = blocking_logger("coord.django")

#: The connections that were opened in this context. On an event loop, Django does not list those of a view that has
#: called async_to_sync().
_opened: ContextVar[tuple[ref[Any], ...]] = ContextVar("coord.django.connections", default=())


def record_connection(connection: Any, **details: object) -> None:
    """Receive Django's `connection_created` signal."""
    others = [other for other in _opened.get() if other() not in (None, connection)]
    _opened.set((*others, ref(connection)))


class _CommitHook:
    """An `on_commit` callback that ends a keeper. Only Django may refer to it strongly.

    Django has no hook for a rollback, but drops its callbacks then, and when it closes the connection. The rollback of
    a savepoint drops this callback only if every lock was acquired and released inside that savepoint.
    """

    def __init__(self) -> None:
        self.keeper = Keeper()
        finalize(self, self.keeper.end).atexit = False

    def __call__(self) -> None:
        self.keeper.end()


#: The callback of each connection.
_hooks: WeakKeyDictionary[Any, ref[_CommitHook]] = WeakKeyDictionary()


def _hook_of(connection: Any) -> _CommitHook | None:
    return reference() if (reference := _hooks.get(connection)) else None


def _keeper_of(connection: Any) -> Keeper:
    hook = _hook_of(connection) or _CommitHook()
    _hooks[connection] = ref(hook)
    # An existing callback is added again, because it may be left from an earlier transaction.
    transaction.on_commit(hook, using=connection.alias)
    return hook.keeper


def end_finished(**details: object) -> None:
    """Release the locks of this thread's finished transactions. Receives Django's `request_finished` signal.

    If an earlier commit hook raises, Django skips coord's callback, and the exception's traceback keeps it alive.
    """
    for connection in thread_connections() if _hooks else ():
        if not connection.in_atomic_block and (hook := _hook_of(connection)) is not None:
            hook.keeper.end()


class AtomicBlocks:
    """Implements `AppTransactions`. The transaction that Django's TestCase opens around a test does not count."""

    def __init__(self) -> None:
        self._warning = WarnOnce()
        self._task: asyncio.Task[None] | None = None

    def may_be_open(self) -> bool:
        if running_event_loop() is None:
            return bool(_in_transaction())
        return any((connection := reference()) and connection.in_atomic_block for reference in _opened.get())

    async def is_open_in_task(self) -> bool:
        # The ORM's thread has finished the transactions of other tasks when it responds.
        with suppress(RuntimeError):  # async_to_sync() has already returned
            return bool(await sync_to_async(_in_transaction)())
        return False

    def keepers(self) -> list[Keeper] | None:
        if running_event_loop() is not None:
            return None if self.may_be_open() else []
        end_finished()
        connections = [each for each in _in_transaction() if not each.closed_in_transaction and _can_commit(each)]
        # Without autocommit, the application commits after atomic() has ended, and Django then calls no hook.
        if not all(connection.commit_on_exit for connection in connections):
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
            "Under ATOMIC_REQUESTS, you can also decorate the view with @transaction.non_atomic_requests."
        )


def _in_transaction() -> list[Any]:
    """Return this thread's connections whose innermost atomic block is the application's own."""
    return [each for each in thread_connections() if each.in_atomic_block and not _is_test_case_block(each.alias)]


def _is_test_case_block(alias: str) -> bool:
    """Return whether TestCase opened the innermost atomic block. Django allows a durable block only inside those."""
    with suppress(RuntimeError), transaction.atomic(using=alias, durable=True, savepoint=False):
        return True
    return False


def _can_commit(connection: Any) -> bool:
    """Return False for an atomic block of the application inside a TestCase, which never commits."""
    with suppress(ConfigurationError):  # before Django 4.1, `_is_test_case_block` covers the nested blocks too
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
