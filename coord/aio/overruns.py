"""Reports work that keeps running after coord has cancelled it, and cancels it again once its lock is lost.

coord cannot distinguish a swallowed cancellation from slow cleanup, so the work first gets time for its cleanup.
"""

import asyncio
import threading
import weakref
from functools import partial
from typing import Any

from coord._concurrency.event_loops import OverrunTimer, cancel_again
from coord._consensus.machine.cluster_clock import NANOSECONDS
from coord._features.elections.leadership import Leadership
from coord._features.locks.hold import Hold
from coord._features.locks.hold_state import request_of, state_of
from coord._features.stacks import stack_of
from coord._logs.logs import Log

_log = Log("coord.locks")

#: Ordinary cleanup must not be reported or cut short, even if the lock has no lock-delay.
_SECONDS_MIN = 5.0
#: Seconds between further cancellations, each of which can be swallowed too.
_REPEAT_SECONDS = 0.1


def overrun_timer(hold: Hold, *, repeats: bool = True) -> OverrunTimer:
    """Return the function to call with a task that was cancelled because of `hold`.

    repeats: false if the task may be running other code than the work, and so must not be cancelled again.
    """
    return partial(_Overrun, hold, repeats)


class _Overrun:
    """The timer of one cancelled task. Only the event loop keeps it alive."""

    def __init__(self, hold: Hold, repeats: bool, task: asyncio.Task[Any]) -> None:
        self._hold = hold
        self._repeats = repeats
        self._task = task
        self._is_reported = False
        self._seconds = max(_SECONDS_MIN, request_of(hold).delay / NANOSECONDS / 2)
        self._set(self._seconds)

    def cancel(self) -> None:
        if (timer := self._timer()) is not None:
            timer.cancel()

    def _set(self, seconds: float) -> None:
        self._timer = weakref.ref(self._task.get_loop().call_later(seconds, self._check))

    def _check(self) -> None:
        if self._task.done():  # a block in an async generator can outlive its task
            return
        state = state_of(self._hold)
        # A term that steps down keeps its lock, and its cleanup may take `stop_timeout`.
        if not self._is_reported and not (isinstance(self._hold, Leadership) and state.is_held()):
            self._is_reported = True
            self._report()
        if self._repeats:
            if state.is_unprotected():
                cancel_again(self._task)
            self._set(_REPEAT_SECONDS)

    def _report(self) -> None:
        _log.error(
            "The work under lock %r is still running %g s after its task %r was cancelled, and may overlap the next "
            "holder. Its cleanup is slow, or the cancellation was swallowed. Make its loops end when the "
            "`stopping` event of the hold or leadership is set.",
            self._hold.name,
            self._seconds,
            self._task.get_name(),
            stack=stack_of(threading.get_ident(), self._task.get_coro()),
        )
