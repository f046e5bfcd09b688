"""Lets async handles await the synchronous coordinator without blocking the event loop."""

import asyncio
import contextvars
import math
from collections.abc import Callable, Hashable
from concurrent.futures import Future
from datetime import timedelta
from functools import partial
from typing import Any, Protocol

from coord._client.conditions import RESPONSE_SECONDS
from coord._client.loop import Loop
from coord._concurrency.async_sleep import sleep
from coord._concurrency.call_queues import THREADS, CallQueues, kind_of_call
from coord._concurrency.callback_scope import call_in_scope
from coord._concurrency.event_loops import TaskWaiter, outcome_of
from coord._concurrency.thread_pool import ThreadPool
from coord._concurrency.threads import Cancellation, ReentrantEvent
from coord._coordinator.coordinator import Coordinator
from coord._durations import in_seconds, remainder
from coord._features.callback_gate import exempt_this_callback
from coord._features.calls.caller import Caller, CallerVar, caller_of
from coord._features.calls.steps import Steps
from coord._features.hung_callbacks import ASYNC_CALLBACKS
from coord._features.running.enclosing import for_caller
from coord._features.usage.arguments import timeout_seconds
from coord._features.usage.callbacks import check_callable
from coord._platform.clock import clock
from coord._platform.forks import WeakOrderedSet
from coord._platform.own_threads import new_thread
from coord.aio.awaited_tasks import exempt_this_task
from coord.aio.callbacks import Callbacks, block_on, hook_thread
from coord.errors import Unavailable, not_ready

#: A call that has queued for longer than this many seconds has the delay deducted from its timeout.
_QUEUED_SECONDS = 0.05
#: Seconds between attempts to get a thread while the process is at its thread limit.
_NO_THREAD_SECONDS = 0.05

#: The callbacks of each async handle that wraps a coordinator.
_CALLBACKS: CallerVar[WeakOrderedSet[Callbacks]] = CallerVar(WeakOrderedSet, per_lifetime=False)
_POOL = CallerVar(partial(ThreadPool, "coord-aio", THREADS), per_lifetime=False)
_QUEUES = CallerVar(CallQueues, per_lifetime=False)


def bind_handles(caller: Caller) -> None:
    """Give the current event loop to each async handle of `caller` that has none, whichever handle a host was given."""
    for callbacks in _CALLBACKS.get(caller).all():
        callbacks.bind()


def move_handles(caller: Caller, old: asyncio.AbstractEventLoop, new: asyncio.AbstractEventLoop) -> None:
    """Give the event loop `new` to each async handle of `caller` that uses `old`."""
    for callbacks in _CALLBACKS.get(caller).all():
        if callbacks.event_loop is old:
            callbacks.move_to(new)


class Bridge:
    """Runs blocking calls on threads. The threads are created on demand, so a bridge survives restarts and forks."""

    def __init__(self, sync: Coordinator) -> None:
        self.sync = sync
        self.caller = caller_of(sync)
        self.callbacks = Callbacks(ASYNC_CALLBACKS.get(self.caller))
        _CALLBACKS.get(self.caller).add(self.callbacks)
        self.callbacks.bind()
        self._pool, self._queues = _POOL.get(self.caller), _QUEUES.get(self.caller)
        #: The calls that retry the start on threads of their own. Further calls queue, which limits the threads.
        self._starting: set[object] = set()

    async def await_start(self, timeout: float | timedelta | None) -> float | None:
        """The async version of `Caller.await_start`."""
        self.callbacks.bind()
        if self.caller.is_deferred:
            return await self.request(self.caller.await_start, timeout)
        return None if timeout is None else in_seconds(timeout)

    async def await_group(self, timeout: float | timedelta | None) -> float | None:
        """The async version of `Caller.await_group`."""
        self.callbacks.bind()
        if self.caller.is_deferred:
            return await self.request(self.caller.await_group, timeout)
        return self.caller.await_group(timeout)

    async def running_loop(self) -> Loop:
        """Return the coordinator's background loop. This is the async version of `Caller.running_loop`."""
        await self.await_start(None)
        return self.caller.running_loop()

    def submit[T](self, function: Callable[[], T], kind: Hashable = None) -> Future[T]:
        """Queue `function` behind the calls of its kind. Raises Unavailable if the process is at its thread limit."""
        self.callbacks.bind()
        call: Callable[[], T] = partial(call_in_scope, for_caller(function))
        return self._queues.submit(call, kind or kind_of_call(function), self._start_thread)

    def _start_thread(self, function: Callable[[], None]) -> None:
        self._pool.submit(function).add_done_callback(self._end_idle_threads)

    def _end_idle_threads(self, work: Future[Any]) -> None:
        """Make the background loop end the idle threads after a while, and when the coordinator stops."""
        loop, pool = self.caller.loop, self._pool
        if loop is not None and pool.clear not in loop.at_end:
            loop.at_end.append(pool.clear)
            loop.periodic_tasks.append(pool.trim)
        if loop is None or not loop.running:
            pool.clear()

    async def call[T](self, function: Callable[..., T], /, *arguments: Any, **keywords: Any) -> T:
        """Run a short blocking call. If the task is cancelled, a call that has already started continues."""
        call = partial(function, *arguments, **keywords)
        return await self._on_thread(call, kind_of_call(call), math.inf)

    async def query[T](self, function: Callable[..., T], /, *arguments: Any) -> T:
        """Like `request`, for a function that has no `timeout` parameter."""
        return await self.request(lambda timeout: function(*arguments), None, kind_of_call(function))

    async def request[T](
        self, function: Callable[..., T], timeout: float | timedelta | None, kind: Hashable = None
    ) -> T:
        """Run `function(timeout=timeout)` on a thread. Waiting for the thread counts towards the timeout.

        kind: the `kind_of_call` of the function that `function` wraps, if any.
        """
        call, kind = partial(function, timeout=timeout), kind or kind_of_call(function)
        if timeout in (None, math.inf) and self.caller.serving.calls_outlast_outage():
            return await self.wait(call)  # a pool thread could not be cancelled
        seconds, started_at = self.caller.default_timeout if timeout is None else in_seconds(timeout), clock()
        if not isinstance(seconds, int | float) or isinstance(seconds, bool) or not 0 <= seconds < math.inf:
            return await self._on_thread(call, kind, math.inf)
        if self.caller.lifecycle.retries_start_within(seconds) and len(self._starting) < THREADS:
            # A pool thread cannot be cancelled, and would block the process's exit until the timeout.
            try:
                self._starting.add(call)
                return await self.wait(call)
            finally:
                self._starting.discard(call)

        def run() -> T:
            queued = clock() - started_at
            return call() if queued < _QUEUED_SECONDS else function(timeout=remainder(seconds - queued, seconds))

        return await self._on_thread(run, kind, seconds)

    async def _on_thread[T](self, function: Callable[[], T], kind: Hashable, seconds: float) -> T:
        """Run `function` on the pool. Raises Unavailable if it gets no thread within `seconds`."""
        deadline = clock() + seconds
        while True:
            try:
                work = self.submit(function, kind)
                break
            except Unavailable:
                if clock() >= deadline:
                    raise
            await sleep(min(_NO_THREAD_SECONDS, deadline - clock()))
        outcome, timer = outcome_of(work), None
        try:
            if seconds < math.inf:
                delay = max(deadline - clock(), RESPONSE_SECONDS)
                timer = outcome.get_loop().call_later(delay, _expire, work, outcome, seconds)
            return await outcome
        finally:
            work.cancel()
            if timer is not None:
                timer.cancel()

    async def update[T](
        self, update: Callable[..., T], fn: Callable[[Any], Any], timeout: float | timedelta | None
    ) -> T:
        """Run `update(fn, timeout=timeout)` on a pool thread. If `fn` is async, it runs on the current event loop."""
        check_callable(fn, "update")
        loop, context, abandoned = asyncio.get_running_loop(), contextvars.copy_context(), ReentrantEvent()

        def apply(value: Any) -> Any:
            # In the caller's context, which the task that awaits the result inherits.
            return context.run(lambda: block_on(fn(value), loop, "update", abandoned))

        try:
            return await self.request(partial(update, apply), timeout, kind_of_call(update, fn))
        finally:
            abandoned.set()

    def end_work[T](self, function: Callable[..., T], /, *arguments: Any) -> asyncio.Future[T]:
        """Start a call such as `resign` or `stop`, which blocks until the hooks have returned.

        The call completes even if the task is cancelled or the event loop ends. A call made from a hook runs on that
        hook's thread, so that the synchronous code does not wait for the calling hook.
        """
        self.callbacks.bind()
        exempt_this_callback()
        call = outcome_of(spawn(partial(function, *arguments), hook_thread()))
        exempt_this_task(call)
        return call

    async def wait[T](self, function: Callable[[], T], undo: Callable[[], object] | None = None) -> T:
        """Run a call that may block indefinitely on a dedicated thread. Cancelling the task interrupts the call.

        undo: reverts the effect of a call that changes its handle. It is called if the call succeeded even though the
            task was cancelled, and must not block.
        """
        self.callbacks.bind()
        cancellation = Cancellation()
        work = spawn(partial(cancellation.run, function))
        try:
            result: T = await outcome_of(work)
            return result
        except asyncio.CancelledError:
            cancellation.cancel()
            if undo is not None:
                work.add_done_callback(lambda work: work.exception() or undo())
                await wait_for_withdrawal(work)
            raise

    async def run(self, steps: Steps, timeout: float | None) -> bool:
        """Run a step generator (see `coord._features.calls.steps`) in this task. It must use `TaskWaiter` objects.

        Returns whether there was a step to wait for.
        Raises Unavailable if a blocking step gets no thread within the call's `timeout`. -1 is forever.
        """
        self.callbacks.bind()
        started_at = clock()

        async def call(step: Callable[[], Any]) -> Any:
            seconds = timeout_seconds(timeout, self.caller.default_timeout)
            left = remainder(started_at + seconds - clock(), seconds)
            # A string names what the step waits for, such as another process's transaction.
            names = [each for each in getattr(step, "args", ()) if type(each) is str]
            return await self.request(lambda timeout: step(), left, (*kind_of_call(step), *names))

        try:
            if (step := next(steps, None)) is None:
                return False
            while True:
                step = steps.send(await (call(step) if callable(step) else step.waiter.wait(step.seconds)))
        except StopIteration:
            return True
        finally:
            steps.close()


def _expire(work: Future[Any], outcome: asyncio.Future[Any], seconds: float) -> None:
    """Fail a call that is still queued."""
    if work.cancel() and not outcome.done():
        outcome.set_exception(
            not_ready(
                f"The call could not start within {seconds:g} s and had no effect. It was queued behind earlier calls "
                f"of the same function, of which at most {THREADS} run at once. Retry later, or make fewer concurrent "
                "calls."
            )
        )


def spawn[T](function: Callable[[], T], execute: Callable[[Callable[[], None]], None] | None = None) -> Future[T]:
    """Run `function` on a new daemon thread, or through `execute`."""
    work: Future[T] = Future()
    function = for_caller(function)

    def run() -> None:
        try:
            work.set_result(call_in_scope(function))
        except BaseException as error:
            work.set_exception(error)

    if execute is None:
        new_thread(run, name="coord-aio-wait").start()
    else:
        execute(run)
    return work


async def wait_for_withdrawal(work: Future[Any]) -> None:
    """Wait briefly for a cancelled call to clean up, so that the task can use the same handle again."""
    waiter = TaskWaiter()
    work.add_done_callback(waiter.done)
    await waiter.wait(RESPONSE_SECONDS)


class HasBridge(Protocol):
    """The part of an async coordinator that its handles use."""

    @property
    def _bridge(self) -> Bridge: ...


def bridge_of(coordinator: HasBridge | Bridge) -> Bridge:
    return coordinator if isinstance(coordinator, Bridge) else coordinator._bridge
