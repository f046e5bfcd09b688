"""Ends the lock waits of a job, leader or shard function whose own hold has been lost.

Python cannot stop a thread. Without this, the function would get the lock later, and work beside its successor. Tasks
need no such check, because they are cancelled.
"""

from __future__ import annotations

import os
from collections.abc import Generator
from contextlib import closing
from contextvars import ContextVar
from dataclasses import dataclass
from typing import Protocol

from coord._features.calls.caller import Caller, caller_of
from coord._features.calls.losses import CURRENT_RUN, RunLosses
from coord._features.calls.steps import Steps, WaitStep
from coord._features.locks.hold import Hold, is_lost, must_stop, why_not_held
from coord._platform.clock import clock
from coord._platform.statements import contextmanager_with_backstop
from coord._platform.threads import Waiter

#: Seconds between two checks during a wait. A `Waiter` accepts a single response, so a loss cannot wake it.
_CHECK_SECONDS = 1.0


class NotStarted(Exception):
    """A hook was not started, because its term or lease ended while it waited for a wrapper or the event loop."""


class JobHolds(Protocol):
    """The holds of a job's run, which may replace its hold after an outage."""

    losses: RunLosses

    @property
    def hold(self) -> Hold: ...


@dataclass(slots=True, eq=False)
class _Work:
    #: None after the function has ended. Tasks and threads that it started may keep a copy of its context.
    hold: Hold | None
    job: JobHolds | None
    pid: int


_enclosing: ContextVar[tuple[_Work, ...]] = ContextVar("coord.held_work", default=())


@contextmanager_with_backstop
def working_under(hold: Hold, *, job: JobHolds | None = None) -> Generator[None, None, None]:
    """Make the block's lock waits raise the error of `hold` when it is lost.

    job: also reject acquisitions that start after the loss. Other functions may need a lock for their cleanup.
    """
    work = _Work(hold, job, os.getpid())
    is_cancelled = False
    outer_run = CURRENT_RUN.get()
    try:
        _enclosing.set((*_enclosing.get(), work))
        if job is not None:
            CURRENT_RUN.set(job.losses)
        yield
    except BaseException:
        is_cancelled = must_stop(hold)
        raise
    finally:
        # Not `reset`, which fails if the garbage collector ends a coroutine in another context.
        _enclosing.set(tuple(other for other in _enclosing.get() if other is not work))
        if job is not None and CURRENT_RUN.get() is job.losses:
            CURRENT_RUN.set(outer_run)
        if not is_cancelled:  # a cancelled task leaves its call of `asyncio.to_thread` running
            work.hold = None
            work.job = None


def is_inside_work() -> bool:
    """Return whether the caller is part of a job, leader or shard function."""
    return bool(_enclosing.get())


def guarded(caller: Caller, steps: Steps) -> Steps:
    """Wrap the steps of a thread's lock acquisition, so that they raise if an enclosing function loses its hold."""
    if not (enclosing := _enclosing.get()):
        return steps
    holds = [
        hold if (job := work.job) is None else job.hold
        for work in enclosing
        if (hold := work.hold) is not None
        and caller_of(hold) is caller
        and work.pid == os.getpid()
        and (work.job is not None or not is_lost(hold))
    ]
    return _run_checked(holds, steps) if holds else steps


def _run_checked(holds: list[Hold], steps: Steps) -> Steps:
    result = None
    with closing(steps):
        _check(holds)
        while True:
            try:
                step = steps.send(result)
            except StopIteration:
                break
            # A wait in virtual time stays whole, so that the simulation can detect a deadlock.
            if type(step) is WaitStep and type(step.waiter) is Waiter:
                result = _wait(holds, step.waiter, clock() + step.seconds)
            else:
                result = yield step
    _check(holds)


def _wait(holds: list[Hold], waiter: Waiter, deadline: float) -> bool:
    wait = waiter.wait
    while not wait(min(deadline - clock(), _CHECK_SECONDS)):
        _check(holds)
        if clock() >= deadline:
            return False
        wait = waiter.wait_idle
    return True


def _check(holds: list[Hold]) -> None:
    for hold in holds:
        if is_lost(hold):
            raise why_not_held(hold)
