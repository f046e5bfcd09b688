"""Finds the calls of `run_in_executor` and `asyncio.to_thread` that the work under a hold leaves running.

A call is left when its wait is cancelled, or when the work ends with an exception after its task has awaited the call.
The second test cannot replace the first: work may catch its own timeout, or cancel a task that it has never awaited.

asyncio does not reveal the calls, so the method is wrapped on the event loop's instance. A default executor of our own
would replace the application's, and would miss the other executors.
"""

import asyncio
import socket
from asyncio import current_task, get_running_loop
from collections.abc import Callable
from concurrent.futures import Executor, Future, ThreadPoolExecutor
from contextvars import Context, ContextVar
from functools import partial
from inspect import iscoroutinefunction, ismethod
from typing import Any
from weakref import ref

from coord._features.locks.left_calls import ExecutorCall, LeftCalls
from coord._features.running.enclosing import enclosing_works
from coord.aio.call_graph import has_stopped_waiting, is_in_as_completed, waiters_of

#: A marker for each block and function around the running code. Child tasks inherit it, as those of `gather` must. A
#: marker is emptied at the end of its block, which may happen in another context.
_markers: ContextVar[tuple[list[LeftCalls], ...]] = ContextVar("coord.executors", default=())


def track(left: LeftCalls) -> Callable[[], None]:
    """Add the cancelled calls of this context and its later copies to `left`, until the returned function is called.

    If the work ends with an exception, call `left.add_awaited` first.
    """
    loop = get_running_loop()
    left.task = ref(current_task())
    attributes = getattr(loop, "__dict__", {})  # a loop without attributes cannot be wrapped
    if not isinstance(earlier := attributes.get("run_in_executor"), _RunInExecutor):
        attributes["run_in_executor"] = _RunInExecutor(loop, earlier)
    marker = [left]
    _markers.set((*filter(None, _markers.get()), marker))

    def end() -> None:
        marker.clear()
        left.close()

    return end


def leave_context(left: LeftCalls) -> None:
    """End `track` for the current context, but not for its earlier copies."""
    _markers.set(tuple(marker for marker in _markers.get() if left not in marker))


def tasks_by_work(loop: asyncio.AbstractEventLoop) -> dict[LeftCalls, list[asyncio.Task[Any]]]:
    """Return the unfinished tasks of `loop`, under the argument of each `track` whose context they have inherited."""
    tasks: dict[LeftCalls, list[asyncio.Task[Any]]] = {}
    for task in asyncio.all_tasks(loop):
        for marker in task.get_context().get(_markers, ()):
            for left in marker[:]:
                tasks.setdefault(left, []).append(task)
    return tasks


class _RunInExecutor:
    """Replaces `run_in_executor` of one event loop. Outside a hold, it passes each call on unchanged."""

    def __init__(self, loop: asyncio.AbstractEventLoop, earlier: Callable[..., Any] | None) -> None:
        """`earlier` is another library's replacement of the method, if there is one."""
        self._loop = ref(loop)  # a cycle would delay the end of the tasks of a dropped loop
        self._earlier = earlier

    def __call__(self, executor: Executor | None, func: Callable[..., Any], *arguments: Any) -> Any:
        if (loop := self._loop()) is None:
            raise RuntimeError("Event loop is closed")
        original: Callable[..., Any] = self._earlier or partial(type(loop).run_in_executor, loop)
        owners = [left for marker in _markers.get() for left in marker[:]]
        if not owners or _is_exempt(func, loop):
            return original(executor, func, *arguments)
        call = ExecutorCall(owners)
        if executor is None or type(executor) is ThreadPoolExecutor:
            source = original(executor, _Tracked(call.run, func), *arguments)
        else:  # other executors may pickle the function
            source = original(_Recorder(executor, call), func, *arguments)
        for work in enclosing_works():
            work.add_call(call.future)
        return _Outcome(source, call)


def _is_exempt(function: Any, loop: asyncio.AbstractEventLoop) -> bool:
    """Return whether `function` is not the application's work, or is invalid so that asyncio may have to reject it."""
    if not callable(function) or iscoroutinefunction(function):
        return True
    while isinstance(function, partial):
        is_in_context = isinstance(getattr(function.func, "__self__", None), Context) and function.args
        function = function.args[0] if is_in_context else function.func
    if ismethod(function):
        # In debug mode, the loop looks names up in a method of its own.
        return function.__self__ is loop or str(getattr(function, "__module__", "")).startswith("coord.")
    return function is socket.getaddrinfo or function is socket.getnameinfo


class _Tracked(partial[Any]):
    """A function with `ExecutorCall.run` around it. If a default executor pickles it, the function runs untracked."""

    def __reduce__(self) -> tuple[Any, ...]:
        return partial, self.args


class _Recorder(Executor):
    """Submits one call to `executor`, and records its future."""

    def __init__(self, executor: Executor, call: ExecutorCall) -> None:
        self._executor = executor
        self._call = call

    def submit(self, fn: Callable[..., Any], /, *arguments: Any, **keywords: Any) -> Future[Any]:
        self._call.future = self._executor.submit(fn, *arguments, **keywords)
        return self._call.future


class _Outcome(asyncio.Future[Any]):
    """Mirrors the future of a call, and notices which tasks wait for it, and whether their wait is cancelled."""

    def __init__(self, source: asyncio.Future[Any], call: ExecutorCall) -> None:
        super().__init__(loop=source.get_loop())
        self._source: asyncio.Future[Any] | None = source
        self._call = call
        call.outcome = ref(self)
        self._is_awaited = False
        self._awaiting: set[LeftCalls] = set()
        source.add_done_callback(self._copy)

    def add_done_callback(self, fn: Any, /, **keywords: Any) -> None:
        self._is_awaited = True  # tasks, `gather` and `wait_for` all wait in this way
        super().add_done_callback(fn, **keywords)
        # Check now, because `gather` forgets its tasks as soon as one fails. Check again in the next loop iteration,
        # because an eager task makes its call before its parent can await it, and `wait` registers after this method.
        if not self._record_waiters():
            self.get_loop().call_soon(self._record_waiters)

    def _record_waiters(self) -> bool:
        """Record the call in each owner whose task awaits it. Return whether no owner remains to be checked."""
        if self.done():
            return True
        call, waiters = self._call, waiters_of(self)
        for owner in call.owners:
            if owner.task is not None and (futures := waiters.get(task := owner.task())):
                is_certain = task is not current_task() and is_in_as_completed(task)
                owner.awaited_calls[call] = None if is_certain else partial(has_stopped_waiting, task, futures)
                self._awaiting.add(owner)
        return self._awaiting.issuperset(call.owners)

    def cancel(self, msg: Any = None) -> bool:
        if not super().cancel(msg):
            return False
        if self._source is not None:
            self._source.cancel()
            if self._is_awaited:
                self._call.leave()
        return True

    def _copy(self, source: asyncio.Future[Any]) -> None:
        self._source = None
        self._call.future.cancel()  # it is still pending if the executor has failed, or has pickled the function
        while self._awaiting:
            del self._awaiting.pop().awaited_calls[self._call]
        if source.cancelled():
            self.cancel()
            return
        error = source.exception()
        if not self.done():
            self.set_result(source.result()) if error is None else self.set_exception(error)
