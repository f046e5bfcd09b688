"""The code that opens and closes async watches and observations."""

from __future__ import annotations

import os
from collections.abc import Awaitable, Callable, Generator
from concurrent.futures import Future
from typing import Any, Generic, Protocol, TypeVar

from coord._platform.event_loops import outcome_of, running_event_loop
from coord._platform.logs import Log
from coord.aio.bridge import Bridge

_log = Log("coord.config")


class Closable(Protocol):
    @property
    def closed(self) -> bool: ...

    def close(self) -> None: ...


C = TypeVar("C", bound=Closable)
SubscriptionT = TypeVar("SubscriptionT", bound="Subscription")


class AsyncFeed(Generic[C]):
    """Opens and closes a synchronous watch or observation.

    Opening may block, and `close` may be called before the source has been opened.
    """

    def __init__(self, bridge: Bridge, open: Callable[[], C], on_close: Callable[[], None] | None = None) -> None:
        self._bridge, self._open, self._on_close = bridge, open, on_close
        #: Keyed by process id, because a forked child does not have the thread that completes the parent's future.
        self._openings: dict[int, Future[C]] = {}
        self.source: C | None = None
        self.closed = False

    def start(self) -> None:
        """Open the underlying watch or observation. Used when the subscription has a callback.

        On an event loop, it opens in the background and errors are logged. Otherwise this call blocks and
        raises any error.
        """
        if running_event_loop() is None:
            self._open_now()
        else:
            self._begin().add_done_callback(_log_failure)

    async def opened(self) -> C:
        if self.source is None:
            return await outcome_of(self._begin())
        if self._bridge.caller.is_deferred:
            await self._bridge.running_loop()  # in a forked child, resumes the source or raises ForkedError
        return self.source

    def close(self) -> None:
        self.closed = True
        if self.source is not None:
            self.source.close()
        if self._on_close is not None:
            self._on_close()

    def _begin(self) -> Future[C]:
        opening = self._openings.get(os.getpid())
        # The cause of a failure may be temporary, so the next read tries again.
        if opening is None or (opening.done() and opening.exception() is not None):
            opening = self._openings[os.getpid()] = self._bridge.submit(self._open_now)
        return opening

    def _open_now(self) -> C:
        self._bridge.caller.await_start(-1)  # a callback gets no second attempt
        source = self.source = self._open()
        if self.closed:
            source.close()
        return source


def _log_failure(opening: Future[Any]) -> None:
    if (error := opening.exception()) is not None:
        _log.error("A watch or observation could not be opened, so its callback will not be called: %s", error)


class Subscription:
    """The base class of async watches and observations.

    To wait until the subscription is open, await it or enter it with `async with`. Either form raises an error if the
    subscription cannot be opened. Exiting the `async with` block closes the subscription.
    """

    def __init__(self, feed: AsyncFeed[Any]) -> None:
        self._feed = feed

    @property
    def closed(self) -> bool:
        feed = self._feed
        return feed.closed or (feed.source is not None and feed.source.closed)

    def close(self) -> None:
        """Close the subscription and end every `async for` over it. Idempotent, and never blocks."""
        self._feed.close()

    def __await__(self: SubscriptionT) -> Generator[Any, None, SubscriptionT]:
        return self._await_or_close(self._feed.opened).__await__()

    async def __aenter__(self: SubscriptionT) -> SubscriptionT:
        return await self._await_or_close(self._await_ready)

    async def _await_or_close(self: SubscriptionT, wait: Callable[[], Awaitable[object]]) -> SubscriptionT:
        try:
            await wait()
        except BaseException:
            self.close()
            raise
        return self

    async def _await_ready(self) -> None:
        await self._feed.opened()

    async def __aexit__(self, *exception: object) -> None:
        self.close()
