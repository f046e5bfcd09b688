"""Wakes the tasks that get their answers in one iteration of a background loop with one call into their event loop.

Each such call releases the GIL. The first task would then send its next request before the others have their answers,
and the member would get the requests one by one. This module must not import asyncio.
"""

from __future__ import annotations

import threading
from collections.abc import Callable
from functools import partial
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from asyncio import AbstractEventLoop

type Wakeups = list[tuple[AbstractEventLoop, Callable[[], None]]]


class _Postponed(threading.local):
    #: While a thread sets this list, `wake_task` only appends to it. The thread must then pass it to `wake_together`.
    wakeups: Wakeups | None = None


postponed = _Postponed()


def wake_task(loop: AbstractEventLoop, wake: Callable[[], None]) -> None:
    """Call `wake`, which must not raise, on the event loop."""
    if (wakeups := postponed.wakeups) is None:
        schedule_on_loop(loop, wake)
    else:
        wakeups.append((loop, wake))


def wake_together(wakeups: Wakeups) -> None:
    by_loop: dict[AbstractEventLoop, list[Callable[[], None]]] = {}
    for loop, wake in wakeups:
        by_loop.setdefault(loop, []).append(wake)
    for loop, calls in by_loop.items():
        schedule_on_loop(loop, partial(_call_all, calls))


def schedule_on_loop(loop: AbstractEventLoop, act: Callable[[], object]) -> None:
    """Schedule `act` on the event loop, unless the loop is closed."""
    try:
        loop.call_soon_threadsafe(act)
    except RuntimeError:
        if not loop.is_closed():
            raise


def _call_all(calls: list[Callable[[], None]]) -> None:
    for call in calls:
        call()
