"""Lets a thread use asynchronous database connections. Their statements always run on the application's event loop,
because connections and pools are bound to it."""

from __future__ import annotations

import asyncio
import sys
from collections.abc import Callable, Iterator
from contextlib import AbstractAsyncContextManager, ExitStack, contextmanager
from inspect import isawaitable
from typing import Any, cast

from coord.aio.callbacks import block_on
from coord.errors import ClosedError
from coord.transactions.participants.adapt import ASYNC_SCOPED_SESSION, Mode, adapt, is_instance
from coord.transactions.participants.base import Participant
from coord.transactions.participants.driver import Await
from coord.transactions.pools import PoolFinder

_SQLALCHEMY = "sqlalchemy.ext.asyncio"


def wait_on(loop: asyncio.AbstractEventLoop | None, what: str, awaitable: Any) -> Any:
    """Block this thread while `loop` awaits `awaitable`. Raises ClosedError if the loop closes or cancels it."""
    try:
        return block_on(awaitable, loop, what)
    except asyncio.CancelledError:
        # `asyncio.run` cancels all tasks when it ends. To the commit, that is one more failed statement.
        raise ClosedError("The event loop cancelled a database call, probably because it is shutting down.") from None


async def check_out(resource: Any) -> Any:
    """Return the resource to enlist. This runs in the caller's task, which may be the scope of a session, and which can
    be cancelled while it waits for the pool."""
    if is_instance(resource, ASYNC_SCOPED_SESSION):
        resource = resource()
    if is_instance(resource, f"{_SQLALCHEMY}.AsyncSession") and resource.sync_session.bind is not None:
        await resource.connection()
    return resource


def blocking_connect(connect: Callable[[], Any], mode: Mode, wait: Await) -> Callable[[], Any]:
    """Return a `connect` for the recovery thread. It returns a synchronous connection unchanged. For an asynchronous
    one, it returns a context manager that yields the participant."""
    if is_instance(connect, ASYNC_SCOPED_SESSION):
        connect = cast(Any, connect).session_factory  # recovery is in no scope

    def blocking() -> Any:
        result = connect()
        is_async = isawaitable(result) or isinstance(result, AbstractAsyncContextManager)
        return _participant(result, connect, mode, wait) if is_async else result

    return blocking


@contextmanager
def _participant(result: Any, connect: Callable[[], Any], mode: Mode, wait: Await) -> Iterator[Participant]:
    """Yield the participant for the `result` of `connect`. Then close the connection, or return it to its pool."""
    with ExitStack() as stack:

        def enter(manager: Any) -> Any:
            entered = wait(manager.__aenter__())
            stack.callback(lambda: wait(manager.__aexit__(None, None, None)))
            return entered

        if isinstance(result, AbstractAsyncContextManager):
            connection = enter(result)
        else:
            connection = wait(result)
            if (pool := PoolFinder().pool_of(connection, connect)) is not None:
                stack.callback(lambda: wait(pool.putconn(connection)))
            elif hasattr(connection, "close"):
                stack.callback(lambda: wait(connection.close()))
        if is_instance(connection, f"{_SQLALCHEMY}.AsyncConnection"):
            yield adapt(enter(sys.modules[_SQLALCHEMY].AsyncSession(connection)), mode, wait)
        else:
            yield adapt(connection, mode, wait)
