"""Closes the database connections that are used outside a request, which Django would leave open."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager

from asgiref.sync import SyncToAsync, ThreadSensitiveContext
from django.db import connections
from django.db.backends.base.base import BaseDatabaseWrapper

#: The pools of the parent process. Their finalizers must not run here.
_inherited: list[object] = []


@contextmanager
def closing_connections(work: object) -> Iterator[None]:
    """Surround one run, hook or shard function, in a thread or a task."""
    # As in a request, the async ORM gets a thread of its own, whose connections no other job is using. The public
    # spelling is `async with ThreadSensitiveContext()`, but a wrapper cannot await.
    context = ThreadSensitiveContext()
    token = SyncToAsync.thread_sensitive_context.set(context)
    try:
        yield
    finally:
        SyncToAsync.thread_sensitive_context.reset(token)
        if (executor := SyncToAsync.context_to_thread_executor.pop(context, None)) is not None:
            executor.submit(_close)
            executor.shutdown(wait=False)
        _close()


def close_pools() -> None:
    """Close this thread's connections and their pools, which the workers of a preloading server would share."""
    for connection in connections.all(initialized_only=True):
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
        pools = getattr(backend, "_connection_pools", {})
        _inherited.extend(pools.values())
        pools.clear()


def _close() -> None:
    for connection in connections.all(initialized_only=True):
        if connection.connection is not None:  # on an event loop, `close` raises even if there is nothing to close
            connection.close()
