"""Thread synchronization primitives: waiters, events, futures, and a dispatcher thread for callbacks."""

import copy
import heapq
import itertools
import math
import os
import queue
import threading
from collections.abc import Callable, Iterator
from concurrent.futures import Future
from contextlib import contextmanager, suppress
from contextvars import Context
from functools import partial
from typing import Any, Protocol

from coord._concurrency.callback_scope import call_in_scope
from coord._logs.logs import Log
from coord._platform.clock import clock
from coord._platform.gil import lower_switch_interval, restore_switch_interval
from coord._platform.interrupts import call_locked, ignoring, reraise_interrupt
from coord._platform.own_threads import new_thread
from coord._platform.signals import SIGNALS_END_WAITS
from coord._platform.sleeping import sleep
from coord._platform.statements import InterruptSafeCondition
from coord.errors import CoordError, ForkedError, Unavailable, kind_of, with_kind

_log = Log("coord.host")


#: Seconds between attempts to start a thread.
_NO_THREAD_SECONDS = 0.05
#: Maximum time in seconds that a thread is expected to hold a condition's lock just to check some state.
BRIEF_WAIT_SECONDS = 0.02
#: Seconds that a waiter keeps the switch interval lowered. A response that takes longer is unlikely to arrive soon.
_SOON = 0.1
#: The longest time in seconds that the main thread blocks at once. See `wait_in_slices`.
SIGNAL_CHECK_SECONDS = 1.0 if SIGNALS_END_WAITS else 0.2
#: The same for other threads. On Windows, a timeout of more than 49 days raises OverflowError.
_SLICE_SECONDS = 1e6
THREAD_LIMIT_REMEDY = (
    "Raise the thread limit of this process or its user (ulimit -u, or the container's pids.max), free up memory, "
    "or run fewer threads."
)


def wait_in_slices[T](wait: Callable[[Any], T], seconds: float | None) -> T:
    """Call `wait(timeout)` until its result is true or `seconds` have passed, and return that result. None is forever.

    Every long wait on an application's thread goes through this function. Python runs signal handlers only on the main
    thread, and does not wake that thread if the kernel delivers the signal to one of coord's threads. On Windows,
    not even Ctrl-C interrupts a wait for a lock or a socket.
    """
    left = math.inf if seconds is None else seconds
    if left <= SIGNAL_CHECK_SECONDS:
        return wait(seconds)
    longest = SIGNAL_CHECK_SECONDS if threading.get_ident() == threading.main_thread().ident else _SLICE_SECONDS
    if left <= longest:
        return wait(seconds)
    deadline = clock() + left
    while not (result := wait(min(left, longest))) and (left := deadline - clock()) > 0:
        pass
    return result


def join(thread: threading.Thread, seconds: float | None) -> None:
    """Wait up to `seconds` for a thread that has been started to end."""

    def has_ended(timeout: float | None) -> bool:
        thread.join(timeout)
        return not thread.is_alive()

    wait_in_slices(has_ended, seconds)


class Waitable(Protocol):
    """An object that a thread can wait on: a condition variable whose lock the caller holds, or a `Bell`."""

    def wait_for(self, predicate: Callable[[], bool], timeout: float | None = None, /) -> object: ...


#: A function that blocks a reader's thread. Its arguments are the object to wait on, a predicate and a timeout.
WaitFor = Callable[[Waitable, Callable[[], bool], "float | None"], object]


class Waiter:
    """Lets one caller wait for one response. It uses a plain lock, which is the cheapest way to block a thread."""

    __slots__ = ("_lock", "answer")

    def __init__(self) -> None:
        self.answer: Any = None
        self._lock = threading.Lock()
        self._lock.acquire()

    def done(self, answer: Any) -> None:
        self.answer = answer
        self._lock.release()

    def wait(self, seconds: float) -> bool:
        """Wait for the response. Return False if it does not arrive within `seconds`."""
        # Register by thread id, so that if an interrupt skips the `finally` block, the thread's next wait cleans up.
        thread = threading.get_ident()
        try:
            lower_switch_interval(thread)
            if self._lock.acquire(timeout=_SOON if seconds > _SOON else max(0.0, seconds)):
                return True
        finally:
            restore_switch_interval(thread)
        return seconds > _SOON and self.wait_idle(seconds - _SOON)

    def wait_idle(self, seconds: float) -> bool:
        """Wait like `wait`, but leave the switch interval alone. Use this if no request is in flight."""
        cancellation = _cancellations.get(threading.get_ident())
        limit = seconds if cancellation is None else min(seconds, cancellation.deadline - clock())
        is_answered = wait_in_slices(lambda timeout: self._lock.acquire(timeout=timeout), max(0.0, limit))
        if not is_answered and limit < seconds:
            raise Cancelled
        return is_answered


#: The threads that callers wait for, each with its pid. The garbage collector may run a finalizer on such a thread. If
#: the finalizer made a blocking API call, it would deadlock, either directly or through another thread.
_awaited: dict[int, int] = {}


@contextmanager
def awaited() -> Iterator[None]:
    """Record that other threads wait for the current thread. To avoid deadlock, it must not wait for them."""
    number = threading.get_ident()
    _awaited[number] = os.getpid()
    try:
        yield
    finally:
        _awaited.pop(number, None)


def is_awaited() -> bool:
    """Return whether other threads wait for the current thread, as marked by `awaited`."""
    process = _awaited.get(threading.get_ident())
    return process is not None and process == os.getpid()


#: The strand that each thread is running, with its pid. See `coord._concurrency.strands`.
_strands: dict[int, tuple[int, int]] = {}
#: Returns negative numbers, which no thread has as its id.
new_strand_id: Callable[[], int] = partial(next, itertools.count(-1, -1))


@contextmanager
def running_strand(strand: int) -> Iterator[None]:
    """Make `strand` the `strand_id` of the current thread."""
    number = threading.get_ident()
    _strands[number] = strand, os.getpid()
    try:
        yield
    finally:
        _strands.pop(number, None)


def strand_id() -> int:
    """Return the id of the strand that the current thread is running, or else the thread's own id."""
    number = threading.get_ident()
    entry = _strands.get(number)
    return entry[0] if entry is not None and entry[1] == os.getpid() else number


def thread_of(strand: int) -> int:
    """Return the id of the thread that is running `strand`, or 0 if the strand is waiting."""
    if strand > 0:
        return strand
    return next((number for number, (running, _) in _strands.copy().items() if running == strand), 0)


#: The threads and strands that wait for a task, each with a function that returns whether that task needs the calling
#: thread, as it needs its event loop, and one that returns the task's coroutine.
_task_waits: dict[int, tuple[Callable[[], bool], Callable[[], object]]] = {}


@contextmanager
def waiting_for_task(is_needed: Callable[[], bool], find_coroutine: Callable[[], object]) -> Iterator[None]:
    """Mark the current thread or strand as waiting for an asyncio task.

    The thread cannot continue while that task's event loop is blocked.
    """
    number = strand_id()
    _task_waits[number] = is_needed, find_coroutine
    try:
        yield
    finally:
        _task_waits.pop(number, None)


def needs_caller(thread: int | None) -> bool:
    """Return whether `thread` is waiting for a task that runs on the caller's event loop, or awaits the caller."""
    is_needed, _ = _task_waits.get(thread or 0, (None, None))
    return is_needed is not None and is_needed()


def coroutine_awaited_by(thread: int) -> object:
    """Return the coroutine of the task that `thread` is waiting for, or None."""
    _, find_coroutine = _task_waits.get(thread, (None, None))
    return None if find_coroutine is None else find_coroutine()


def wait_for(waits: Waitable, predicate: Callable[[], bool], seconds: float | None) -> object:
    """Block until `predicate` is true or `seconds` have passed. Another thread can end the wait with a `Cancellation`.

    A thread that callers wait for must not block, so on such a thread the predicate is checked only once.
    """
    if is_awaited():
        return predicate()
    cancellation = _cancellations.get(threading.get_ident())
    if cancellation is not None:
        return cancellation.wait(waits, predicate, seconds)
    if isinstance(waits, Bell):
        return waits.wait_for(predicate, seconds)  # which waits in slices itself
    return wait_in_slices(partial(waits.wait_for, predicate), seconds)


def wake(waits: Waitable | None) -> None:
    """Make the threads that wait on `waits` check their predicates."""
    if isinstance(waits, Bell):
        waits.ring()
    elif isinstance(waits, threading.Condition):
        with waits:
            waits.notify_all()


class Cancelled(BaseException):
    """Raised when a wait is cancelled. Blocking calls perform the same cleanup as for a KeyboardInterrupt."""


class Cancellation:
    """Lets another thread cancel a blocking call.

    The cancellation takes effect in the call's current or next `wait_for` or `ReentrantEvent.wait`. A wait for the
    response to a single request (`Waiter`) is interrupted only at `deadline`.
    """

    deadline = math.inf

    def __init__(self) -> None:
        self._cancelled = False
        self._waits: Waitable | None = None

    def run(self, function: Callable[[], Any]) -> Any:
        """Call `function` in this thread, and return its result."""
        _cancellations[threading.get_ident()] = self
        try:
            return function()
        finally:
            del _cancellations[threading.get_ident()]

    def cancel(self) -> None:
        self._cancelled = True
        wake(self._waits)

    def wait(self, waits: Waitable, predicate: Callable[[], bool], seconds: float | None) -> object:
        self._waits = waits
        result = wait_in_slices(partial(waits.wait_for, lambda: self._cancelled or predicate()), seconds)
        if self._cancelled:
            raise Cancelled
        return result


#: The active cancellation of each thread, by thread id.
_cancellations: dict[int, Cancellation] = {}


class Bell:
    """Wakes waiting threads. Unlike a condition variable, it has no lock that the notifying thread must acquire. Such a
    lock could deadlock if a signal handler interrupted its holder and then waited for the notifying thread."""

    def __init__(self) -> None:
        self._waiting: set[Waiter] = set()

    def ring(self) -> None:
        """Wake all waiters so that they recheck their predicates. Call this after changing the state."""
        while self._waiting:
            try:
                waiter = self._waiting.pop()
            except KeyError:  # another thread has just removed the last waiter
                return
            waiter.done(None)

    def wait_for(self, predicate: Callable[[], bool], seconds: float | None = None) -> bool:
        """Wait up to `seconds` for `predicate()` to become true, and return its final result."""
        deadline = clock() + (math.inf if seconds is None else seconds)
        while not predicate():
            waiter = Waiter()
            try:
                self._waiting.add(waiter)
                # Check again, in case the state changed before this waiter was added.
                if predicate():
                    return True
                if not waiter.wait_idle(deadline - clock()):
                    return predicate()
            finally:
                self._waiting.discard(waiter)
        return True


class AtomicMax:
    """Tracks the highest number recorded by any thread. It takes no lock, so signal handlers can use it safely."""

    __slots__ = ("_negated",)

    def __init__(self) -> None:
        self._negated = [0]

    @property
    def value(self) -> int:
        return -self._negated[0]

    def raise_to(self, number: int) -> None:
        # A compare followed by a store would not be atomic. Another thread could record a higher number in between.
        if -number < self._negated[0]:
            heapq.heappush(self._negated, -number)
            del self._negated[1:]

    def reset(self) -> None:
        """Reset the maximum to zero."""
        self._negated = [0]


def start_thread(thread: threading.Thread, deadline: float) -> None:
    """Start `thread`, retrying while the system is out of threads. Raises Unavailable when `clock` hits `deadline`.

    Raises PythonFinalizationError immediately if the interpreter is shutting down.
    """
    while True:
        try:
            thread.start()
            return
        except PythonFinalizationError:
            raise  # no retry and no higher limit can help
        except RuntimeError as error:
            reraise_interrupt(error)
            if clock() >= deadline:
                raise Unavailable(
                    f"Cannot start the thread {thread.name}: {error}. Nothing was started. {THREAD_LIMIT_REMEDY}"
                ) from error
        sleep(_NO_THREAD_SECONDS)  # there is no notification when a thread becomes available


class ReentrantEvent(threading.Event):
    """A reentrant `threading.Event`. A signal handler can use it even if the interrupted code holds its lock."""

    def __init__(self) -> None:
        super().__init__()
        # Event has no public way to choose its lock, so every method is overridden.
        self._reentrant = InterruptSafeCondition()
        self._is_set = False
        #: The base class is gevent's Event, which takes no lock, and whose own state `gevent.wait` reads.
        self._is_green = hasattr(self, "rawlink")
        #: Called by `set`, in its thread. They must not block.
        self.listeners: list[Callable[[], None]] = []

    def is_set(self) -> bool:
        return self._is_set

    def set(self) -> None:
        with self._reentrant:
            self._is_set = True
            self._reentrant.notify_all()
        if self._is_green:
            super().set()
        for listener in self.listeners[:]:
            listener()

    def clear(self) -> None:
        self._is_set = False
        if self._is_green:
            super().clear()

    def wait(self, timeout: float | None = None) -> bool:
        cancellation = _cancellations.get(threading.get_ident())
        if cancellation is None:
            return wait_in_slices(super().wait if self._is_green else self._wait_once, timeout)
        with self._reentrant:
            return bool(cancellation.wait(self._reentrant, self.is_set, timeout))

    def _wait_once(self, timeout: float | None) -> bool:
        with self._reentrant:
            return self._is_set or self._reentrant.wait(timeout)

    def __repr__(self) -> str:
        return f"<{type(self).__name__} at {id(self):#x}: {'set' if self._is_set else 'unset'}>"


def copy_error(error: CoordError) -> CoordError:
    """Return a copy of `error` to raise. Raising the same object repeatedly would accumulate traceback frames."""
    return with_kind(kind_of(error), copy.copy(error)).with_traceback(None)


#: A function that a dispatcher runs. Its result is ignored.
Task = Callable[[], object]


class RunningCallback:
    """One call of a callback, which `coord._features.hung_callbacks` checks from the loop thread."""

    #: If set, this coroutine has the call's stack. Otherwise, `thread` has it.
    coroutine: object = None
    backlog_since: float | None = None
    is_reported = False

    def __init__(self, has_backlog: Callable[[], bool]) -> None:
        """`has_backlog` returns whether later calls are waiting for this call. It must be thread-safe."""
        self.has_backlog = has_backlog
        self.thread = threading.get_ident()


class Dispatcher:
    """Runs application callbacks in order on a dedicated thread, which starts with the first callback.

    Callbacks never run on the loop thread. No method blocks on a lock, because a signal handler may have interrupted
    another call on the same thread.
    """

    def __init__(self, name: str) -> None:
        self._name = name
        self.pid = os.getpid()
        self._tasks: queue.SimpleQueue[Task | None] = queue.SimpleQueue()
        #: The result of `_choose`, once it has been called.
        self._chosen: dict[str, threading.Thread | None] = {}
        self._closed = False
        #: True once the thread accepts no more tasks, or if the dispatcher was closed without a thread.
        self._over = False
        #: The current task. A task that calls several callbacks replaces this for each call.
        self.running: RunningCallback | None = None

    def has_backlog(self) -> bool:
        return not self._tasks.empty()

    def run(self, task: Task) -> None:
        """Run `task` on the dispatcher's thread. After `close`, run it on the caller's thread so that it is not
        lost."""
        self._tasks.put(task)
        if self._over:
            self._run_remaining()
        elif not self._chosen:
            self.ensure_started()

    def ensure_started(self) -> None:
        """Start the thread if tasks are queued. Call this periodically, because an earlier start may have failed."""
        if not self._chosen and not self._tasks.empty() and not self.start():
            _log.warning("Cannot start the thread %r, so its work is delayed. %s", self._name, THREAD_LIMIT_REMEDY)

    def start(self) -> bool:
        """Start the thread unless it has been started. Return False if the process cannot start another thread."""
        if self._chosen:
            return True
        thread: threading.Thread = new_thread(lambda: self._work(thread), name=self._name)
        try:
            thread.start()
        except RuntimeError as error:
            reraise_interrupt(error)
            return False
        self._choose(thread)
        return True

    def _choose(self, thread: threading.Thread | None) -> bool:
        """Propose a started thread, or None, to run the tasks. Return whether it is chosen. The first proposal wins.

        An interrupted `Thread.start` may or may not have started its thread, so the choice cannot be made beforehand.
        """
        return self._chosen.setdefault("thread", thread) is thread

    def close(self) -> None:
        """Let the thread exit after the queued tasks. Does not wait, because the caller may itself be a callback."""
        self._closed = True
        if self._choose(None):
            self._over = True
            self._run_remaining()
        else:
            self._tasks.put(None)

    @property
    def thread(self) -> threading.Thread | None:
        """The thread that runs the tasks, or None if it has not been started."""
        return self._chosen.get("thread")

    @property
    def closed(self) -> bool:
        return self._closed

    def join(self, timeout: float) -> None:
        """Wait for the thread to exit after `close`. Returns immediately if called from that thread."""
        thread = self.thread
        if thread is not None and thread is not threading.current_thread() and thread.is_alive():
            join(thread, timeout)

    def _work(self, thread: threading.Thread) -> None:
        if not self._choose(thread):
            return
        while (task := self._tasks.get()) is not None:
            self.running = RunningCallback(self.has_backlog)
            attempt(task)
            self.running = None
            del task  # or the last callback and its arguments would stay in memory until the next task
        self._over = True
        self._run_remaining()

    def _run_remaining(self) -> None:
        """Run the tasks that were queued after the thread stopped accepting them."""
        with suppress(queue.Empty):
            while True:
                task = self._tasks.get_nowait()
                if task is not None:
                    attempt(task)


def attempt(task: Task) -> None:
    """Run a callback in an empty context and inside `callback_scope`, and log its exception.

    The thread's context may come from an earlier callback, or from a request if the dispatcher is closed.
    """
    Context().run(_attempt, task)


def _attempt(task: Task) -> None:
    try:
        call_in_scope(task)
    except KeyboardInterrupt:
        raise
    except BaseException as error:
        reraise_interrupt(error)
        # This includes SystemExit and asyncio.CancelledError. One callback must not kill the shared thread.
        _log.failure(error, "A callback raised an exception. It will be called again for the next event.")


class LoopFuture(Future[Any]):
    """A future that the loop thread completes.

    The loop thread must never run application code, so callbacks run on the dispatcher's thread. That thread never
    completes a future, so a callback may safely wait for another future.
    """

    def __init__(self, dispatcher: Dispatcher) -> None:
        super().__init__()
        self._dispatcher = dispatcher
        # This replaces the base class's lock, which an interrupt could leave held. If that field is ever renamed, the
        # future still works, and loses only its protection against signal handlers.
        self._condition = InterruptSafeCondition()
        self.set_running_or_notify_cancel()

    def set_result(self, result: Any) -> None:
        self._complete(partial(super().set_result, result))

    def set_exception(self, exception: BaseException | None) -> None:
        self._complete(partial(super().set_exception, exception))

    def _complete(self, complete: Task) -> None:
        if not call_locked(self._condition, complete, BRIEF_WAIT_SECONDS):
            # A signal handler may have interrupted the lock's holder, and may be waiting for the loop thread.
            temporary = Dispatcher("coord-future")
            temporary.run(complete)
            temporary.close()

    def result(self, timeout: float | None = None) -> Any:
        self._await(timeout)
        return super().result(0)

    def exception(self, timeout: float | None = None) -> BaseException | None:
        self._await(timeout)
        return super().exception(0)

    def _await(self, timeout: float | None) -> None:
        """Wait up to `timeout` seconds for the future to finish."""
        if self.done():
            return
        if self._dispatcher.pid != os.getpid():
            raise ForkedError(
                f"This write was pending when process {self._dispatcher.pid} forked, and only that process will learn "
                "its outcome. Wait for the future before the fork, or read the key."
            )
        wait_in_slices(self._wait_once, timeout)

    def _wait_once(self, timeout: float | None) -> bool:
        with ignoring(TimeoutError):  # an interrupt in `futures.wait` could leave the lock held
            super().exception(timeout)
        return self.done()

    def add_done_callback(self, fn: Callable[[Future[Any]], object]) -> None:
        # A callback must not reference this future. That would create a cycle for the garbage collector to free.
        super().add_done_callback(partial(_dispatch, self._dispatcher, fn))


def _dispatch(dispatcher: Dispatcher, fn: Callable[[Future[Any]], object], future: Future[Any]) -> None:
    dispatcher.run(partial(fn, future))
