"""Registers for asyncio."""

from collections.abc import Awaitable, Callable
from datetime import timedelta
from functools import partial
from typing import Any, overload

from coord._consensus.machine.values import Value
from coord._extensions import register as registers
from coord._extensions.register import RegisterEntry
from coord._features.signatures import T
from coord.aio.bridge import Bridge, HasBridge, bridge_of
from coord.aio.turns import own_turn


class Register:
    """The async version of `coord.Register`, which documents the errors.

    A write may still take effect after its task is cancelled. `RegisterUnknown.resolve` blocks, so run it through
    `Coordinator.call`.
    """

    def __init__(self, coordinator: HasBridge | Bridge, sync: registers.Register) -> None:
        """Wrap a synchronous register. Applications should call `Coordinator.register` instead."""
        self.sync = sync
        self._bridge = bridge_of(coordinator)

    @property
    def name(self) -> str:
        return self.sync.name

    async def get(self, default: Any = None, *, timeout: float | timedelta | None = None) -> Any:
        """Return the register's value, or `default` if the register is empty."""
        return await self._bridge.request(partial(self.sync.get, default), timeout)

    async def entry(self, *, timeout: float | timedelta | None = None) -> RegisterEntry | None:
        """Return the register's value and version, or None if the register is empty."""
        return await self._bridge.request(self.sync.entry, timeout)

    async def set(self, value: Value, *, timeout: float | timedelta | None = None) -> int:
        """Set the value, and return the version."""
        return await self._bridge.request(partial(self.sync.set, value), timeout)

    async def compare_and_set(self, value: Value, *, version: int, timeout: float | timedelta | None = None) -> int:
        """Set the value if the register is at `version`, and return the new version. Otherwise raise Conflict."""
        return await self._bridge.request(partial(self.sync.compare_and_set, value, version=version), timeout)

    async def increment(self, amount: int = 1, *, timeout: float | timedelta | None = None) -> int:
        """Add `amount` to the register's integer value, and return the sum."""
        return await self._bridge.request(partial(self.sync.increment, amount), timeout)

    async def delete(self, *, version: int | None = None, timeout: float | timedelta | None = None) -> bool:
        """Delete the register's value, and return whether a value existed."""
        return await self._bridge.request(partial(self.sync.delete, version=version), timeout)

    @overload
    async def update(
        self, fn: Callable[[Any], Awaitable[T]], *, default: Any = None, timeout: float | timedelta | None = None
    ) -> T: ...

    @overload
    async def update(
        self, fn: Callable[[Any], T], *, default: Any = None, timeout: float | timedelta | None = None
    ) -> T: ...

    async def update(
        self, fn: Callable[[Any], Any], *, default: Any = None, timeout: float | timedelta | None = None
    ) -> Any:
        """Set the value to `fn(value)`, and return it. `fn` may be a coroutine function, and may run more than once."""
        async with own_turn(self._bridge, "register", self.name, timeout) as (turn, left):
            return await self._bridge.update(partial(turn.run, self.sync.update, default=default), fn, left)

    def __repr__(self) -> str:
        return f"<coord.aio.Register {self.name!r}>"
