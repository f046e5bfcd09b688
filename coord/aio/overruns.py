"""Reports work that keeps running after coord has cancelled it.

Before Python 3.12, `asyncio.wait_for` can swallow a cancellation. coord cannot distinguish that from slow cleanup,
which a second cancellation would cut short. Elections and shard sets report their own work, after `stop_timeout`.
"""

from __future__ import annotations

import asyncio
import threading
from functools import partial
from typing import Any

from coord._consensus.machine.cluster_clock import NANOSECONDS
from coord._features.jobs.stacks import stack_of
from coord._features.locks.hold import Hold, request_of
from coord._platform.event_loops import OverrunTimer
from coord._platform.logs import Log

_log = Log("coord.locks")

#: Ordinary cleanup must not be reported, even if the lock has no lock-delay.
_SECONDS_MIN = 5.0


def overrun_timer(hold: Hold) -> OverrunTimer:
    """Return the function to call with a task that was cancelled because of `hold`."""
    return partial(_start, hold.name, max(_SECONDS_MIN, request_of(hold).delay / NANOSECONDS / 2))


def _start(name: str, seconds: float, task: asyncio.Task[Any]) -> asyncio.TimerHandle:
    return task.get_loop().call_later(seconds, _report, name, seconds, task)


def _report(name: str, seconds: float, task: asyncio.Task[Any]) -> None:
    if not task.done():  # a block in an async generator can outlive its task
        _log.error(
            "The work under lock %r is still running %g s after its task %r was cancelled, and may overlap the next "
            "holder. Its cleanup is slow, or the cancellation was swallowed, as asyncio.wait_for can do before Python "
            "3.12. Make its loops end when the `stopping` event of the hold or leadership is set.\n%s",
            *(name, seconds, task.get_name(), stack_of(threading.get_ident(), task.get_coro())),
        )
