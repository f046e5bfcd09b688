"""Runs the application's reads for asyncio. `coord._features.config.reads` has their rules."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from datetime import timedelta
from functools import partial
from typing import Any, TypeVar

from coord._features.config.reads import Attempts
from coord.aio.bridge import Bridge
from coord.errors import TooStale, Unavailable

T = TypeVar("T")
_Seconds = float | timedelta | None


async def read(
    bridge: Bridge,
    attempt: Callable[..., Awaitable[T]],
    subject: str | None,
    linearizable: bool = False,
    timeout: _Seconds = None,
    max_age: _Seconds = None,
    min_revision: int | None = None,
) -> T:
    """Await `attempt` with the keyword arguments of `ConfigMap.get`, until it succeeds or the read has failed.

    The decisions are made in the task, which has the context of its job or lock, and needs no free thread to fail.
    """
    attempts = Attempts(bridge.caller, subject, linearizable, timeout, max_age, min_revision)
    while True:
        try:
            return await attempt(**attempts.arguments)
        except (Unavailable, TooStale) as error:
            attempts.continue_after(error)


async def read_on_thread(
    bridge: Bridge,
    function: Callable[..., T],
    subject: str | None,
    linearizable: bool = False,
    timeout: _Seconds = None,
    max_age: _Seconds = None,
) -> T:
    """Like `read`, for a synchronous function that takes `linearizable`, `timeout` and `max_age`."""

    async def attempt(timeout: _Seconds, min_revision: None, **arguments: Any) -> T:
        return await bridge.request(partial(function, **arguments), timeout)

    return await read(bridge, attempt, subject, linearizable, timeout, max_age)
