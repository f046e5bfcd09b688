"""Parties, barriers and counters for asyncio. Each wait uses a dedicated thread, and can be cancelled."""

from __future__ import annotations

from collections.abc import Callable
from contextlib import suppress
from functools import partial
from typing import Any

from coord.aio.bridge import Bridge
from coord.aio.subscription import Feed, Subscription
from coord.api.recipes import barrier, counter, party
from coord.errors import CoordError, OutcomeUnknown


class Party:
    """Like `coord.Party`. `async with` joins, and leaves at the end."""

    def __init__(self, bridge: Bridge, sync: party.Party) -> None:
        """Use `Coordinator.party`."""
        self._bridge, self.sync = bridge, sync

    @property
    def name(self) -> str:
        return self.sync.name

    @property
    def joined(self) -> bool:
        """Whether this handle has joined and not left."""
        return self.sync.joined

    async def join(self, timeout: float | None = None) -> None:
        """Join the party. Cancellation withdraws the attempt."""
        undo = _nothing if self.joined else partial(_leave_now, self.sync.leave)
        await self._bridge.wait(partial(self.sync.join, timeout), undo)

    async def leave(self, timeout: float | None = None) -> None:
        """Leave the party. If the task is cancelled, the handle leaves in the background."""
        await self._bridge.wait(partial(self.sync.leave, timeout), _nothing)

    async def members(self, *, linearizable: bool = False, timeout: float | None = None) -> dict[str, Any]:
        """Return the value of each party member by name, all at one revision."""
        return await self._bridge.request(partial(self.sync.members, linearizable=linearizable), timeout)

    def watch(self, callback: Callable[[dict[str, Any]], object]) -> Subscription:
        """Call `callback(members)` now and after each change. Changes during a call are reported together."""
        queued = self._bridge.callbacks.queued(callback, "watch", conflate=True)
        feed = Feed(self._bridge, partial(self.sync.watch, queued), queued.close)
        feed.start()
        return Subscription(feed)

    async def __aenter__(self) -> Party:
        await self.join()
        return self

    async def __aexit__(self, *exception: object) -> None:
        try:
            await self.leave()
        except OutcomeUnknown:
            if exception[0] is None:
                raise


class Barrier:
    """Like `coord.Barrier`."""

    def __init__(self, bridge: Bridge, sync: barrier.Barrier) -> None:
        """Use `Coordinator.barrier`."""
        self._bridge, self.sync = bridge, sync

    @property
    def name(self) -> str:
        return self.sync.name

    async def create(self, timeout: float | None = None) -> bool:
        """Create the barrier. Returns False if it already exists."""
        return await self._bridge.request(self.sync.create, timeout)

    async def remove(self, timeout: float | None = None) -> bool:
        """Remove the barrier, which releases all waiters. Returns False if it did not exist."""
        return await self._bridge.request(self.sync.remove, timeout)

    async def wait(self, timeout: float | None = None) -> bool:
        """Wait until the barrier is removed. Returns False after `timeout` seconds; -1 waits forever."""
        return await self._bridge.wait(partial(self.sync.wait, timeout))


class DoubleBarrier:
    """Like `coord.DoubleBarrier`."""

    def __init__(self, bridge: Bridge, sync: barrier.DoubleBarrier) -> None:
        """Use `Coordinator.double_barrier`."""
        self._bridge, self.sync = bridge, sync

    @property
    def name(self) -> str:
        return self.sync.name

    @property
    def count(self) -> int:
        return self.sync.count

    async def enter(self, timeout: float | None = None) -> bool:
        """Wait until `count` participants have arrived. Returns False after `timeout` seconds; -1 waits forever. A
        cancelled participant withdraws, or leaves the round if that has just begun."""
        return await self._bridge.wait(partial(self.sync.enter, timeout), partial(_leave_now, self.sync.leave))

    async def leave(self, timeout: float | None = None) -> bool:
        """Leave, and wait until all participants have left. Returns False after `timeout` seconds; -1 waits forever. A
        cancelled participant leaves in the background."""
        return await self._bridge.wait(partial(self.sync.leave, timeout), _nothing)

    def __repr__(self) -> str:
        return f"<coord.aio.DoubleBarrier of {self.sync!r}>"


class Counter:
    """Like `coord.Counter`."""

    def __init__(self, bridge: Bridge, sync: counter.Counter) -> None:
        """Use `Coordinator.counter`."""
        self._bridge, self.sync = bridge, sync

    @property
    def name(self) -> str:
        return self.sync.name

    @property
    def default(self) -> int:
        return self.sync.default

    async def value(self) -> int:
        """Return the value with a plain read, which may miss recent increments by other processes."""
        return await self._bridge.query(lambda: self.sync.value)

    async def get(self, *, timeout: float | None = None) -> int:
        """Return the value with a linearizable read."""
        return await self._bridge.request(self.sync.get, timeout)

    async def add(self, n: int = 1, *, timeout: float | None = None) -> int:
        """Add `n` atomically, and return the sum. A cancelled call may still take effect."""
        return await self._bridge.request(partial(self.sync.add, n), timeout)


def _leave_now(leave: Callable[[float], object]) -> None:
    """Leave in the background, after a cancelled attempt to join or enter has succeeded."""
    with suppress(CoordError):
        leave(0)


def _nothing() -> None:
    """Do nothing. There is nothing to undo, because the call takes effect even if its task is cancelled."""
