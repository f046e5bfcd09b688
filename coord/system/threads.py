"""How threads wait for each other: one answer, a future, callbacks on a thread of their own.

What must not live here: what the background thread does (`coord.engine.loop`).
"""

from __future__ import annotations

import copy
import heapq
import math
import os
import queue
import threading
import time
from collections import deque
from collections.abc import Callable, Iterator
from concurrent.futures import Future
from concurrent.futures._base import FINISHED, RUNNING
from contextlib import contextmanager, suppress
from functools import partial
from typing import Any, Protocol

from coord.errors import CoordError, ForkedError, Unavailable
from coord.system.clock import clock
from coord.system.interpreter import hurry, relax
from coord.system.logs import Log

_log = Log("coord.host")


#: Seconds until it is tried again to start a thread.
_NO_THREAD_SECONDS = 0.05
#: Seconds that a thread needs at most for a condition that it takes only to look at something.
BRIEFLY = 0.02
#: An answer that does not come within so many seconds is not near.
_SOON = 0.1


class Waits(Protocol):
    """A condition that the caller holds, or a `Bell`."""

    def wait_for(self, predicate: Callable[[], bool], timeout: float | None = None, /) -> object: ...


#: How a reader's thread waits: (what wakes it, predicate to wait for, seconds at most).
WaitFor = Callable[[Waits, Callable[[], bool], "float | None"], object]


class Waiter:
    """One caller waiting for one answer. A bare lock is the cheapest thing a thread can sleep on."""

    __slots__ = ("_lock", "answer")

    def __init__(self) -> None:
        self.answer: Any = None
        self._lock = threading.Lock()
        self._lock.acquire()

    def done(self, answer: Any) -> None:
        self.answer = answer
        self._lock.release()

    def wait(self, seconds: float) -> bool:
        """False: no answer within `seconds`."""
        # In the thread's name: if an interrupt comes just before it relaxes, its next wait makes up for that.
        thread = threading.get_ident()
        try:
            hurry(thread)
            if self._lock.acquire(timeout=_SOON if seconds > _SOON else max(0.0, seconds)):
                return True
        finally:
            relax(thread)
        return seconds > _SOON and self._lock.acquire(timeout=min(seconds - _SOON, threading.TIMEOUT_MAX))


#: The threads that callers wait for, each with its process. The garbage collector may run a finalizer there, which uses
#: the API, and would wait for this very thread, or for one that waits for it.
_awaited: dict[int, int] = {}


@contextmanager
def awaited() -> Iterator[None]:
    """Marks the present thread as one that callers wait for, and that must not wait for any."""
    number = threading.get_ident()
    _awaited[number] = os.getpid()
    try:
        yield
    finally:
        _awaited.pop(number, None)


def is_awaited() -> bool:
    """Whether callers wait for the present thread."""
    process = _awaited.get(threading.get_ident())
    return process is not None and process == os.getpid()


#: The threads that wait for a task of asyncio, each with a function that returns whether it is called on that task's
#: event loop.
_task_waits: dict[int, Callable[[], bool]] = {}


@contextmanager
def waiting_for_task(is_on_its_loop: Callable[[], bool]) -> Iterator[None]:
    """Mark this thread as one that cannot continue while an event loop is blocked."""
    number = threading.get_ident()
    _task_waits[number] = is_on_its_loop
    try:
        yield
    finally:
        _task_waits.pop(number, None)


def needs_caller(thread: int | None) -> bool:
    """Return whether `thread` waits for a task of the event loop that is running the caller."""
    is_on_its_loop = _task_waits.get(thread or 0)
    return is_on_its_loop is not None and is_on_its_loop()


def wait_for(waits: Waits, predicate: Callable[[], bool], seconds: float | None) -> object:
    """Wait until it is true; but on a thread that others wait for, only look. See also `Cancellation`."""
    if is_awaited():
        return predicate()
    cancellation = _cancellations.get(threading.get_ident())
    return waits.wait_for(predicate, seconds) if cancellation is None else cancellation.wait(waits, predicate, seconds)


class Cancelled(BaseException):
    """Raised by a wait that was cancelled. Blocking calls clean up after it as they do after a KeyboardInterrupt."""


class Cancellation:
    """Lets another thread end a blocking call, at its current or next `wait_for` or `Event.wait`. A wait for the
    response to one request (`Waiter`) is not interrupted."""

    def __init__(self) -> None:
        self._cancelled = False
        self._waits: Waits | None = None

    def run(self, function: Callable[[], Any]) -> Any:
        """Call `function` in this thread, and return its result."""
        _cancellations[threading.get_ident()] = self
        try:
            return function()
        finally:
            del _cancellations[threading.get_ident()]

    def cancel(self) -> None:
        self._cancelled = True
        waits = self._waits
        if isinstance(waits, Bell):
            waits.ring()
        elif isinstance(waits, threading.Condition):
            with waits:
                waits.notify_all()

    def wait(self, waits: Waits, predicate: Callable[[], bool], seconds: float | None) -> object:
        self._waits = waits
        result = waits.wait_for(lambda: self._cancelled or predicate(), seconds)
        if self._cancelled:
            raise Cancelled
        return result


#: By thread.
_cancellations: dict[int, Cancellation] = {}


class Bell:
    """Wakes threads that wait for something. Unlike a condition it has no lock, for which the thread that rings would
    have to wait: a signal handler may have interrupted its holder, and wait for that very thread."""

    def __init__(self) -> None:
        self._waiting: deque[Waiter] = deque()

    def ring(self) -> None:
        """Have all who wait look again. Call it after the change."""
        while self._waiting:
            self._waiting.popleft().done(None)

    def wait_for(self, predicate: Callable[[], bool], seconds: float | None = None) -> bool:
        """Wait until `predicate()` is true, at most `seconds`; returns whether it is."""
        deadline = clock() + (math.inf if seconds is None else seconds)
        while not predicate():
            waiter = Waiter()
            self._waiting.append(waiter)
            # What rang before this one was there has changed something that is seen now.
            if predicate():
                return True
            if not waiter.wait(deadline - clock()):
                return predicate()
        return True


class Highest:
    """The highest of the numbers that any threads have noted. It has no lock, for the same reason as `Bell`."""

    __slots__ = ("_negated",)

    def __init__(self) -> None:
        self._negated = [0]

    @property
    def value(self) -> int:
        return -self._negated[0]

    def raise_to(self, number: int) -> None:
        # A comparison and a store would be two steps, between which another thread may note a higher one.
        if -number < self._negated[0]:
            heapq.heappush(self._negated, -number)
            del self._negated[1:]

    def reset(self) -> None:
        """Forget all numbers."""
        self._negated = [0]


def start_thread(thread: threading.Thread, deadline: float) -> None:
    """Start it. If the system has no thread to give, wait until it has; Unavailable at `deadline`, by `clock`."""
    while True:
        try:
            thread.start()
            return
        except RuntimeError as error:
            if clock() >= deadline:
                raise Unavailable(
                    f"no thread can be started for {thread.name}: {error}; nothing was started; let this process, or "
                    "its user, have more threads (ulimit -u, pids.max of its container), or run fewer"
                ) from error
        time.sleep(_NO_THREAD_SECONDS)  # nothing tells when there is one again


class Event(threading.Event):
    """A `threading.Event` that a signal handler may use even if it has interrupted another use of it, on the same
    thread, which holds the event's own lock."""

    def __init__(self) -> None:
        super().__init__()
        self._cond = threading.Condition(threading.RLock())
        #: Called by `set`, in its thread. They must not block.
        self.listeners: list[Callable[[], None]] = []

    def set(self) -> None:
        super().set()
        for listener in self.listeners[:]:
            listener()

    def wait(self, timeout: float | None = None) -> bool:
        cancellation = _cancellations.get(threading.get_ident())
        if cancellation is None:
            return super().wait(timeout)
        with self._cond:
            return bool(cancellation.wait(self._cond, self.is_set, timeout))


def fresh(error: CoordError) -> CoordError:
    """A copy to raise. One object raised again and again would gather the frames of every caller it was raised to."""
    return copy.copy(error).with_traceback(None)


#: What a dispatcher runs; the result is ignored.
Task = Callable[[], object]


class Dispatcher:
    """Runs users' callbacks, in order, on a thread of their own: never on the loop's. Started by the first callback.

    Nobody waits for a lock here: a signal handler may have interrupted any other caller, on its thread.
    """

    def __init__(self, name: str) -> None:
        self._name = name
        self.pid = os.getpid()
        self._tasks: queue.SimpleQueue[Task | None] = queue.SimpleQueue()
        self._thread: threading.Thread | None = None
        #: Taken for good by whoever has started the thread, or has closed this before there was one.
        self._begun = threading.Lock()
        self._closed = False
        #: The thread takes no more tasks, or there never was one.
        self._over = False

    def run(self, task: Task) -> None:
        """Run `task` on the dispatcher's thread; after `close` in the caller's, since late is better than never."""
        self._tasks.put(task)
        if self._over:
            self._run_rest()
        elif self._thread is None:
            self.go_on()

    def go_on(self) -> None:
        """Start the thread if tasks wait for it. Call this now and then: the system may have had no thread to give."""
        if self._thread is not None or self._tasks.empty() or not self._begun.acquire(blocking=False):
            return
        thread = self._thread = threading.Thread(target=self._work, name=self._name, daemon=True)
        try:
            thread.start()
        except BaseException as error:
            self._thread = None
            self._begun.release()
            if self._closed:
                self.close()
            if not isinstance(error, RuntimeError):
                raise
            _log.warning("no thread for callbacks can be started now, so they have to wait: %s", error)

    def close(self) -> None:
        """The thread ends after what is queued. Does not wait: a callback may be what called `stop`."""
        self._closed = True
        if self._begun.acquire(blocking=False):
            self._over = True
            self._run_rest()
        else:
            self._tasks.put(None)

    @property
    def thread(self) -> threading.Thread | None:
        """The thread that runs the tasks; None before the first one."""
        return self._thread

    @property
    def closed(self) -> bool:
        return self._closed

    def join(self, timeout: float) -> None:
        """After `close`: wait for the thread, unless this is it."""
        thread = self._thread
        if thread is not None and thread is not threading.current_thread() and thread.is_alive():
            thread.join(timeout)

    def _work(self) -> None:
        while (task := self._tasks.get()) is not None:
            attempt(task)
        self._over = True
        self._run_rest()

    def _run_rest(self) -> None:
        """Tasks that came too late for the thread."""
        with suppress(queue.Empty):
            while True:
                task = self._tasks.get_nowait()
                if task is not None:
                    attempt(task)


def attempt(task: Task) -> None:
    try:
        task()
    except KeyboardInterrupt:
        raise
    except BaseException:
        # SystemExit and asyncio.CancelledError, too: one callback must not end the thread that runs them all.
        _log.exception("a callback raised; it will be called again for the next event")


class _OnDemand:
    """A field that only waiting threads need: it is made when it is first read, and then `_in_use` is set already."""

    def __init__(self, make: Callable[[], Any]) -> None:
        self._make = make

    def __set_name__(self, owner: type, name: str) -> None:
        self._name = name

    def __get__(self, instance: object, owner: type | None = None) -> Any:
        if instance is None:
            return self
        fields = vars(instance)
        fields["_in_use"] = True
        return fields.setdefault(self._name, self._make())


class LoopFuture(Future[Any]):
    """Completed by the loop's thread, which must never run users' code, so callbacks run on the dispatcher's thread.
    That thread completes no future, so a callback may wait for another one.

    The condition and the lists for waiting threads are made when the first one waits: most futures are done before
    anybody looks at them. To make and complete one takes 3 µs, and 9 with the base's own constructor; a write among
    many takes 60 in all. A test compares the fields with those of `Future` on each Python.
    """

    _condition: Any = _OnDemand(threading.Condition)
    _waiters: Any = _OnDemand(list)
    _done_callbacks: Any = _OnDemand(list)
    _invoke_callbacks: Callable[[], None]

    def __init__(self, dispatcher: Dispatcher) -> None:
        # The base's constructor would make all fields. The names here are the base's own, the same since Python 3.2.
        self._dispatcher = dispatcher
        self._in_use = False
        self._state = RUNNING
        self._result = self._exception = None

    def set_result(self, result: Any) -> None:
        self._result = result
        self._finish()

    def set_exception(self, exception: BaseException | None) -> None:
        self._exception = exception
        self._finish()

    def _finish(self) -> None:
        # In this order: a thread that comes to wait makes the condition first, and then looks at the state.
        self._state = FINISHED
        if self._in_use and not self._tell(BRIEFLY):
            # A signal handler may have interrupted the thread that has the condition, and wait for this thread.
            self._dispatcher.run(self._tell)

    def _tell(self, seconds: float = -1) -> bool:
        """Wake those who wait. False: the condition is taken for so long."""
        if not self._condition.acquire(timeout=seconds):
            return False
        try:
            for waiter in self._waiters:
                (waiter.add_result if self._exception is None else waiter.add_exception)(self)
            self._condition.notify_all()
        finally:
            self._condition.release()
        self._invoke_callbacks()
        return True

    def result(self, timeout: float | None = None) -> Any:
        if self._state == FINISHED and self._exception is None:
            return self._result
        self._fail_if_inherited()
        return super().result(timeout)

    def exception(self, timeout: float | None = None) -> BaseException | None:
        self._fail_if_inherited()
        return super().exception(timeout)

    def _fail_if_inherited(self) -> None:
        if self._state != FINISHED and self._dispatcher.pid != os.getpid():
            raise ForkedError(
                f"This write was pending when process {self._dispatcher.pid} forked, and only that process learns its "
                "outcome. Wait for the future before the fork, or read the key."
            )

    def done(self) -> bool:
        return self._state == FINISHED

    def add_done_callback(self, fn: Callable[[Future[Any]], object]) -> None:
        # A callback must not refer to this future, which keeps it: the garbage collector would have to free them.
        super().add_done_callback(partial(_dispatch, self._dispatcher, fn))


def _dispatch(dispatcher: Dispatcher, fn: Callable[[Future[Any]], object], future: Future[Any]) -> None:
    dispatcher.run(partial(fn, future))
