"""`coord.aio`: jobs whose work is a coroutine function.

What must not live here: when a job runs, and what is noted of it (`coord.api.once`).
"""

from __future__ import annotations

import asyncio
import concurrent.futures
import contextvars
from collections.abc import Awaitable, Callable
from functools import wraps
from typing import TYPE_CHECKING, Any, Protocol, TypeVar

from coord.api.lock import hide, wanted
from coord.api.once import JobRun

if TYPE_CHECKING:
    from coord.api.coordinator import Coordinator
    from coord.api.hold import Hold

T = TypeVar("T")
T_co = TypeVar("T_co", covariant=True)


class AsyncJob(Protocol[T_co]):
    """What `Coordinator.once` makes of a coroutine function."""

    def __call__(self, *arguments: Any, **keywords: Any) -> Awaitable[T_co | None]: ...

    run: Callable[..., Awaitable[JobRun]]


def async_job(
    coordinator: Coordinator,
    call_on_thread: Callable[..., Awaitable[Any]],
    fn: Callable[..., Awaitable[T]],
    name: str,
    options: dict[str, Any],
) -> AsyncJob[T]:
    """Make a job of `fn`. A thread runs the job, notes what becomes of it, and waits while the event loop runs `fn`.
    `call_on_thread` awaits a function that blocks."""
    names = wanted(fn, "key", "hold")
    running: contextvars.ContextVar[asyncio.AbstractEventLoop] = contextvars.ContextVar("running")

    def work(*arguments: Any, key: str, hold: Hold, **keywords: Any) -> Any:
        given = {name: value for name, value in (("key", key), ("hold", hold)) if name in names}

        async def await_it() -> T:
            return await fn(*arguments, **keywords, **given)

        future = asyncio.run_coroutine_threadsafe(await_it(), running.get())
        hold.on_lost(lambda reason: future.cancel())
        try:
            return future.result()
        except concurrent.futures.CancelledError:
            hold.check()
            raise

    job = coordinator.once(name, **options)(work)

    async def run(*arguments: Any, **keywords: Any) -> JobRun:
        running.set(asyncio.get_running_loop())
        done: JobRun = await call_on_thread(contextvars.copy_context().run, job.run, *arguments, **keywords)
        return done

    @wraps(fn)
    async def call(*arguments: Any, **keywords: Any) -> T | None:
        result: T | None = (await run(*arguments, **keywords)).result
        return result

    call.run = run  # type: ignore[attr-defined]
    hide(call, fn, names)
    return call  # type: ignore[return-value]
