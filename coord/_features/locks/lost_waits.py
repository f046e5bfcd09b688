"""Ends the lock waits of a job, leader or shard function whose own hold has been lost.

Python cannot stop a thread. Without this, the function would get the lock later, and work beside its successor. Tasks
need no such check, because they are cancelled. `coord._features.running.lost_terms` ends a former leader's other calls.
"""

import os
from collections.abc import Callable
from contextlib import closing

from coord._concurrency.threads import Waiter
from coord._features.calls.caller import Caller
from coord._features.calls.steps import Steps, WaitStep
from coord._features.running import lost_terms
from coord._features.running.enclosing import WorkHold, enclosing_works, shortening_works
from coord._features.running.recording import record_invalid
from coord._platform.clock import clock


def guarded(caller: Caller, steps: Steps) -> Steps:
    """Wrap the steps of a thread's lock acquisition, so that they raise if an enclosing function loses its hold."""
    if not (enclosing := enclosing_works()):
        return steps
    holds = [
        hold
        for work in enclosing
        if (hold := work.current_hold) is not None
        and hold.caller is caller
        and work.pid == os.getpid()
        and (work.kind.rejects_locks or not hold.lost.is_set)
    ]
    # A leader that has already lost its term may need a lock for its cleanup, so it is interrupted only if trapped.
    trapped = [hold for work in shortening_works() if (hold := lost_terms.trapping_hold(work, caller.loop))]
    return _run_checked(holds, trapped, steps) if holds or trapped else steps


def _run_checked(holds: list[WorkHold], trapped: list[WorkHold], steps: Steps) -> Steps:
    """Run the steps until one of `holds` is lost. The holds in `trapped` are already lost, and allow a short wait."""
    grace_until = clock() + lost_terms.TRAPPED_SECONDS

    def check() -> None:
        for hold in holds + trapped if clock() >= grace_until else holds:
            if hold.lost.is_set or hold.was_lost:
                record_invalid(hold)
                raise hold.error()

    result = None
    with closing(steps):
        check()
        while True:
            try:
                step = steps.send(result)
            except StopIteration:
                break
            # A wait in virtual time is not split into checks, so that the simulation can detect a deadlock.
            if type(step) is WaitStep and type(step.waiter) is Waiter:
                result = _wait(check, step.waiter, clock() + step.seconds)
            else:
                result = yield step
    check()


def _wait(check: Callable[[], None], waiter: Waiter, deadline: float) -> bool:
    wait = waiter.wait
    while not wait(min(deadline - clock(), lost_terms.CHECK_SECONDS)):
        check()
        if clock() >= deadline:
            return False
        wait = waiter.wait_idle
    return True
