"""Runs a leader or shard function that yields once. The code after `yield` runs when the term ends.

The result of each call decides, and not the declaration, because a decorator or a lambda can hide a generator function.
"""

from __future__ import annotations

from collections.abc import AsyncGenerator, Callable, Generator
from contextlib import aclosing, asynccontextmanager, closing, contextmanager
from inspect import isasyncgenfunction, isawaitable
from typing import Any

from coord._features.elections.leadership import Leadership
from coord._features.usage.callbacks import implementation, is_async, name_of
from coord._features.usage.decorator_order import wraps_generator
from coord._features.work import AsyncHook

_ENDED = object()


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


def may_yield(function: Callable[..., object]) -> bool:
    """Return whether `function` is a generator function, or visibly wraps one."""
    return wraps_generator(function) or wraps_generator(implementation(function))


def resumed_at_end(hook: Callable[..., Any]) -> Callable[..., Any]:
    """Return a hook that calls `hook`. If `hook` yields, that call lasts until its cleanup has ended."""
    function = hook.function if isinstance(hook, AsyncHook) else hook
    if is_async(function):
        return hook
    name = name_of(hook)

    def call(leadership: Leadership) -> object:
        result = function(leadership)
        if isinstance(result, Generator | _MANAGER):
            _run(result if isinstance(result, Generator) else _inside(result), leadership, name)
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
    # As for a coroutine function, the task must enter the application's wrappers.
    return AsyncHook(call_in_task if isasyncgenfunction(implementation(function)) else call, hook.wait)


def _run(steps: Generator[object], leadership: Leadership, name: str) -> None:
    with closing(steps):
        if next(steps, _ENDED) is not _ENDED:
            leadership.stopping.wait()
            _check_ended(next(steps, _ENDED), name)


async def _run_async(steps: AsyncGenerator[object], leadership: Leadership, name: str) -> None:
    """Run `steps`. The cancellation at the end of the term resumes the generator, and is not raised in it."""
    import asyncio  # importing it earlier would slow the start of every synchronous program

    async with aclosing(steps):
        if await anext(steps, _ENDED) is _ENDED:
            return
        try:
            task = asyncio.current_task()
            if task is not None and task.cancelling() and leadership.stopping.is_set():
                await asyncio.sleep(0)  # the cancellation is pending, or the function has swallowed it
                raise asyncio.CancelledError
            await asyncio.Future()
        except asyncio.CancelledError:
            _check_ended(await anext(steps, _ENDED), name)
            raise


def _check_ended(value: object, name: str) -> None:
    if value is not _ENDED:
        raise TypeError(
            f"{name}() yielded more than once, so the code after its second `yield` did not run. Start the work, "
            "`yield` once, and then stop the work."
        )
