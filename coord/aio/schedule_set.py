"""`schedule_set` for coroutine functions."""

from collections.abc import Callable
from datetime import datetime, timedelta, tzinfo
from functools import partial

from coord._extensions.jobs.records import JobRun
from coord._extensions.jobs.sets import handle
from coord._extensions.jobs.sets.definition import ItemSchedule, SetDefinition
from coord._extensions.jobs.sets.handle import ScheduleItem
from coord.aio.bridge import Bridge
from coord.aio.schedule import AsyncSchedule


class AsyncItem(AsyncSchedule, ItemSchedule):
    pass


class ScheduleSet:
    """The async version of `coord.ScheduleSet`. If a task is cancelled, a call that has already started continues."""

    def __init__(self, bridge: Bridge, definition: SetDefinition, fn: Callable[..., object]) -> None:
        bridge.callbacks.bind()
        self._bridge = bridge
        self.__wrapped__ = fn
        #: The blocking methods, for regular functions.
        self.sync = handle.ScheduleSet(definition, fn, asynchronous=True)

    async def set(self, item: str, when: str | float | timedelta | datetime, *, tz: str | tzinfo | None = None) -> None:
        """Add `item`, or replace its schedule."""
        await self._bridge.query(partial(self.sync.set, item, when, tz=tz))

    async def remove(self, item: str) -> bool:
        """Delete `item` with its history and its pause, and return whether it existed."""
        return await self._bridge.query(self.sync.remove, item)

    async def items(self) -> dict[str, ScheduleItem]:
        """Return the schedule of each item."""
        return await self._bridge.query(self.sync.items)

    async def pause(
        self, item: str | None = None, duration: float | timedelta | None = None, *, reason: str = ""
    ) -> None:
        """Prevent new runs of `item` or of the whole set, for `duration` seconds or until `resume`."""
        await self._bridge.query(partial(self.sync.pause, item, duration, reason=reason))

    async def resume(self, item: str | None = None) -> bool:
        """End the pause of `item` or of the whole set, and return whether it existed."""
        return await self._bridge.query(self.sync.resume, item)

    async def trigger(
        self, item: str, *, due: datetime | None = None, again: bool = False, timeout: float | timedelta | None = -1
    ) -> JobRun:
        """Have a serving worker run `item` now, and wait for the run."""
        return await self._bridge.wait(partial(self.sync.trigger, item, due=due, again=again, timeout=timeout))
