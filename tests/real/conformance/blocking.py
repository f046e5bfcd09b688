"""Gives `coord.aio` the blocking interface, so that the same tests drive its real coroutines.

Each calling thread has one task on a running event loop, which performs all calls of that thread. A function that a
test passes to a decorator or hook becomes a coroutine function: its body runs on a thread, and the task that awaits it
performs the calls of that body.
"""

import asyncio
import concurrent.futures
import contextvars
import functools
import inspect
import threading
from collections.abc import Callable
from contextlib import AbstractAsyncContextManager

import coord.aio
from support.waiting import MAX_WAIT

#: Methods that return a decorator for coroutine functions.
_DECORATOR_FACTORIES = {"locked", "once", "schedule", "schedule_set", "leader_only"}
#: Methods whose first argument is a coroutine function.
_TAKE_COROUTINE_FUNCTION = {
    *("run", "run_transaction"),
    *("on_leader", "on_elected", "on_revoked", "on_jeopardy", "on_assigned"),
}
#: Properties that can wait, and so are coroutine methods in `coord.aio`.
_AWAITED_PROPERTIES = {"revision", "value"}


class _Calls:
    """The calls of one thread, which one task performs in order."""

    def __init__(self) -> None:
        self.queue = asyncio.Queue()
        #: The task was cancelled between two calls. The thread cannot be, so the end of its block gets the error.
        self.cancelled: asyncio.CancelledError | None = None

    async def perform(self) -> None:
        while True:
            try:
                call = await self.queue.get()
            except asyncio.CancelledError as error:
                self.cancelled = error
                continue
            if call is None:
                return
            function, done = call
            try:
                result = function()
                done.set_result((await result if inspect.isawaitable(result) else result, None))
            except BaseException as error:
                done.set_result((None, error))
            call = function = done = result = None  # tests of garbage collection need the last reference


class EventLoop:
    """An event loop on its own thread."""

    def __init__(self) -> None:
        self._loop = asyncio.new_event_loop()
        self._local = threading.local()
        self._tasks = []
        self._thread = threading.Thread(target=self._loop.run_forever, name="event-loop", daemon=True)
        self._thread.start()

    def close(self) -> None:
        for calls, task in self._tasks:
            self._loop.call_soon_threadsafe(calls.queue.put_nowait, None)
            task.result(MAX_WAIT)
        asyncio.run_coroutine_threadsafe(_cancel_other_tasks(), self._loop).result(MAX_WAIT)
        self._loop.call_soon_threadsafe(self._loop.stop)
        self._thread.join(MAX_WAIT)
        self._loop.close()

    def call(self, function: Callable[[], object]):
        """Call `function` in this thread's task, await its result if it is awaitable, and return it wrapped."""
        assert threading.current_thread() is not self._thread, "a blocking call on the event loop"
        done = concurrent.futures.Future()
        self._loop.call_soon_threadsafe(self._calls().queue.put_nowait, (function, done))
        result, error = done.result(2 * MAX_WAIT)
        if error is not None:
            raise error
        return self.wrap(result)

    def take_cancellation(self) -> asyncio.CancelledError | None:
        calls = self._calls()
        self.call(lambda: None)
        cancelled, calls.cancelled = calls.cancelled, None
        return cancelled

    def wrap(self, value):
        """Return the blocking form of `value` if it is an object of `coord.aio`, and else `value`."""
        if isinstance(value, coord.aio.ConfigMap):
            return BlockingMap(value, self)
        if type(value).__module__.startswith("coord.aio") or isinstance(value, AbstractAsyncContextManager):
            return Blocking(value, self)
        return value

    def coroutine_function(self, body: Callable):
        """Return a coroutine function with the signature of `body`, which runs `body` on a thread."""
        if not _is_plain(body):
            return body

        @functools.wraps(body)
        async def run(*arguments, **keywords):
            calls, done = _Calls(), concurrent.futures.Future()

            def work():
                self._local.calls = calls
                try:
                    done.set_result(body(*map(self.wrap, arguments), **{k: self.wrap(v) for k, v in keywords.items()}))
                except BaseException as error:
                    done.set_exception(error)
                self._loop.call_soon_threadsafe(calls.queue.put_nowait, None)

            threading.Thread(target=work, daemon=True).start()
            await calls.perform()
            if calls.cancelled is not None:
                raise calls.cancelled
            return done.result()

        return run

    def _calls(self) -> _Calls:
        if not hasattr(self._local, "calls"):
            calls = self._local.calls = _Calls()
            self._tasks.append((calls, asyncio.run_coroutine_threadsafe(calls.perform(), self._loop)))
        return self._local.calls


def _is_plain(body) -> bool:
    """Return whether `body` is a regular function. Anything else reaches `coord.aio` unchanged."""
    kinds = (inspect.iscoroutinefunction, inspect.isgeneratorfunction, inspect.isasyncgenfunction)
    return inspect.isfunction(body) and not any(is_kind(body) for is_kind in kinds)


async def _cancel_other_tasks() -> None:
    """As `asyncio.run` does at its end."""
    tasks = asyncio.all_tasks() - {asyncio.current_task()}
    for task in tasks:
        task.cancel()
    await asyncio.gather(*tasks, return_exceptions=True)


class Blocking:
    """An object of `coord.aio`, with `with` for `async with`, `for` for `async for`, and calls that block."""

    def __init__(self, target, loop: EventLoop) -> None:
        vars(self).update(target=target, loop=loop)

    def __getattr__(self, name: str):
        assert name != "sync", "the suite must use the asynchronous interface"
        value = self.loop.call(lambda: getattr(self.target, name))
        if isinstance(value, Blocking) or not callable(value):
            return value
        if name in _AWAITED_PROPERTIES:
            return self.loop.call(value)
        return functools.partial(self._call_method, name, value)

    def __setattr__(self, name: str, value) -> None:
        setattr(self.target, name, value)

    def _call_method(self, name, method, /, *arguments, **keywords):
        loop = self.loop
        takes_function = name in _TAKE_COROUTINE_FUNCTION and arguments and _is_plain(arguments[0])
        if takes_function:
            body, arguments = arguments[0], (loop.coroutine_function(arguments[0]), *arguments[1:])
        arguments = [each.target if isinstance(each, Blocking) else each for each in arguments]
        result = loop.call(lambda: method(*arguments, **keywords))
        if name in _DECORATOR_FACTORIES and callable(result):
            # A decorator may warn, and a free-threaded Python keeps the warning filters in a context variable.
            decorate = functools.partial(contextvars.copy_context().run, result)
            return lambda body: _blocking_function(loop.call(lambda: decorate(loop.coroutine_function(body))), loop)
        return body if takes_function and result is arguments[0] else result

    def __enter__(self):
        entered = self.loop.call(self.target.__aenter__)
        return self if isinstance(entered, Blocking) and entered.target is self.target else entered

    def __exit__(self, kind, error, trace):
        cancelled = self.loop.take_cancellation()
        if error is None and cancelled is not None:
            kind, error, trace = type(cancelled), cancelled, cancelled.__traceback__
        return self.loop.call(lambda: self.target.__aexit__(kind, error, trace))

    def __iter__(self):
        self.loop.call(self.target.__aiter__)
        return self

    def __next__(self):
        try:
            return self.loop.call(self.target.__anext__)
        except StopAsyncIteration:
            raise StopIteration from None

    def __repr__(self) -> str:
        return self.loop.call(lambda: repr(self.target))


class BlockingMap(Blocking):
    """Adds the operators of a mapping, which cannot be awaited, in terms of the methods that replace them."""

    def __getitem__(self, key):
        if (entry := self.entry(key)) is None:
            raise KeyError(key)
        return entry.value

    def __setitem__(self, key, value) -> None:
        self.put(key, value)

    def __delitem__(self, key) -> None:
        if not self.delete(key):
            raise KeyError(key)

    def __contains__(self, key) -> bool:
        return self.entry(key) is not None

    def __iter__(self):
        return iter(self.keys())

    def __len__(self) -> int:
        return len(self.keys())


def _blocking_function(decorated, loop: EventLoop):
    """Return the blocking form of a decorated coroutine function, and of its methods if it is a job."""
    if isinstance(decorated, Blocking):  # a schedule set
        return decorated

    @functools.wraps(decorated)
    def call(*arguments, **keywords):
        return loop.call(lambda: decorated(*arguments, **keywords))

    def call_method(name, /, *arguments, **keywords):
        return loop.call(lambda: getattr(decorated, name)(*arguments, **keywords))

    for name in ("run", "pause", "resume", "trigger", "last_success", "next_due") if hasattr(decorated, "run") else ():
        setattr(call, name, functools.partial(call_method, name))
    return call
