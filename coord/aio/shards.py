"""Shards for asyncio.

This uses the worker of `coord.api.recipes.shards`. Each owned item's thread waits while the event loop runs its task.
"""

from __future__ import annotations

from typing import Any

from coord.aio.bridge import Bridge
from coord.aio.election import Hook, elected_hook
from coord.api.recipes.shards import handle


class Shards:
    """Like `coord.Shards`. Each item that this process owns is a task on the coordinator's event loop."""

    def __init__(self, bridge: Bridge, sync: handle.Shards) -> None:
        """Use `Coordinator.shards`."""
        self._bridge, self.sync = bridge, sync

    @property
    def name(self) -> str:
        return self.sync.name

    def on_assigned(self, fn: Hook) -> Hook:
        """Become a worker, call `fn(shard)` for each item that it owns, and return `fn`. Does not block. A coroutine
        function is cancelled when `shard.stopping` is set, and the item is released when the function has ended."""
        self.sync.on_assigned(elected_hook(self._bridge, fn, "on_assigned"))
        return fn

    async def owners(self, *, timeout: float | None = None) -> dict[Any, str | None]:
        """Return the name of each item's owner, or None for an item without an owner. Unavailable after `timeout`."""
        return await self._bridge.request(self.sync.owners, timeout)

    async def close(self) -> bool:
        """Hand all items over, permanently. Returns True when their functions have ended and the items are released,
        and False after `stop_timeout`. Completes even if the task is cancelled."""
        return await self._bridge.end_work(self.sync.close)

    def __repr__(self) -> str:
        return f"<coord.aio.Shards of {self.sync!r}>"
