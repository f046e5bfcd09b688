"""Runs a leader or shard function that yields once. The code after `yield` runs when the term ends.

The result of each call decides, and not the declaration, because a decorator or a lambda can hide a generator function.
"""

import sys
from collections.abc import AsyncGenerator, Callable, Generator
from contextlib import aclosing, asynccontextmanager, closing, contextmanager
from contextvars import copy_context
from inspect import isawaitable
from typing import Any

from coord._concurrency.callback_scope import call_in_scope, callback_scope
from coord._features.callables import ignoring_arguments
from coord._features.elections.leadership import Leadership
from coord._features.locks.hold_state import state_of
from coord._features.usage.callbacks import is_async, name_of
from coord._features.work import AsyncHook, runs_in_task

#: Receives the rest of a function as a hook, and calls that hook when the term ends.
type Suspend = Callable[[Callable[[Leadership], None]], None]

_ENDED = sentinel("_ENDED")


def _inside(manager: Any) -> Generator[None]:
    with manager:
        yield


async def _inside_async(manager: Any) -> AsyncGenerator[None]:
    async with manager:
        yield


#: The results of `contextmanager` and `asynccontextmanager`. Other context managers are not entered, because a function
#: may return one by chance, and `Popen.__exit__` would wait forever.
_MANAGER: Any = type(contextmanager(_inside)(None))
_ASYNC_MANAGER: Any = type(asynccontextmanager(_inside_async)(None))


def resumed_at_end(
    hook: Callable[..., Any], suspend: Suspend, *, may_omit_parameter: bool = False
) -> Callable[..., Any]:
    """Return a hook that calls `hook`. If `hook` yields, that call lasts until its cleanup has ended.

    Virtual time has only the test's thread, which must not wait for the term's end. There, the call passes the cleanup
    to `suspend`, and returns.
    """
    function = hook.function if isinstance(hook, AsyncHook) else hook
    name = name_of(hook)
    if may_omit_parameter:
        function = ignoring_arguments(function)
    if is_async(function):
        return AsyncHook(function, hook.wait) if isinstance(hook, AsyncHook) else function

    def call(leadership: Leadership) -> object:
        result = function(leadership)
        if isinstance(result, Generator | _MANAGER):
            _run(result if isinstance(result, Generator) else _inside(result), leadership, name, suspend)
            return None
        if isinstance(result, AsyncGenerator | _ASYNC_MANAGER):
            return _run_async(result if isinstance(result, AsyncGenerator) else _inside_async(result), leadership, name)
        return result

    async def call_in_task(leadership: Leadership) -> object:
        result = call(leadership)
        return await result if isawaitable(result) else result

    call.__qualname__ = call_in_task.__qualname__ = name
    if not isinstance(hook, AsyncHook):
        return call
    return AsyncHook(call_in_task if runs_in_task(hook) else call, hook.wait)


def _run(steps: Generator[object], leadership: Leadership, name: str, suspend: Suspend) -> None:
    # A `with` block around `yield` must end in the context in which it started, even in a later call.
    # Each step has its own scope, because a database connection may not survive the wait between them.
    context = copy_context()

    def advance() -> object:
        return context.run(call_in_scope, next, steps, _ENDED)

    def finish(leadership: Leadership) -> None:
        with closing(steps):
            leadership.stopping.wait()
            _check_ended(advance(), name)

    if advance() is _ENDED:
        return
    if state_of(leadership).loop.is_virtual and not leadership.stopping.is_set():
        suspend(finish)
    else:
        finish(leadership)


async def _run_async(steps: AsyncGenerator[object], leadership: Leadership, name: str) -> None:
    """Run `steps`. The cancellation at the end of the term resumes the generator, and is not raised in it."""
    asyncio: Any = sys.modules["asyncio"]  # importing it would slow the start of every synchronous program
    async with aclosing(steps):
        with callback_scope():
            if await anext(steps, _ENDED) is _ENDED:
                return
        task = asyncio.current_task()
        try:
            if task.cancelling() and leadership.stopping.is_set():
                # The cancellation is pending, or the function has swallowed it. A test may mock `asyncio.sleep`.
                await asyncio.tasks.sleep(0)
                raise asyncio.CancelledError
            await asyncio.Future()
        except asyncio.CancelledError:
            # A task group or a timeout in the cleanup would take a cancellation that is still counted for a new one.
            while task.uncancel():
                pass
            _check_ended(await anext(steps, _ENDED), name)
            if not leadership.stopping.is_set():
                raise  # the event loop is ending, which is a failure


def _check_ended(value: object, name: str) -> None:
    if value is not _ENDED:
        raise TypeError(
            f"{name}() yielded more than once, so the code after its second `yield` did not run. Start the work, "
            "`yield` once, and then stop the work."
        )
