"""Lets a thread use async database connections.

Statements always run on the application's event loop, because the connections and pools are bound to that loop.
"""

import asyncio
import os
import sys
from collections.abc import Callable, Iterator
from concurrent.futures import Future
from contextlib import AbstractAsyncContextManager, ExitStack, contextmanager
from functools import partial
from inspect import isawaitable
from typing import Any, cast

from coord._concurrency.event_loops import outcome_of
from coord._extensions.transactions.participants.adapt import ASYNC_SCOPED_SESSION, Mode, adapt, is_instance
from coord._extensions.transactions.participants.base import Participant
from coord._extensions.transactions.participants.driver import Await
from coord._extensions.transactions.pools import PoolFinder
from coord.aio.bridge import Bridge
from coord.aio.callbacks import block_on
from coord.errors import ClosedError

_SQLALCHEMY = "sqlalchemy.ext.asyncio"


def wait_on(loop: asyncio.AbstractEventLoop | None, what: str, awaitable: Any) -> Any:
    """Await `awaitable` on `loop`, and block the current thread until it completes.

    Raises ClosedError if the event loop closes or cancels the awaitable.
    """
    try:
        return block_on(awaitable, loop, what)
    except asyncio.CancelledError:
        # `asyncio.run` cancels all tasks when it ends. To the commit, that is one more failed statement.
        raise ClosedError("The event loop cancelled a database call, probably because it is shutting down.") from None


async def check_out(resource: Any) -> Any:
    """Return the resource to enlist. For a SQLAlchemy session, first check out a connection from the pool.

    This runs in the caller's task, because a scoped session may be tied to that task, and so that the wait for the pool
    can be cancelled.
    """
    if is_instance(resource, ASYNC_SCOPED_SESSION):
        resource = resource()
    if is_instance(resource, f"{_SQLALCHEMY}.AsyncSession") and resource.sync_session.bind is not None:
        await resource.connection()
    return resource


class RecoveryConnections:
    """Opens async database connections for a coordinator's transaction recovery."""

    def __init__(self, bridge: Bridge) -> None:
        self._bridge = bridge
        #: For each open connection, a future that completes when it is closed, and its process.
        self._open: dict[Future[None], int] = {}

    def blocking(self, connect: Callable[[], Any], mode: Mode) -> Callable[[], Any]:
        """Wrap `connect` so that the recovery thread can call it.

        The wrapper returns a synchronous connection unchanged. For an async connection, it returns a context manager
        that yields the participant.
        """
        if is_instance(connect, ASYNC_SCOPED_SESSION):
            connect = cast(Any, connect).session_factory  # recovery is in no scope

        def blocking() -> Any:
            result = connect()
            is_async = isawaitable(result) or isinstance(result, AbstractAsyncContextManager)
            return self._participant(result, connect, mode) if is_async else result

        return blocking

    async def wait_closed(self, timeout: float) -> None:
        """Wait until recovery has closed its connections after a stop. Closing them requires the event loop."""
        if closing := [outcome_of(closed) for closed, pid in self._open.copy().items() if pid == os.getpid()]:
            await asyncio.wait(closing, timeout=timeout)

    @contextmanager
    def _participant(self, result: Any, connect: Callable[[], Any], mode: Mode) -> Iterator[Participant]:
        closed: Future[None] = Future()
        self._open[closed] = os.getpid()
        try:
            # Checked second, so that either `wait_closed` sees this connection, or it is never opened.
            is_running = (running := self._bridge.caller.loop) is not None and running.running
            loop = self._bridge.callbacks.event_loop if is_running else None
            wait = partial(wait_on, loop, "transactions.register(connect=...)")
            with ExitStack() as stack:
                yield adapt(_open(result, connect, wait, stack), mode, wait)
        finally:
            del self._open[closed]
            closed.set_result(None)


def _open(result: Any, connect: Callable[[], Any], wait: Await, stack: ExitStack) -> Any:
    """Turn the result of `connect` into an open connection or session, and register its cleanup on `stack`."""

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
        return enter(sys.modules[_SQLALCHEMY].AsyncSession(connection))
    return connection
