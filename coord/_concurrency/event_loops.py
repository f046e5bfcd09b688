"""Lets other threads and sockets wake or cancel a task on an asyncio event loop."""

import asyncio
import threading
import weakref
from collections.abc import Callable, Container
from concurrent.futures import Future
from contextvars import copy_context
from functools import partial
from typing import Any, NamedTuple, Protocol

from coord._concurrency.callback_scope import call_in_scope
from coord._concurrency.lazy_timers import LazyTimer
from coord._concurrency.observed_events import Flag
from coord._concurrency.task_wakeups import schedule_on_loop, wake_task
from coord._concurrency.thread_pool import ThreadPool
from coord._concurrency.threads import ReentrantEvent

_NEVER_SECONDS = 1e9
#: How often `cancel_task` has cancelled each task, and any task of each event loop.
_cancellations: weakref.WeakKeyDictionary[object, int] = weakref.WeakKeyDictionary()


class Timer(Protocol):
    def cancel(self) -> None: ...


#: Receives a cancelled task, and starts the timer that deals with an overrun. The caller cancels the timer when the
#: task's work ends.
type OverrunTimer = Callable[[asyncio.Task[Any]], Timer]


class ThreadsafeFuture[T]:
    """An asyncio future that another thread completes. The result is ignored if the future was cancelled."""

    def __init__(self) -> None:
        self._loop = asyncio.get_running_loop()
        self.future: asyncio.Future[T] = self._loop.create_future()

    def set_result(self, result: T) -> None:
        self._complete(self.future.set_result, result)

    def set_exception(self, exception: BaseException) -> None:
        if isinstance(exception, StopIteration):
            # A future rejects StopIteration and would never complete. Coroutines convert it in the same way.
            cause, exception = exception, RuntimeError("A function on a thread raised StopIteration.")
            exception.__cause__ = cause
        self._complete(self.future.set_exception, exception)

    def _complete(self, settle: Callable[[Any], object], value: Any) -> None:
        schedule_on_loop(self._loop, lambda: None if self.future.done() else settle(value))


class TaskWaiter:
    """The equivalent of `coord._concurrency.threads.Waiter` for an asyncio task.

    Only the event loop keeps the waiting task alive. If the loop is closed without cancelling the task, the garbage
    collector ends the wait, and the task withdraws its request.
    """

    def __init__(self) -> None:
        self.answer: Any = None
        self._loop = asyncio.get_running_loop()
        self._answered = False
        self._has_waited = False
        self._future: Callable[[], asyncio.Future[bool] | None] = lambda: None

    def done(self, answer: Any) -> None:
        self.answer = answer
        if not self._has_waited and running_event_loop() is self._loop:
            self._answered = True  # the task has read its own response, so the event loop needs no wake-up
        else:
            wake_task(self._loop, self._wake)

    async def wait(self, seconds: float) -> bool:
        """Wait for the response. Return False if it does not arrive within `seconds`."""
        self._has_waited = True
        if self._answered:
            return True
        future: asyncio.Future[bool] = self._loop.create_future()
        self._future = weakref.ref(future)
        # This is cheaper than `asyncio.wait`, which matters because it runs for every write.
        timer = LazyTimer(self._loop, min(seconds, _NEVER_SECONDS), self._settle, future)
        try:
            return await future
        finally:
            timer.cancel()

    def after_ready_tasks(self, act: Callable[[], object]) -> None:
        """Call `act` after the tasks that are ready now have run. Call this on the event loop."""
        self._loop.call_soon(act)

    def for_socket(self) -> SocketWaiter:
        """Return a second waiter, with which the task can wait for a socket."""
        return SocketWaiter()

    def _wake(self) -> None:
        self._answered = True
        self._settle(self._future())

    def _settle(self, future: asyncio.Future[bool] | None) -> None:
        if future is not None and not future.done():
            future.set_result(self._answered)


class SocketWaiter(TaskWaiter):
    """Lets a task wait once for a socket to become readable."""

    _descriptor: int | None = None

    def watch(self, descriptor: int) -> bool:
        """Start watching a socket. Return False if the event loop cannot do that."""
        self._descriptor = descriptor
        try:
            self._loop.add_reader(descriptor, self._wake)
        except NotImplementedError:
            self._descriptor = None
        return self._descriptor is not None

    def unwatch(self) -> None:
        """Stop watching. Call this before the socket is closed or passed on. Idempotent."""
        if self._descriptor is not None and not self._loop.is_closed():
            self._loop.remove_reader(self._descriptor)
        self._descriptor = None

    def _wake(self) -> None:
        self.unwatch()  # or the event loop would spin if the coroutine is never resumed
        super()._wake()


def outcome_of[T](work: Future[T]) -> asyncio.Future[T]:
    """Wrap the concurrent future `work` in an asyncio future. Cancelling the wrapper does not cancel `work`."""
    wrapper = ThreadsafeFuture[T]()

    def complete(work: Future[Any]) -> None:
        if not work.cancelled():
            error = work.exception()
            wrapper.set_result(work.result()) if error is None else wrapper.set_exception(error)

    work.add_done_callback(complete)
    return wrapper.future


async def to_thread[T](function: Callable[..., T], *arguments: Any) -> T:
    """Like `asyncio.to_thread`, but on a new thread, because the application may fill the default executor."""
    call = partial(copy_context().run, call_in_scope, function, *arguments)
    return await outcome_of(ThreadPool("coord-request", 0).submit(call))


def running_event_loop() -> asyncio.AbstractEventLoop | None:
    """Return the event loop that runs in this thread, if there is one."""
    try:
        return asyncio.get_running_loop()
    except RuntimeError:
        return None


def when_set(event: threading.Event | Flag, listener: Callable[[], None]) -> Callable[[], None]:
    """Call `listener` at least once when `event` is set. Return a function that unsubscribes the listener."""
    if isinstance(event, Flag):
        return event.when_set(listener)
    assert isinstance(event, ReentrantEvent), "Expected a coord._concurrency.threads.ReentrantEvent."
    event.listeners.append(listener)
    if event.is_set():
        listener()
    return lambda: event.listeners.remove(listener)


def this_task() -> asyncio.Task[Any]:
    task = asyncio.current_task()
    assert task is not None, "Must be called from an asyncio task."
    return task


def _generator_closers(loop: asyncio.AbstractEventLoop) -> dict[asyncio.Task[Any], bool]:
    """Return the tasks of `loop` that are awaiting the `aclose` of an async generator. Any thread may call this.

    A task's value is True if that is all it does, as in the task that asyncio starts for a dropped generator. Python
    does not reveal which generator a task is closing.
    """
    closers = {}
    for task in asyncio.all_tasks(loop):
        awaited: object = task.get_coro()
        while (inner := getattr(awaited, "cr_await", None)) is not None:
            awaited = inner
        if type(awaited).__name__ == "async_generator_athrow":  # the module `types` has no name for this class
            closers[task] = awaited is task.get_coro()
    return closers


def cancel_task(task: asyncio.Task[Any]) -> None:
    """Cancel a task whose work must stop."""
    for owner in task, task.get_loop():
        _cancellations[owner] = _cancellations.get(owner, 0) + 1
    if not task.done():  # otherwise `cancel` would only stop asyncio from reporting an unretrieved exception
        task.cancel()


def cancel_again(task: asyncio.Task[Any]) -> None:
    """Repeat a call of `cancel_task`. The task still counts one cancellation, which `Interruption.end` withdraws."""
    task.uncancel()
    cancel_task(task)


def with_contexts(error: BaseException | None) -> list[BaseException]:
    """Return `error` and the exceptions that were being handled when it was raised, oldest first."""
    chain: dict[int, BaseException] = {}
    while error is not None and id(error) not in chain:
        chain[id(error)] = error
        error = error.__context__
    return list(reversed(chain.values()))


class Cancellations(NamedTuple):
    """The cancellations so far that may concern one task."""

    #: The calls of `cancel_task` for the task itself, and for any task of its event loop.
    direct: int
    on_loop: int
    #: The task's own count.
    pending: int

    @classmethod
    def of(cls, task: asyncio.Task[Any]) -> Cancellations:
        return cls(_cancellations.get(task, 0), _cancellations.get(task.get_loop(), 0), task.cancelling())

    def is_stopped_since(self, before: Cancellations) -> bool:
        """Return whether coord has cancelled the task, or may have done so through a parent task."""
        return self.direct > before.direct or (self.pending > before.pending and self.on_loop > before.on_loop)


class Interruption:
    """Lets any thread cancel the asyncio task that is running a `with` block.

    When the block exits, the CancelledError is replaced with a more specific error.

    The task stays alive only as long as its event loop is open. If the loop is closed without cancelling the task, the
    garbage collector ends the block, which releases its lock.
    """

    def __init__(self, event: threading.Event | Flag | None = None, overrun: OverrunTimer | None = None) -> None:
        """Bind to the current task. If `event` is given, the task is interrupted when the event is set."""
        task = this_task()
        self.loop = task.get_loop()
        self._task = weakref.ref(task)
        # A timer is the one reference that a loop keeps until it closes.
        self._timers: list[weakref.ref[Timer]] = [weakref.ref(LazyTimer(self.loop, _NEVER_SECONDS, id, task))]
        self._overrun = overrun
        self._over = self.interrupted = False
        self._unsubscribe = None if event is None else when_set(event, self.interrupt)

    def is_current(self) -> bool:
        """Return whether the caller is running in the task that `interrupt` would cancel."""
        return running_event_loop() is self.loop and asyncio.current_task() is self._task() is not None

    def possible_stoppers(self) -> list[object]:
        """Return the event loop's tasks that may be awaiting, from a generator's cleanup, a stop that starts now.

        `gather` runs the stop in a new task, and asyncio does not reveal which task awaits that one.
        """
        current = [asyncio.current_task()] if running_event_loop() is self.loop else []
        closers = [task for task, is_sole in _generator_closers(self.loop).items() if not is_sole]
        return [task for task in (*current, *closers) if task is not None]

    def is_generator_closing(self, ignored: Container[object]) -> bool:
        return any(task not in ignored for task in _generator_closers(self.loop))

    def has_task_ended(self) -> bool:
        return (task := self._task()) is None or task.done()

    def has_task_failed(self) -> bool:
        """Return whether the task has ended with an exception or a cancellation."""
        task = self._task()
        if task is None or not task.done():
            return False
        # Only a failed task keeps a stack. `exception()` would stop asyncio from reporting an unretrieved exception.
        return task.cancelled() or bool(task.get_stack(limit=1))

    def disarm(self) -> None:
        """Do not cancel the task from now on, because it is no longer running the block."""
        self._over = True

    def interrupt(self) -> None:
        schedule_on_loop(self.loop, self._cancel)

    def _cancel(self) -> None:
        if not self._over and (task := self._task()) is not None:
            self._over = self.interrupted = True
            cancel_task(task)
            if self._overrun is not None:
                self._timers.append(weakref.ref(self._overrun(task)))

    def end(self, error: BaseException | None) -> bool:
        """Record that the block has exited. `error` is the exception that it raised, if any.

        Return True if that exception is a cancellation caused only by this interruption.
        """
        self._over = True
        task = self._task()
        for reference in self._timers:
            if (timer := reference()) is not None:
                timer.cancel()
        if self._unsubscribe is not None:
            self._unsubscribe()
            self._unsubscribe = None  # it refers to this object, and would leave the hold to the garbage collector
        if not self.interrupted:
            return False
        others = task.uncancel() if task is not None else 0
        return isinstance(error, asyncio.CancelledError) and not others
