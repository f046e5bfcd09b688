"""Locks for asyncio. A task that waits for a lock uses no thread."""

from __future__ import annotations

import weakref
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager
from types import TracebackType
from typing import Any

from coord.aio.bridge import Bridge, HasBridge, bridge_of
from coord.api import lock as locks
from coord.api.callables import Decorated
from coord.api.hold import Hold, end_of, give_up, leave
from coord.api.lock import LockInfo
from coord.errors import LockTimeout
from coord.system.event_loops import Interruption, TaskWaiter, this_task


class Lock:
    """Like `coord.Lock`. If the lock is lost, the block of `async with lock as hold` is cancelled and raises LockLost.

    The hold is a `coord.Hold`. Its methods `release`, `renew` and `downgrade` block, so await `Lock.release`, and run
    the other two through `Coordinator.call`.
    """

    def __init__(self, coordinator: HasBridge | Bridge, lock: locks.Lock) -> None:
        """Use `Coordinator.lock`."""
        self.sync = lock
        self._bridge = bridge_of(coordinator)
        #: The `async with` statements that tasks are in, with what each holds.
        self._entered: list[tuple[Hold, Interruption]] = []

    @property
    def name(self) -> str:
        return self.sync.name

    @property
    def shared(self) -> bool:
        return self.sync.shared

    @property
    def permits(self) -> int:
        return self.sync.permits

    @property
    def priority(self) -> int:
        return self.sync.priority

    @property
    def fenced(self) -> bool:
        return self.sync.fenced

    @property
    def timeout(self) -> float | None:
        """Seconds for which `async with` waits for the lock."""
        return self.sync.timeout

    async def acquire(self, blocking: bool = True, timeout: float | None = -1) -> Hold | None:
        """Acquire the lock. Returns None if it was not granted in time. Cancellation withdraws the request."""
        return await acquire(self._bridge, self.sync, blocking, timeout)

    async def release(self) -> None:
        """Release the lock that this handle, or this task's block, holds. Completes even if the task is cancelled."""
        here = self._innermost()
        await self._bridge.finish(self.sync.release if here is None or end_of(here[0]) else here[0].release)

    async def describe(self) -> LockInfo:
        """Return the lock's holders and queue."""
        return await self._bridge.call(self.sync.describe)

    async def locked(self) -> bool:
        """Return whether this handle would have to wait for a release."""
        return await self._bridge.call(self.sync.locked)

    async def __aenter__(self) -> Hold:
        hold = await acquire(self._bridge, self.sync, True, self.timeout, in_block=True)
        if hold is None:
            raise LockTimeout(f"lock {self.name!r} was not granted in time; lock.describe() says who has it")
        self._entered.append((hold, Interruption(hold.lost)))
        return hold

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        # Without a block of its own, this task leaves one that another task has entered.
        entry = self._innermost() or self._entered[-1]
        self._entered.remove(entry)
        await _leave(self._bridge, *entry, error)

    def _innermost(self) -> tuple[Hold, Interruption] | None:
        """The innermost `async with` statement of this handle that the present task is in."""
        task = this_task()
        return next((entry for entry in reversed(self._entered) if entry[1].task is task), None)

    def __repr__(self) -> str:
        return f"<coord.aio.Lock of {self.sync!r}>"


async def acquire(
    bridge: Bridge, lock: locks.Lock, blocking: bool, timeout: float | None, *, in_block: bool = False
) -> Hold | None:
    """Like `coord.Lock.acquire`, in this task."""
    await bridge.running_loop()
    acquisition = locks.Acquisition(lock, blocking, timeout, weakref.ref(this_task()), in_block=in_block)
    try:
        await bridge.run(acquisition.steps(lambda loop: TaskWaiter()))
        return acquisition.hold
    except BaseException:
        acquisition.give_up()
        raise


@asynccontextmanager
async def holding(bridge: Bridge, hold: Hold) -> AsyncIterator[None]:
    """Release `hold` at the end of the block. If it is lost, cancel the block and raise LockLost."""
    interruption = Interruption(hold.lost)
    try:
        yield
    except BaseException as error:
        await _leave(bridge, hold, interruption, error)
        raise
    await _leave(bridge, hold, interruption, None)


async def _leave(bridge: Bridge, hold: Hold, interruption: Interruption, error: BaseException | None) -> None:
    """Release `hold`. Raises LockLost if it was lost, unless the block has raised an error of its own."""
    interrupted = interruption.end(error)
    if interruption.task.get_loop().is_closed():
        give_up(hold)  # the block's coroutine is being garbage-collected, and cannot await
    else:
        await bridge.finish(leave, hold, hold, None if interrupted else error)


def locked(
    bridge: Bridge, name: Any, *, timeout: float | None, on_busy: Any, **options: Any
) -> Callable[[Callable[..., Any]], Any]:
    """See `Coordinator.locked`."""
    bridge.sync.locked(name, timeout=timeout, on_busy=on_busy, **options)

    def decorate(fn: Callable[..., Any]) -> Any:
        function = Decorated(fn, "locked", ("hold",), name, asynchronous=True)

        async def call(*arguments: Any, **keywords: Any) -> Any:
            lock = bridge.sync.lock(function.prepare(arguments, keywords), **options)
            hold = await acquire(bridge, lock, on_busy == "wait" or timeout != -1, timeout)
            if hold is None:
                if on_busy == "skip":
                    return None
                raise LockTimeout(f"lock {lock.name!r} was not granted in time, so {function.label} was not called")
            async with holding(bridge, hold):
                return await function.call_async(arguments, keywords, hold=hold)

        return function.wrap(call)

    return decorate
