"""The code that opens and closes async watches and observations."""

import asyncio
import os
from collections.abc import Awaitable, Callable, Generator
from concurrent.futures import Future
from functools import partial
from typing import Any, Self

from coord._concurrency.event_loops import TaskWaiter, outcome_of, running_event_loop
from coord._concurrency.task_wakeups import schedule_on_loop
from coord._concurrency.threads import copy_error
from coord._features.callback_gate import CallbackGate, keeps_waiting
from coord._features.config.retrying import Closable, Retry, check_known_outage, starts_retries
from coord._logs.logs import Log
from coord.aio.bridge import Bridge
from coord.errors import CoordError

_log = Log("coord.config")


class AsyncFeed[C: Closable]:
    """Opens and closes a synchronous watch or observation.

    Opening may block, and `close` may be called before the source has been opened.
    """

    def __init__(
        self,
        bridge: Bridge,
        open: Callable[[], C],
        on_close: Callable[[], None] = lambda: None,
        on_open: Callable[[C], None] = lambda source: None,
        on_unopened: Callable[[CoordError | None], None] = lambda error: None,
    ) -> None:
        """Create a feed.

        on_open: receives the source that is kept. The result of a cancelled retry is closed instead.
        on_unopened: is called if the feed ends without a source, and no caller receives an error.
        """
        self._bridge = bridge
        self._open = open
        self._on_close = on_close
        self._on_open = on_open
        self._on_unopened = on_unopened
        #: Keyed by process id, because a forked child does not have the thread that completes the parent's future.
        self._openings: dict[int, Future[None]] = {}
        self._subject = ""
        #: An outage is retried even if a caller is waiting, as with `retry=True`.
        self._always_retries = False
        #: No caller would receive an error.
        self._is_unattended = False
        self._retry: Retry[C] | None = None
        self._failure: CoordError | None = None
        self.source: C | None = None
        self.closed = False

    def start(self, subject: str, *, retry: bool = False) -> None:
        """Open the underlying watch or observation. Used when the subscription has a callback.

        On an event loop, it opens in the background, where an outage is retried and other errors are logged. Otherwise
        this call blocks and raises any error.

        subject: names the subscription in the log.
        retry: raise no error because of an outage.
        """
        self._subject = subject
        self._always_retries = retry
        if (loop := running_event_loop()) is None:
            self._open_now()
        else:
            self._is_unattended = True
            self._begin().add_done_callback(partial(self._report_failure, loop))

    async def await_open(self) -> None:
        """Wait until the source is open, or until an attempt has failed and `retry=True` has taken over."""
        self._is_unattended = False
        if self.source is not None and self._bridge.caller.is_deferred and not self._always_retries:
            await self._bridge.running_loop()  # in a forked child, resumes the source or raises ForkedError
        while self.source is None:
            if self._failure is not None:
                raise copy_error(self._failure)
            if self._retry is not None:
                if self._always_retries or not self._retry.cancel():
                    return
                self._retry = None  # this caller gets the result of one more attempt
            await outcome_of(self._begin())

    async def opened(self) -> C:
        """Return the source of a subscription without a callback."""
        await self.await_open()
        assert self.source is not None
        return self.source

    def close(self) -> None:
        self.closed = True
        if self._retry is not None and self._retry.cancel():
            self._on_unopened(None)
        if self.source is not None:
            self.source.close()
        self._on_close()

    def _begin(self) -> Future[None]:
        opening = self._openings.get(os.getpid())
        # The cause of a failure may be temporary, so the next read tries again.
        if opening is None or opening.done():
            opening = self._openings[os.getpid()] = self._bridge.submit(self._open_now)
        return opening

    def _open_now(self) -> None:
        if self.source is not None or self._retry is not None:
            return  # the previous attempt has just ended
        try:
            if self._always_retries:
                check_known_outage(self._bridge.caller)
            else:
                self._bridge.caller.lifecycle.outlast_outage(self._bridge.caller.serving.calls_outlast_outage)
            # Without retries, a callback gets no second attempt.
            self._bridge.caller.await_start(None if self._always_retries else -1)
            source = self._open()
        except CoordError as error:
            if not starts_retries(error) or not (self._always_retries or self._is_unattended):
                raise
            retry = self._retry = Retry(self._bridge.caller, self._subject, self._open, self._keep, self._fail)
            retry.begin(error)
            if self.closed:
                self.close()
        else:
            self._keep(source)

    def _keep(self, source: C) -> None:
        self._on_open(source)
        self.source = source
        if self.closed:
            source.close()

    def _fail(self, error: CoordError) -> None:
        self._failure = error
        self.close()
        self._on_unopened(error)

    def _report_failure(self, loop: asyncio.AbstractEventLoop, opening: Future[None]) -> None:
        if (error := opening.exception()) is None:
            return
        _log.error("A watch or observation could not be opened, so its callback will not be called: %s", error)
        if self._always_retries and isinstance(error, CoordError):
            # On the event loop, because the task that has created the subscription may be about to await it.
            schedule_on_loop(loop, partial(self._fail_if_unattended, error))

    def _fail_if_unattended(self, error: CoordError) -> None:
        if self._is_unattended:
            self._fail(error)


class Subscription:
    """The base class of async watches and observations.

    To wait until the subscription is open, await it or enter it with `async with`. Either form raises an error if the
    subscription cannot be opened. Exiting the `async with` block closes the subscription.

    After that block, no call of the callback starts. The exit waits for a running call, even if the task was cancelled.
    It waits for up to `default_timeout`, or without a limit if the term of the enclosing leader or shard function is
    ending. If that end has cancelled the block, an async call is cancelled too after `default_timeout`, and logged as
    failed. The exit does not wait inside that callback, or for a callback that resigns or stops.

    A subscription with a callback retries during an outage if it is created on an event loop, and is neither awaited
    nor entered. Outside an event loop, the call that creates it blocks and raises like the synchronous one.
    """

    def __init__(self, feed: AsyncFeed[Any], gate: CallbackGate | None = None) -> None:
        self._feed = feed
        self._gate = gate or CallbackGate()

    @property
    def closed(self) -> bool:
        feed = self._feed
        return feed.closed or (feed.source is not None and feed.source.closed)

    def close(self) -> None:
        """Close the subscription and end every `async for` over it. Idempotent, and never blocks."""
        self._feed.close()

    def __await__(self) -> Generator[Any, None, Self]:
        return self._await_or_close(self._await_open).__await__()

    async def __aenter__(self) -> Self:
        return await self._await_or_close(self._await_ready)

    async def _await_or_close(self, wait: Callable[[], Awaitable[object]]) -> Self:
        try:
            await wait()
        except BaseException:
            self.close()
            raise
        return self

    async def _await_open(self) -> None:
        await self._feed.await_open()

    async def _await_ready(self) -> None:
        await self._await_open()

    async def __aexit__(self, kind: object, error: object, trace: object) -> None:
        self.close()
        gate, caller = self._gate, self._feed._bridge.caller
        gate.shut()
        if not isinstance(error, Exception | asyncio.CancelledError | None):
            return  # for example, a coroutine that is being garbage-collected cannot await
        while not gate.is_idle():
            waiter = TaskWaiter()
            gate.listeners.add(wake := partial(waiter.done, None))
            try:
                if gate.is_idle() or await waiter.wait(caller.default_timeout):
                    continue
                if not keeps_waiting(caller):
                    return
                if isinstance(error, asyncio.CancelledError):
                    # The callback may be waiting for the cancelled block, so the term would never end.
                    for cancel in gate.cancellers.copy():
                        cancel()
            finally:
                gate.listeners.discard(wake)
