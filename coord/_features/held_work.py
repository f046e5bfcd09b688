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
from coord._features.calls.steps import Steps, WaitStep
from coord._features.hold import LOSS_OBSERVERS, Hold, lost_event, report_loss, why_not_held
from coord._platform.clock import clock
from coord._platform.statements import contextmanager_with_backstop
from coord._platform.threads import Waiter

#: Seconds between two checks during a wait. A `Waiter` accepts a single response, so a loss cannot wake it.
_CHECK_SECONDS = 1.0


class NotStarted(Exception):
    """A hook was not started, because its term or lease ended while it waited for a wrapper or the event loop."""


class JobHolds(Protocol):
    """The holds of a job's run, which may replace its hold after an outage."""

    @property
    def hold(self) -> Hold: ...
    def notice_loss(self) -> None: ...


@dataclass(slots=True, eq=False)
class _Work:
    #: None after the function has ended. Tasks and threads that it started may keep a copy of its context.
    hold: Hold | None
    job: JobHolds | None
    pid: int

    def notice_loss(self) -> None:
        if (job := self.job) is not None:
            job.notice_loss()


_enclosing: ContextVar[tuple[_Work, ...]] = ContextVar("coord.held_work", default=())


@contextmanager_with_backstop
def working_under(hold: Hold, *, job: JobHolds | None = None) -> Generator[None, None, None]:
    """Make the block's lock waits raise the error of `hold` when it is lost.

    job: also reject acquisitions that start after the loss. Other functions may need a lock for their cleanup.
    """
    work = _Work(hold, job, os.getpid())
    is_cancelled = False
    try:
        _set_enclosing((*_enclosing.get(), work))
        yield
    except BaseException:
        is_cancelled = lost_event(hold).is_set()
        raise
    finally:
        # Not `reset`, which fails if the garbage collector ends a coroutine in another context.
        _set_enclosing(tuple(other for other in _enclosing.get() if other is not work))
        if not is_cancelled:  # a cancelled task leaves its call of `asyncio.to_thread` running
            work.hold = None
            work.job = None


def _set_enclosing(enclosing: tuple[_Work, ...]) -> None:
    _enclosing.set(enclosing)
    LOSS_OBSERVERS.set(tuple(work.notice_loss for work in enclosing))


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
        and (work.job is not None or not lost_event(hold).is_set())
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
        if lost_event(hold).is_set():
            report_loss()
            raise why_not_held(hold)
