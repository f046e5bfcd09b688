"""A watch for asyncio: `coord.aio.Watch`.

What must not live here: which events a watch gets (`coord.engine.watches`).
"""

from __future__ import annotations

import asyncio
import weakref
from collections.abc import Awaitable, Callable
from functools import partial
from typing import Protocol

from coord.engine import watches
from coord.engine.watches import Event
from coord.system.event_loops import tell


class _Coordinator(Protocol):
    def call(self, function: Callable[[], watches.Watch], /) -> Awaitable[watches.Watch]:
        """Run it on a thread."""
        ...


class _Feed:
    """Opens a watch, on a thread, and closes it; `close` may come before `open`."""

    def __init__(self, begin: Callable[[], watches.Watch]) -> None:
        self._begin = begin
        self._closed = False
        self._watch: watches.Watch | None = None

    def open(self) -> watches.Watch:
        watch = self._watch = self._begin()
        if self._closed:
            watch.close()
        return watch

    def close(self) -> None:
        self._closed = True
        if self._watch is not None:
            self._watch.close()


class Watch:
    """An asynchronous iterator of events. If a wait for an event is cancelled, the next one goes on from there.
    `close`, or the end of an `async with`, ends the watch; so does the garbage collector."""

    def __init__(self, begin: Callable[[Callable[[object], None]], watches.Watch], of: _Coordinator) -> None:
        self._call = of.call
        self._news = asyncio.Event()
        self._loop: asyncio.AbstractEventLoop | None = None
        self._feed = _Feed(partial(begin, partial(_tell_of_news, weakref.ref(self))))
        weakref.finalize(self, self._feed.close).atexit = False
        self._opening: asyncio.Future[watches.Watch] | None = None
        self._closed = False

    def __aiter__(self) -> Watch:
        return self

    async def __anext__(self) -> Event:
        if self._opening is None:
            self._loop = asyncio.get_running_loop()
            self._opening = asyncio.ensure_future(self._call(self._feed.open))
            self._opening.add_done_callback(lambda done: done.cancelled() or done.exception())
        watch = await asyncio.shield(self._opening)
        while not self._closed:
            self._news.clear()
            event = watch.take()
            if event is not None:
                return event
            await self._news.wait()
        raise StopAsyncIteration

    def close(self) -> None:
        """End the watch, and every `async for` that waits for its events. Idempotent; never blocks."""
        self._closed = True
        self._news.set()
        self._feed.close()

    async def __aenter__(self) -> Watch:
        return self

    async def __aexit__(self, *exception: object) -> None:
        self.close()


def _tell_of_news(reader: Callable[[], Watch | None], watch: object) -> None:
    """Wake the reader, if it still exists. On any thread."""
    found = reader()
    if found is not None and found._loop is not None:
        tell(found._loop, found._news.set)
