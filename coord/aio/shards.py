"""Shards for asyncio.

This uses the worker of `coord._extensions.recipes.shards`. One thread waits for the tasks of all its items.
"""

from datetime import timedelta
from typing import Any

from coord._extensions.recipes.shards import handle
from coord.aio.bridge import Bridge
from coord.aio.election import Hook, elected_hook
from coord.aio.last_step import check_cancel_after


class Shards:
    """The async version of `coord.Shards`. Each item that this process owns runs as a task on the event loop."""

    def __init__(self, bridge: Bridge, sync: handle.Shards, *, cancel_after: float | timedelta = 0) -> None:
        """Wrap a synchronous shard set. Applications should call `Coordinator.shards` instead."""
        self._bridge, self.sync = bridge, sync
        self._cancel_after = check_cancel_after(cancel_after)

    @property
    def name(self) -> str:
        return self.sync.name

    def on_assigned(self, fn: Hook) -> Hook:
        """Make this process a worker, and call `fn(shard)` for each item assigned to it. Returns `fn` without blocking.

        A coroutine function is cancelled `cancel_after` seconds after `shard.stopping` is set. The item is released
        after the function has ended.
        """
        self.sync.on_assigned(elected_hook(self._bridge, fn, "on_assigned", self._cancel_after))
        return fn

    async def owners(self, *, timeout: float | timedelta | None = None) -> dict[Any, str | None]:
        """Return a dict that maps each item to its owner's name, or to None. Raises Unavailable on timeout."""
        return await self._bridge.request(self.sync.owners, timeout)

    async def close(self) -> bool:
        """Hand all items over to other workers, and permanently stop being a worker.

        Returns True once all functions have ended and the items are released, or False after `stop_timeout`. The
        handover completes even if the task is cancelled.
        """
        return await self._bridge.end_work(self.sync.close)

    def __repr__(self) -> str:
        return f"<coord.aio.Shards of {self.sync!r}>"
