"""Warns if a lock is released inside `atomic()`, because the next holder can then read before the commit."""

from __future__ import annotations

import asyncio
from contextlib import suppress
from contextvars import ContextVar
from typing import Any
from weakref import ref

from asgiref.sync import sync_to_async
from django.db import transaction

from coord._platform.logs import blocking_logger
from coord._platform.warn_once import WarnOnce
from coord.contrib.django._connections import thread_connections

_logger = blocking_logger("coord.django")

#: The connections that were opened in this context. Asking Django for them would slow down every release, and would
#: miss the connections of a view that calls async_to_sync().
_opened: ContextVar[tuple[ref[Any], ...]] = ContextVar("coord.django.connections", default=())


def record_connection(connection: Any, **details: object) -> None:
    """Receive Django's `connection_created` signal."""
    others = [other for other in _opened.get() if other() not in (None, connection)]
    _opened.set((*others, ref(connection)))


class AtomicCheck:
    """Logs one warning, at the first release inside a transaction of the application.

    The transaction that Django's TestCase opens around a test does not count.
    """

    def __init__(self) -> None:
        self._warning = WarnOnce()
        self._task: asyncio.Task[None] | None = None

    def before_release(self, label: str) -> None:
        """Check the transactions of the calling thread or task. Sends no query."""
        for reference in _opened.get():
            connection = reference()
            if connection is not None and connection.in_atomic_block and not self._warning.has_warned():
                self._start_check(label)
                return

    def _start_check(self, label: str) -> None:
        # The transaction may be that of another thread or task, which shares this context's connections.
        try:
            loop = asyncio.get_running_loop()
        except RuntimeError:
            self._check_this_thread(label)
        else:
            # The release must not wait for the ORM's thread, which may be busy with another task.
            if self._task is None or self._task.done():
                self._task = loop.create_task(self._check_orm_thread(label))

    async def _check_orm_thread(self, label: str) -> None:
        with suppress(RuntimeError):  # async_to_sync() has already returned
            await sync_to_async(self._check_this_thread)(label)

    def _check_this_thread(self, label: str) -> None:
        for connection in thread_connections():
            if connection.in_atomic_block and not _is_test_case_block(connection.alias) and self._warning.is_first():
                _logger.warning(_message(label, connection))


def _is_test_case_block(alias: str) -> bool:
    """Return whether TestCase opened the innermost atomic block. Django allows a durable block only inside those."""
    with suppress(RuntimeError), transaction.atomic(using=alias, durable=True, savepoint=False):
        return True
    return False


def _message(label: str, connection: Any) -> str:
    remedy = "Take the lock first, and use transaction.atomic() inside it."
    if connection.settings_dict["ATOMIC_REQUESTS"]:
        remedy += (
            " ATOMIC_REQUESTS commits after the view returns, so also decorate the view with "
            f"@transaction.non_atomic_requests(using={connection.alias!r})."
        )
    return (
        f"Lock {label!r} was released inside an open transaction on the database {connection.alias!r}. The next holder "
        f"can read before that transaction commits, so updates can be lost. {remedy} This warning is logged only once."
    )
