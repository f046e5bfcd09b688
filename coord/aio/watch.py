"""Config watches for asyncio.

Events stay in the synchronous watch until the event loop reads them, so they are conflated and bounded in the same way
as for a synchronous reader.
"""

import threading
import weakref
from collections import deque
from collections.abc import Callable
from functools import partial
from inspect import isawaitable
from typing import Any

from coord._client import watches
from coord._client.watches import Event
from coord._concurrency.event_loops import TaskWaiter
from coord._features.callback_gate import CallbackGate
from coord._features.calls.local_view import LocalView
from coord._features.config.retrying import suggesting_retry
from coord._features.config.watching import describe_watch
from coord._features.usage.callbacks import check_callable, is_async
from coord._logs.logs import Log
from coord.aio.bridge import Bridge, HasBridge, bridge_of
from coord.aio.callbacks import Call, Pump, guard
from coord.aio.subscription import AsyncFeed, Subscription
from coord.errors import ClosedError, CoordError

_log = Log("coord.config")


class Watch(Subscription):
    """A watch on config keys. Without a callback, it is an async iterator of events.

    A watch with a callback opens immediately. A watch without a callback opens when it is awaited, entered or first
    iterated, and closes when it is garbage-collected. Cancelling a wait for an event does not lose any events.

    Entering a watch with `async with` also waits until its callback has handled the existing keys. After
    `default_timeout` it logs a warning and stops waiting. Awaiting a watch does not wait for the callback.
    """

    def __init__(
        self,
        begin: Callable[[Callable[[object], None]], watches.Watch],
        of: HasBridge | Bridge,
        *,
        prefix: str = "",
        timeout: float | None = None,
        callback: Callable[[Event], object] | None = None,
        on_end: Callable[[CoordError | None], object] | None = None,
        retry: bool = False,
    ) -> None:
        """Create a watch. Applications should call `ConfigMap.watch` instead.

        begin: takes a notification function, and opens the synchronous watch.
        """
        for fn, what in ((callback, "watch(callback=...)"), (on_end, "watch(on_end=...)")):
            if fn is not None:
                check_callable(fn, what)
        self.prefix = prefix
        self._caller = bridge_of(of).caller
        self._timeout = float("inf") if timeout is None else timeout
        gate = CallbackGate()
        self._delivery = _Delivery(bridge_of(of), begin, None if callback is None else guard(gate, callback), on_end)
        super().__init__(self._delivery.feed, gate)
        if callback is None:
            weakref.finalize(self, self._feed.close).atexit = False
        else:
            with suggesting_retry(self._caller):
                self._feed.start(describe_watch(prefix), retry=retry)

    async def _await_open(self) -> None:
        with suggesting_retry(self._caller):
            await super()._await_open()

    async def _await_ready(self) -> None:
        await super()._await_ready()
        if self._delivery.callback is not None and not await self._delivery.catch_up():
            _log.warning("The callback of the watch on prefix %r has not caught up with its keys yet.", self.prefix)

    def __aiter__(self) -> Watch:
        return self

    async def __anext__(self) -> Event:
        if self._delivery.callback is not None:
            raise TypeError("This watch passes its events to a callback, so it cannot be iterated.")
        watch: watches.Watch = await self._feed.opened()
        readers = self._delivery.readers
        while not self._feed.closed:
            reader = TaskWaiter()
            readers.add(reader)
            try:
                if (event := watch.take()) is not None:
                    return event
                if not await reader.wait(self._timeout):
                    was_loading = watch.is_loading
                    if (event := watch.take()) is not None:
                        return event
                    if was_loading:
                        raise watches.still_loading(self.prefix)
                    break
            finally:
                readers.discard(reader)
        raise StopAsyncIteration


class _Delivery:
    """Wakes the readers of a watch, and calls its callbacks. It does not keep the `Watch` alive."""

    def __init__(
        self,
        bridge: Bridge,
        begin: Callable[[Callable[[object], None]], watches.Watch],
        callback: Callable[[Event], Any] | None,
        on_end: Callable[[CoordError | None], object] | None,
    ) -> None:
        self._bridge = bridge
        self.callback = callback
        self._is_async = callback is not None and is_async(callback)
        self._on_end = on_end
        self.feed = AsyncFeed(bridge, partial(begin, self._notify), self._wake_readers, self._on_open, self._ended)
        self.readers: set[TaskWaiter] = set()
        self._pump = Pump(bridge.callbacks, self._take, self._has_calls, "watch")
        self._watch: watches.Watch | None = None
        #: The existing keys have no later revision. Known only with a local copy.
        self._opened_at = float("inf")
        #: The call of `on_end`, once it is due.
        self._last: deque[Call] = deque()

    async def catch_up(self) -> bool:
        """Wait until the callback has handled the existing keys. Returns False after `default_timeout`."""
        if self.feed.closed or self._watch is None:
            return True
        waiter = TaskWaiter()
        self.readers.add(waiter)
        try:
            self._bridge.callbacks.bind()
            self._pump.wake()
            return await waiter.wait(self._bridge.caller.default_timeout)
        finally:
            self.readers.discard(waiter)

    def _on_open(self, watch: watches.Watch) -> None:
        if isinstance(view := self._bridge.caller.view, LocalView):
            self._opened_at = view.copy.machine.applied_index
        self._watch = watch
        watch.drains = self.callback is not None
        if self._on_end is not None:
            watch.when_over(self._ended)
        self._notify(watch)

    def _notify(self, watch: object) -> None:
        if self.callback is None:
            self._wake_readers()
        else:
            self._pump.wake()

    def _wake_readers(self) -> None:
        for reader in list(self.readers):
            reader.done(None)

    def _ended(self, error: CoordError | None) -> None:
        if self._on_end is not None:
            self._last.append(partial(self._invoke, self._on_end, error))
            self._pump.wake()

    def _has_calls(self) -> bool:
        return bool(self._last) or (self._watch is not None and watches.has_unread_changes(self._watch))

    def _take(self) -> Call | None:
        watch = self._watch
        if watch is not None and self.callback is not None:
            was_loading = watch.is_loading
            try:
                if (event := watch.take()) is not None:
                    if event.revision > self._opened_at:  # a busy watch may never run out of events
                        self._wake_readers()
                    if self._is_async:
                        return partial(self.callback, event)
                    return partial(self._invoke, self.callback, event)
            except CoordError as error:
                if not isinstance(error, ClosedError):
                    _log.warning("The watch on prefix %r has ended: %s", watch.prefix, error)
                watch.close()
            if watch.closed or not was_loading:
                self._wake_readers()
            elif not watch.is_loading:
                self._pump.wake()  # loading has ended during this call, and its notification may have been skipped
        return self._last.popleft() if self._last else None

    async def _invoke(self, fn: Callable[[Any], object], argument: object) -> object:
        result = fn(argument) if is_async(fn) else await self._bridge.call(self._call_on_thread, fn, argument)
        return await result if isawaitable(result) else result

    def _call_on_thread(self, fn: Callable[[Any], object], argument: object) -> object:
        """Call a regular function. If it hangs, the warning shows this thread's stack instead of the task's."""
        if (running := self._pump.running) is None:  # the task has been cancelled
            return fn(argument)
        coroutine = running.coroutine
        running.thread = threading.get_ident()
        running.coroutine = None
        try:
            return fn(argument)
        finally:
            running.coroutine = coroutine
