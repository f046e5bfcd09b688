"""`coord.aio`'s transaction. A thread of its own takes its steps in order, so a cancelled task cuts none of them
off."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from functools import partial
from typing import Any, TypeVar

from coord.api.transactions.records import TransactionStatus
from coord.api.transactions.registry import Transactions
from coord.api.transactions.transaction import DistributedTransaction
from coord.errors import ConfigurationError, HeuristicMixed, OutcomeUnknown
from coord.participants.adapt import Mode, adapt
from coord.system.logs import Log

T = TypeVar("T")

_log = Log("coord.transactions")


class AsyncTransaction:
    """As `coord.DistributedTransaction`, for `async with`. `enlist` is awaited; changes and requirements of the map are
    not. A task that is cancelled during the commit waits for its end, and may have committed."""

    def __init__(self, sync: DistributedTransaction) -> None:
        self.sync = sync
        self.put, self.delete, self.require = sync.put, sync.delete, sync.require
        self.require_revision, self.require_exists = sync.require_revision, sync.require_exists
        self.require_empty, self.require_value = sync.require_empty, sync.require_value
        # Not the coordinator's threads: all of them may wait for a row that only this commit releases.
        self._thread = ThreadPoolExecutor(1, "coord-transaction")

    @property
    def id(self) -> str:
        return self.sync.id

    @property
    def revision(self) -> int | None:
        return self.sync.revision

    async def enlist(self, resource: T, *, name: str, mode: Mode = None) -> T:
        """Also takes psycopg's `AsyncConnection`. One of sqlite3 must be made with `check_same_thread=False`."""
        loop = asyncio.get_running_loop()

        def wait(coroutine: Any) -> Any:
            return asyncio.run_coroutine_threadsafe(coroutine, loop).result()

        try:
            await self._step(lambda: self.sync.enlist(adapt(resource, mode, wait), name=name, mode=mode))
        except Exception as error:
            if "same thread" in str(error):
                raise ConfigurationError(
                    "coord.aio commits on a thread; connect with check_same_thread=False"
                ) from error
            raise
        return resource

    async def commit(self) -> int:
        """As `DistributedTransaction.commit`."""
        return await self._step(self.sync.commit)

    async def rollback(self) -> None:
        """As `DistributedTransaction.rollback`."""
        await self._step(self.sync.rollback)

    async def __aenter__(self) -> AsyncTransaction:
        return self

    async def __aexit__(self, *exception: Any) -> None:
        try:
            await self._step(partial(self.sync.__exit__, *exception))
        finally:
            self._thread.shutdown(wait=False)

    async def _step(self, function: Callable[[], T]) -> T:
        future = asyncio.get_running_loop().run_in_executor(self._thread, function)
        try:
            return await asyncio.shield(future)
        except asyncio.CancelledError:
            # The connections must not go back to a pool while they are in use. AnyIO cancels at each await anew.
            while not future.done():
                with suppress(asyncio.CancelledError):
                    await asyncio.wait([future])
            if isinstance(error := future.exception(), HeuristicMixed | OutcomeUnknown):
                _log.error("a task was cancelled, and is not told this: %s", error)
            raise


class AsyncTransactions:
    """As `coord.Transactions`. The `connect` of `register` returns a synchronous connection."""

    def __init__(self, sync: Transactions, call: Callable[..., Awaitable[Any]]) -> None:
        self.register = sync.register
        self.in_doubt: Callable[..., Awaitable[list[TransactionStatus]]] = partial(call, sync.in_doubt)
        self.status: Callable[..., Awaitable[TransactionStatus]] = partial(call, sync.status)
        self.resolve: Callable[..., Awaitable[TransactionStatus]] = partial(call, sync.resolve)
