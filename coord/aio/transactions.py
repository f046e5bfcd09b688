"""Distributed transactions for asyncio.

Each transaction runs its steps in order on a dedicated thread, so cancelling a task never interrupts a step.
"""

import asyncio
from collections.abc import Callable, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from contextvars import copy_context
from datetime import timedelta
from functools import partial
from typing import Any, Literal, Self

from coord._consensus.machine.values import Value
from coord._extensions.transactions import registry, three_phase, transaction
from coord._extensions.transactions.participants.adapt import Mode, adapt
from coord._extensions.transactions.participants.base import Participant
from coord._extensions.transactions.records import TransactionStatus
from coord._features.usage.callbacks import check_callable
from coord._logs.logs import Log
from coord.aio.bridge import Bridge
from coord.aio.changes import ConfigChanges
from coord.aio.resources import RecoveryConnections, check_out, wait_on
from coord.errors import ConfigurationError, HeuristicMixed, OutcomeUnknown

_log = Log("coord.transactions")


class _OnThread[Sync: (transaction.DistributedTransaction, three_phase.ThreePhaseTransaction)](ConfigChanges):
    def __init__(self, bridge: Bridge, sync: Sync) -> None:
        """Wrap a synchronous transaction. Applications should call `Coordinator.transaction` instead."""
        super().__init__(sync)
        self.sync: Sync = sync
        self._bridge = bridge
        # The steps run in order, and on one thread, as database connections may require.
        self._thread = ThreadPoolExecutor(1, "coord-transaction")

    @property
    def id(self) -> str:
        """The transaction id, which can be passed to `Transactions.status`."""
        return self.sync.id

    async def rollback(self) -> None:
        """Roll back all changes, unless the transaction has already ended."""
        await self._step(self.sync.rollback)

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *exception: Any) -> None:
        try:
            await self._step(partial(self.sync.__exit__, *exception))
        finally:
            self._thread.shutdown(wait=False)

    async def _enlist(self, resource: object, mode: Mode, enlist: Callable[[Participant], object]) -> None:
        wait = partial(wait_on, asyncio.get_running_loop(), "enlist")
        resource = await check_out(resource)
        try:
            await self._step(lambda: enlist(adapt(resource, mode, wait)))
        except Exception as error:
            if "same thread" in str(error):
                raise ConfigurationError(
                    "coord.aio commits on a separate thread. Open the connection with check_same_thread=False."
                ) from error
            raise

    async def _step[T](self, function: Callable[[], T]) -> T:
        self._bridge.callbacks.bind()
        # In the task's context, which the hooks of a flush may read.
        future = asyncio.get_running_loop().run_in_executor(self._thread, copy_context().run, function)
        try:
            return await asyncio.shield(future)
        except asyncio.CancelledError:
            # The connections must not go back to a pool while they are in use. AnyIO cancels each await again.
            while not future.done():
                with suppress(asyncio.CancelledError):
                    await asyncio.wait([future])
            if isinstance(error := future.exception(), HeuristicMixed | OutcomeUnknown):
                _log.error("a transaction step failed after its task was cancelled: %s", error)
            raise


class DistributedTransaction(_OnThread[transaction.DistributedTransaction]):
    """The async version of `coord.DistributedTransaction`. Use it in an `async with` block.

    If the task is cancelled during the commit, it waits for the commit to finish, and the commit may succeed.
    """

    @property
    def revision(self) -> int | None:
        """The revision at which the group recorded the commit decision, or None before the commit."""
        return self.sync.revision

    async def enlist[T](self, resource: T, *, name: str, mode: Mode = None) -> T:
        """Add `resource` to this distributed transaction, begin a local transaction on it, and return `resource`.

        In addition to synchronous resources, this accepts a psycopg `AsyncConnection`, an asyncpg connection, and a
        SQLAlchemy `AsyncSession` or `async_scoped_session` with either driver. A sqlite3 connection needs
        `check_same_thread=False`.
        """
        await self._enlist(resource, mode, partial(self.sync.enlist, name=name, mode=mode))
        return resource

    async def commit(self) -> int:
        """Commit all changes. Returns the revision at which the group recorded the decision, or 0 if it recorded
        none."""
        return await self._step(self.sync.commit)


class ThreePhaseTransaction(_OnThread[three_phase.ThreePhaseTransaction]):
    """The async version of `coord.ThreePhaseTransaction`. Use it in an `async with` block. As in that class, `put`,
    `delete` and the `require` methods raise ConfigurationError.

    If the task is cancelled during the commit, it waits for the commit to finish, and the commit may succeed.
    """

    async def enlist[T](self, resource: T, *, name: str) -> T:
        """Add a resource like `DistributedTransaction.enlist`. The resource must be registered and support prepare."""
        await self._enlist(resource, None, partial(self.sync.enlist, name=name))
        return resource

    def call(self, member: str, name: str, argument: Value = None) -> None:
        """Ask `member` to run its `work` function for the resource `name`. The function runs during the commit."""
        self.sync.call(member, name, argument)

    async def commit(self) -> None:
        """Commit, and wait until the outcome is decided and this member's branches are finished."""
        await self._step(self.sync.commit)


class Transactions:
    """The async version of `coord.Transactions`, which documents the arguments and errors."""

    def __init__(self, bridge: Bridge) -> None:
        self._bridge = bridge
        self._connections = RecoveryConnections(bridge)

    @property
    def sync(self) -> registry.Transactions:
        return self._bridge.sync.transactions

    def register(
        self,
        name: str,
        *,
        connect: Callable[[], Any],
        mode: Mode = None,
        work: Callable[[Any, Any], object] | None = None,
    ) -> None:
        """Register a resource for recovery. This process can then finish any process's unfinished transactions on it.

        connect: called on a thread. It may also be an `async_sessionmaker`, or return an awaitable or an async context
            manager, as `asyncpg.connect` and `pool.acquire` do. Such a connection is opened and used on the
            coordinator's event loop, so this worker recovers only while that loop runs.
        work: runs on a thread, and requires a synchronous `connect`. A coroutine function raises TypeError.
        """
        self._bridge.callbacks.bind()
        if work is None and not hasattr(connect, "cursor"):  # `sync` rejects a connection in place of a function
            check_callable(connect, "transactions.register(connect=...)")
            connect = self._connections.blocking(connect, mode)
        self.sync.register(name, connect=connect, mode=mode, work=work)

    async def in_doubt(self, *, timeout: float | timedelta | None = None) -> list[TransactionStatus]:
        """Return the unfinished transactions, oldest first."""
        return await self._bridge.request(self.sync.in_doubt, timeout)

    async def blocked(self) -> list[TransactionStatus]:
        """Return the blocked three-phase commits.

        A commit is blocked if this member cannot reach a majority of its participants.
        """
        return await self._bridge.query(self.sync.blocked)

    async def status(self, id: str, *, timeout: float | timedelta | None = None) -> TransactionStatus:
        """Return a transaction's status as recorded by the group."""
        return await self._bridge.request(partial(self.sync.status, id), timeout)

    async def resolve(
        self,
        id: str,
        *,
        outcome: Literal["committed", "aborted"] | None = None,
        finished: Sequence[str] = (),
        timeout: float | timedelta | None = None,
    ) -> TransactionStatus:
        """Finish all branches of a transaction, and return its status. An undecided transaction is aborted."""
        return await self._bridge.request(partial(self.sync.resolve, id, outcome=outcome, finished=finished), timeout)


async def wait_for_recovery(transactions: Transactions, timeout: float) -> None:
    """Wait until recovery has closed its async connections, because the event loop may end right after a stop."""
    await transactions._connections.wait_closed(timeout)
