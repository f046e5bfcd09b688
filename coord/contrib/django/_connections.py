"""Closes the database connections that are used outside a request, which Django would leave open."""

from collections.abc import Container, Iterator, MutableMapping
from concurrent.futures import Executor
from contextlib import contextmanager
from contextvars import ContextVar
from functools import partial
from typing import Any

from asgiref.sync import SyncToAsync, ThreadSensitiveContext
from django.db import connections
from django.db.backends.base.base import BaseDatabaseWrapper

from coord._logs.logs import Log, blocking_logger, clean_up
from coord._logs.warn_once import WarnOnce

_log = Log("coord.host")
_logger = blocking_logger("coord.host")
_warned = WarnOnce()

#: The pools of the parent process. Their finalizers must not run here.
_inherited: list[object] = []


@contextmanager
def closing_connections(work: object = None) -> Iterator[None]:
    """Surround one run, hook, shard function or callback, in a thread or a task, and close the connections it opens.

    A connection that is already open belongs to the caller, whose transaction would be rolled back by closing it.
    A failed cleanup is only logged. An exception would fail the work, which would then be repeated.
    """
    callers: list[Any] = []
    clean_up(_log, lambda: callers.extend(_open_connections()))
    try:
        with _own_orm_thread():
            yield
    finally:
        clean_up(_log, partial(_close, callers))


@contextmanager
def _own_orm_thread() -> Iterator[None]:
    """Give the async ORM a thread of its own, as in a request, and close that thread's connections afterwards."""
    # The public spelling is `async with ThreadSensitiveContext()`, but a wrapper cannot await.
    current = getattr(SyncToAsync, "thread_sensitive_context", None)
    executors = getattr(SyncToAsync, "context_to_thread_executor", None)
    if not isinstance(current, ContextVar) or not isinstance(executors, MutableMapping):
        _warn_once(
            "coord cannot close the async ORM's connections with this version of asgiref. Jobs still run, but async "
            "jobs share connections that stay open. Upgrade coord, or install an older asgiref."
        )
        yield
        return
    context = ThreadSensitiveContext()
    token = current.set(context)
    try:
        yield
    finally:
        clean_up(_log, partial(current.reset, token))
        if isinstance(executor := executors.pop(context, None), Executor):
            clean_up(_log, partial(executor.submit, clean_up, _log, _close))
            executor.shutdown(wait=False)


def thread_connections() -> list[Any]:
    """Return this thread's connection objects."""
    return list(connections.all(initialized_only=True))


def close_pools() -> None:
    """Close this thread's connections and their pools, which the workers of a preloading server would share."""
    for connection in thread_connections():
        if not connection.in_atomic_block:
            if connection.connection is not None:
                connection.close()
            if hasattr(connection, "close_pool"):
                connection.close_pool()


def forget_pools() -> None:
    """Make a forked child open its own pools, because a job may have opened those of the parent.

    Celery's children would otherwise close the parent's connections. Django's public `close_pool` does the same.
    """
    for backend in BaseDatabaseWrapper.__subclasses__():
        if isinstance(pools := getattr(backend, "_connection_pools", None), dict):
            _inherited.extend(pools.values())
            pools.clear()
        elif hasattr(backend, "close_pool"):
            _stop_pooling(backend)


def _stop_pooling(backend: type) -> None:
    """Make this process connect without pools. On a shared connection, two processes would mix their transactions."""
    for alias, settings in connections.settings.items():
        if settings["OPTIONS"].get("pool") and isinstance(connections[alias], backend):
            del settings["OPTIONS"]["pool"]
            _warn_once(
                f"coord cannot replace the inherited connection pool of the database {alias!r} with this version of "
                "Django. This forked process connects without a pool. Upgrade coord, or install an older Django."
            )


def _warn_once(message: str) -> None:
    if _warned.is_first(message):
        _logger.warning(message)


def _open_connections() -> list[Any]:
    return [connection for connection in thread_connections() if connection.connection is not None]


def _close(keep: Container[Any] = ()) -> None:
    for connection in _open_connections():  # on an event loop, `close` raises even if there is nothing to close
        if connection not in keep:
            clean_up(_log, connection.close)
