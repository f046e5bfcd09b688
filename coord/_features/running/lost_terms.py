"""Ends the blocked calls of a leader or shard function that has not seen the loss of its term.

Such a function is *trapped*: it cannot check `stopping` until the call returns. A function that has seen the loss, or
handles an exception, is cleaning up, so its calls keep their timeouts. `coord._features.locks.lost_waits` ends the lock
waits of such a function.
"""

import math
import sys
from collections.abc import Callable
from typing import Any

from coord._client.lease import VALID
from coord._client.loop import Loop
from coord._concurrency.threads import Waiter
from coord._features.running.enclosing import RunningWork, WorkHold, shortening_works
from coord._platform.clock import clock
from coord.errors import LeadershipLost

#: Seconds for which even a trapped function's call may wait. A working group responds sooner.
TRAPPED_SECONDS = 2.0
#: Seconds between two checks during a wait. A `Waiter` accepts a single response, so a loss cannot wake it.
CHECK_SECONDS = 1.0


def is_trapped(loop: Loop | None, is_unwinding: bool = False) -> bool:
    """Return whether the current thread's call must end once it has waited for `TRAPPED_SECONDS`.

    is_unwinding: the call may be made while an exception propagates, as a release is. The exception then does not mean
        that the function is cleaning up.
    """
    return any(trapping_hold(work, loop, is_unwinding) for work in shortening_works())


def wait(loop: Loop, waiter: Waiter, seconds: float, is_unwinding: bool = False) -> bool:
    """Wait like `Waiter.wait`, but time out early if the caller is trapped."""
    # A wait in virtual time is not split into checks, so that the simulation can detect a deadlock.
    if not shortening_works() or type(waiter) is not Waiter:
        return waiter.wait(seconds)
    deadline = clock() + seconds
    is_answered = waiter.wait(min(seconds, TRAPPED_SECONDS))
    while not is_answered and clock() < deadline and not is_trapped(loop, is_unwinding):
        is_answered = waiter.wait_idle(min(deadline - clock(), CHECK_SECONDS))
    return is_answered


def when(loop: Loop, condition: Callable[[], Any], deadline: float) -> Any:
    """Wait like `Loop.when`, but time out early if the caller is trapped."""
    if not shortening_works() or type(loop.waiter()) is not Waiter:
        return loop.when(condition, deadline)
    value = loop.when(condition, min(deadline, loop.clock() + TRAPPED_SECONDS))
    while value is None and loop.clock() < deadline and not is_trapped(loop):
        value = loop.when(condition, min(deadline, loop.clock() + CHECK_SECONDS))
    return value


def attempt_deadline(loop: Loop, started_at: float, deadline: float) -> float:
    """Return the deadline for the next attempt of a call that cannot check for a loss while an attempt blocks."""
    for work in shortening_works():
        if trapping_hold(work, loop):
            return min(deadline, started_at + TRAPPED_SECONDS)
        deadline = min(deadline, clock() + max(_seconds_until_trapped(work, loop), TRAPPED_SECONDS))
    return deadline


def trapping_hold(work: RunningWork, loop: Loop | None, is_unwinding: bool = False) -> WorkHold | None:
    """Return the lost hold of `work` if the current thread's call on `loop` keeps the function from reacting to it."""
    if (hold := _hold_on(work, loop)) is None or not hold.was_lost:
        return None
    if is_unwinding:
        # While LeadershipLost propagates, the releases of the enclosing locks must not wait for their full timeouts.
        is_blocking = not _knows_of_loss(work, hold) or isinstance(sys.exc_info()[1], LeadershipLost)
    else:
        is_blocking = not _is_cleaning_up(work, hold)
    return hold if is_blocking else None


def _seconds_until_trapped(work: RunningWork, loop: Loop) -> float:
    """Return the rest of the lease if its renewal is late and the loss would trap the caller, or else infinity."""
    if (hold := _hold_on(work, loop)) is None or _is_cleaning_up(work, hold):
        return math.inf
    lease = hold.lease
    return math.inf if lease.state(loop.clock()) == VALID else lease.remaining(loop.clock())


def _hold_on(work: RunningWork, loop: Loop | None) -> WorkHold | None:
    """Return the hold of `work` if the function itself is calling the coordinator that the hold belongs to."""
    hold = work.own_hold()
    return hold if hold is not None and hold.loop is loop else None


def _knows_of_loss(work: RunningWork, hold: WorkHold) -> bool:
    return bool(hold.losses.seen_by(work.thread) & work.kind.starts_cleanup)


def _is_cleaning_up(work: RunningWork, hold: WorkHold) -> bool:
    return _knows_of_loss(work, hold) or id(sys.exc_info()[1]) != work.outer_error
