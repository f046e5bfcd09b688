"""Timers for asyncio that cost little if they are cancelled soon, as the timeouts of most requests are.

Setting and cancelling a timer of the event loop costs more than the rest of a wait. New timers therefore share one
timer of the event loop, and only those that outlast it get their own.
"""

import asyncio
from collections.abc import Callable
from contextvars import Context
from typing import Any
from weakref import WeakValueDictionary

#: The delay of the shared timer in seconds.
_SHARED_SECONDS = 0.05


class LazyTimer:
    """Like `loop.call_later`, with one argument. Use it only on the event loop.

    The event loop keeps the timer and its argument alive until it is closed, and nothing else here does.
    """

    _handle: asyncio.TimerHandle | None = None

    def __init__(
        self, loop: asyncio.AbstractEventLoop, seconds: float, callback: Callable[[Any], object], argument: Any
    ) -> None:
        self._loop, self._due = loop, loop.time() + seconds
        self._call: tuple[Callable[[Any], object], Any] | None = callback, argument
        if seconds <= _SHARED_SECONDS:
            self._set()
        elif (timers := _new_timers.get(id(loop))) is not None:
            timers.append(self)
        else:
            timers = _NewTimers([self])
            # In an empty context, which keeps none of the first task's objects alive.
            loop.call_later(_SHARED_SECONDS, timers.set_all, id(loop), context=Context())
            _new_timers[id(loop)] = timers

    def cancel(self) -> None:
        self._call = None
        if self._handle is not None:
            self._handle.cancel()

    def _set(self) -> None:
        if self._call is not None:
            self._handle = self._loop.call_at(self._due, self._fire)

    def _fire(self) -> None:
        if (call := self._call) is not None:
            call[0](call[1])


class _NewTimers(list[LazyTimer]):
    def set_all(self, key: int) -> None:
        _new_timers.pop(key, None)
        for timer in self:
            timer._set()


#: By the id of their event loop, which the timers keep from being reused.
_new_timers: WeakValueDictionary[int, _NewTimers] = WeakValueDictionary()
