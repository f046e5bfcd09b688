"""Reports work that keeps running after coord has cancelled it.

Before Python 3.12, `asyncio.wait_for` can swallow a cancellation. coord cannot distinguish that from slow cleanup,
which a second cancellation would cut short.
"""

from __future__ import annotations

import asyncio
import threading
from functools import partial
from typing import Any

from coord._consensus.machine.cluster_clock import NANOSECONDS
from coord._features.elections.leadership import Leadership
from coord._features.jobs.stacks import stack_of
from coord._features.locks.hold import Hold
from coord._features.locks.hold_state import request_of, state_of
from coord._platform.event_loops import OverrunTimer
from coord._platform.logs import Log

_log = Log("coord.locks")

#: Ordinary cleanup must not be reported, even if the lock has no lock-delay.
_SECONDS_MIN = 5.0


def overrun_timer(hold: Hold) -> OverrunTimer:
    """Return the function to call with a task that was cancelled because of `hold`."""
    return partial(_start, hold)


def _start(hold: Hold, task: asyncio.Task[Any]) -> asyncio.TimerHandle:
    seconds = max(_SECONDS_MIN, request_of(hold).delay / NANOSECONDS / 2)
    return task.get_loop().call_later(seconds, _report, hold, seconds, task)


def _report(hold: Hold, seconds: float, task: asyncio.Task[Any]) -> None:
    if isinstance(hold, Leadership) and state_of(hold).is_held():
        return  # a term that steps down keeps its lock, and its cleanup may take `stop_timeout`
    if not task.done():  # a block in an async generator can outlive its task
        _log.error(
            "The work under lock %r is still running %g s after its task %r was cancelled, and may overlap the next "
            "holder. Its cleanup is slow, or the cancellation was swallowed, as asyncio.wait_for can do before Python "
            "3.12. Make its loops end when the `stopping` event of the hold or leadership is set.",
            hold.name,
            seconds,
            task.get_name(),
            stack=stack_of(threading.get_ident(), task.get_coro()),
        )
