"""Ends the tasks that a leader's or a job's work has created, and was awaiting when it had to stop.

`asyncio.wait`, `as_completed` and `shield` do not pass a cancellation on, and `gather` does not wait for every cleanup.
Such a task keeps the hold like an executor call that was left running, and is cancelled if it does not end by itself.

asyncio forgets a wait as soon as it is cancelled, and announces no cancellation. The method `cancel` is therefore
wrapped on the instance of the work's task.
"""

import asyncio
from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager
from enum import Enum, auto
from functools import cache, partial
from threading import Event
from typing import Any
from weakref import WeakKeyDictionary, ref

from coord._concurrency.event_loops import cancel_task, running_event_loop, this_task, when_set
from coord._concurrency.task_wakeups import schedule_on_loop
from coord._features.locks.hold_state import CALLS_SECONDS
from coord._features.locks.left_calls import ExecutorCall, LeftCalls
from coord._logs.logs import Log
from coord.aio.call_graph import has_stopped_waiting, is_in_as_completed, waiters_of
from coord.aio.executors import leave_context, track
from coord.aio.work_tasks import schedule_stop, tasks_under

_log = Log("coord.locks")

type _Task = asyncio.Task[Any]
#: Tasks, each with the futures through which another task awaits it. A wait that is certain to be real has none.
type _Waits = dict[_Task, list[asyncio.Future[Any]]]

#: The time in which a shielded step can finish. It is half of the default lock-delay.
FINISH_SECONDS = 5.0

#: The tasks that are waiting in a call such as `resign` or `stop`, each with the future of that call.
_ending: WeakKeyDictionary[_Task, ref[asyncio.Future[Any]]] = WeakKeyDictionary()
#: The tasks that have outlived their work, each with its entries in `LeftCalls`.
_entries: WeakKeyDictionary[_Task, list[ExecutorCall]] = WeakKeyDictionary()


class Trigger(Enum):
    """The events at which a work's tasks are collected. Each collection visits all tasks of the event loop."""

    #: A cancellation after `stopping` or `lost` was set.
    STOP = auto()
    #: Also a cancellation by the application, if the work ends with it.
    ANY_CANCELLATION = auto()


class AwaitedTasks:
    """Tracks the tasks and the executor calls of the work that the current task starts now."""

    def __init__(self, left: LeftCalls, trigger: Trigger = Trigger.STOP, stopping: Event | None = None) -> None:
        """Add the work's tasks and calls to `left`.

        stopping: the leadership's event, if `cancel_after` lets the work return without being cancelled.
        """
        task = this_task()
        self._left, self._trigger = left, trigger
        self._task, self._loop = ref(task), task.get_loop()
        self._outer_cancellations = task.cancelling()
        self._at_stop: _Waits = {}
        self._at_cancellation: _Waits = {}
        #: The unfinished tasks that the work has left.
        self._running: dict[_Task, ExecutorCall] = {}
        #: Those whose time is over, each with its count of cancellations at that time.
        self._overdue: dict[_Task, int] = {}
        self._untrack = track(left)
        left.on_exempt = partial(_exempt_waiters_soon, self._loop)
        self._unsubscribes = [_before_cancel(task, self._on_cancel)]
        if stopping is not None:
            self._unsubscribes.append(when_set(stopping, partial(schedule_stop, self._loop, self._on_stop)))

    def end(self, error: BaseException | None) -> None:
        """Record that the work has ended, with `error` if it has raised an exception. Idempotent."""
        if not self._unsubscribes:
            return
        while self._unsubscribes:
            self._unsubscribes.pop()()
        if error is not None:
            self._left.add_awaited()
        waits = self._at_stop | (self._at_cancellation if self._is_cancelled() else {})
        self._at_stop, self._at_cancellation = {}, {}
        if waits and running_event_loop() is self._loop:  # otherwise the garbage collector is ending the work
            task = self._task()
            self._adopt(each for each, path in waits.items() if not path or has_stopped_waiting(task, path))
        if self._running:
            leave_context(self._left)  # only the remaining tasks may add executor calls from now on
            self._check_loop()
        else:
            self._untrack()

    # -- while the work runs

    def _is_cancelled(self) -> bool:
        return (task := self._task()) is not None and task.cancelling() > self._outer_cancellations

    def _on_cancel(self) -> None:
        if not self._is_cancelled():
            self._at_cancellation = {}  # the earlier cancellation was withdrawn, as by a timeout inside the work
        if self._left.hold.stopping.peek() or self._left.hold.lost.peek():
            self._on_stop()
        elif self._trigger is Trigger.ANY_CANCELLATION:
            self._at_cancellation |= self._awaited_by({self._task()})

    def _on_stop(self) -> None:
        if self._unsubscribes:
            self._at_stop |= self._awaited_by({self._task()})

    def _awaited_by(self, waiters: set[_Task | None]) -> _Waits:
        """Return the work's tasks that one of `waiters` awaits, directly or through other tasks."""
        waits: _Waits = {}
        is_certain = cache(is_in_as_completed)
        for task in tasks_under(self._left, self._loop):
            for waiter, path in waiters_of(task).items():
                if waiter in waiters:
                    waits[task] = [] if is_certain(waiter) else path
        return waits

    # -- after the work has ended

    def _adopt(self, tasks: Iterable[_Task]) -> None:
        new = [task for task in tasks if not task.done() and task not in self._running]
        for task in new:
            self._running[task] = entry = ExecutorCall([self._left])
            _entries.setdefault(task, []).append(entry)
            self._left.add(entry)
            task.add_done_callback(self._on_done)
        if new:
            self._loop.call_later(FINISH_SECONDS, self._on_overdue, new)
            _exempt_ending_tasks()

    def _on_overdue(self, tasks: list[_Task]) -> None:
        self._overdue |= {task: task.cancelling() for task in tasks if task in self._running}
        self._cancel_outermost()

    def _cancel_outermost(self) -> None:
        """Cancel the overdue tasks that no other one awaits. The rest may get their cancellation from those."""
        outermost = [
            task
            for task, cancellations in self._overdue.items()
            if task.cancelling() == cancellations and self._overdue.keys().isdisjoint(waiters_of(task))
        ]
        if outermost:
            # Their own shielded steps get the same time. A collection for each task would block the event loop.
            self._adopt(self._awaited_by(set(outermost)))
        for task in outermost:
            self._overdue[task] = -1
            _log.warning(
                "The task %r is still running %g s after the work under %s has ended, so it is cancelled. That work "
                "had created the task, and was awaiting it. Cancel the task in a `finally` clause to end it sooner.",
                getattr(task.get_coro(), "__qualname__", task.get_name()),
                FINISH_SECONDS,
                self._left.hold.subject,
            )
            cancel_task(task)

    def _on_done(self, task: _Task) -> None:
        self._overdue.pop(task, None)
        self._cancel_outermost()
        self._release(task)

    def _release(self, task: _Task) -> None:
        if (entry := self._running.pop(task, None)) is not None:
            if not self._running:
                self._untrack()
            entry.future.cancel()

    def _check_loop(self) -> None:
        """Stop waiting if the event loop is closed, because its tasks never end. asyncio gives no notification."""
        if self._loop.is_closed():
            for task in list(self._running):
                self._release(task)
        elif self._running:
            self._left.hold.loop.later(CALLS_SECONDS, self._check_loop)


@contextmanager
def tracking(left: LeftCalls, trigger: Trigger = Trigger.STOP, stopping: Event | None = None) -> Iterator[None]:
    """Apply `AwaitedTasks` to a block."""
    tasks = AwaitedTasks(left, trigger, stopping)
    try:
        yield
    except BaseException as error:
        tasks.end(error)
        raise
    tasks.end(None)


def exempt_this_task(call: asyncio.Future[Any]) -> None:
    """Keep no hold for the current task and those that await it, because `call` may be waiting for that hold's end."""
    if (task := asyncio.current_task()) is not None:
        _ending[task] = ref(call)
        _exempt_ending_tasks()


def _exempt_waiters_soon(loop: asyncio.AbstractEventLoop, call: ExecutorCall) -> None:
    """Like `exempt_this_task`, for the tasks that await a blocking call such as `resign` through an executor."""

    def exempt() -> None:
        if call.outcome is not None and (outcome := call.outcome()) is not None:
            _ending.update(dict.fromkeys(waiters_of(outcome), ref(outcome)))
            _exempt_ending_tasks()

    schedule_on_loop(loop, exempt)


def _exempt_ending_tasks() -> None:
    for task, reference in list(_ending.items()):
        if task.get_loop() is running_event_loop() and (call := reference()) is not None and not call.done():
            for each in task, *waiters_of(task):
                for entry in _entries.get(each, ()):
                    entry.future.cancel()


class _Cancel:
    """Replaces the method `cancel` of one task, and calls the listeners first."""

    def __init__(self, task: _Task) -> None:
        self._task = ref(task)  # a cycle would delay the report of an exception that was never retrieved
        #: Another library's replacement of the method, if there is one.
        self._earlier = None if getattr(task.cancel, "__self__", None) is task else task.cancel
        self.listeners: list[Callable[[], None]] = []

    def __call__(self, msg: Any = None) -> bool:
        if (task := self._task()) is None:
            return False
        for listener in self.listeners.copy():
            listener()
        return self._earlier(msg) if self._earlier else type(task).cancel(task, msg)


def _before_cancel(task: _Task, listener: Callable[[], None]) -> Callable[[], None]:
    """Call `listener` before each cancellation of `task`. Return a function that unsubscribes the listener."""
    if not isinstance(cancel := task.cancel, _Cancel):
        task.cancel = cancel = _Cancel(task)  # type: ignore[method-assign]
    cancel.listeners.append(listener)
    return partial(cancel.listeners.remove, listener)
