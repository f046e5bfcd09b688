"""One check of a schedule, on its own thread. A check that gets the job's lock also runs the job."""

from __future__ import annotations

import math
import threading
from collections.abc import Callable
from contextlib import ExitStack, suppress
from functools import partial
from typing import Protocol

from coord._features.hold import Hold
from coord._features.jobs.definition import Schedule
from coord._features.jobs.invocation import JobInvocation
from coord._features.jobs.once import execute
from coord._features.jobs.plan import SchedulePlan
from coord._features.jobs.records import DONE, GIVEN_UP, PAUSED, RAN
from coord._features.jobs.rules import Trigger
from coord._features.jobs.store import CoordinatorStore
from coord._features.work import Work, WorkCall
from coord._platform.frameworks import is_due_for_recycling, recycling_postponed
from coord._platform.logs import Log
from coord.errors import Conflict, CoordError, OutcomeUnknown, QueueFull, Unavailable

_log = Log("coord.jobs")

#: Seconds between the checks of a due time that is not done; and after a refusal, which may have cost a log entry.
_POLL_SECONDS, _REFUSED_SECONDS = 1.0, 10.0
#: A process stops running a schedule while this many of its cancelled runs have not returned.
STUCK_MAX = 3


class CheckOwner(Protocol):
    """The timer, as its checks use it from their threads."""

    @property
    def may_run(self) -> bool: ...
    def is_unreported(self, problem: object) -> bool: ...
    def on_call(self, name: str, following: float) -> None: ...
    def on_end(self, name: str) -> None: ...


class ScheduleCheck:
    def __init__(
        self, timer: CheckOwner, schedule: Schedule, plan: SchedulePlan, store: CoordinatorStore, stuck: set[object]
    ) -> None:
        """Create a check. `stuck` has the schedule's checks whose run was cancelled but has not returned."""
        self._timer, self._schedule, self._plan, self._store, self._stuck = timer, schedule, plan, store, stuck
        self._loop, self._jobs = store.loop, schedule.caller.jobs
        #: Undoes what keeps the process alive for the run.
        self._cleanup = ExitStack()
        #: Acquired permanently by the first call of `_end`. The plan then belongs to the next check.
        self._ended = threading.Lock()

    def work(self, trigger: Trigger | None) -> None:
        """Perform the check, and log its errors."""
        name, timer = self._schedule.name, self._timer
        seconds: float | None = _POLL_SECONDS
        try:
            if timer.may_run:
                self._check(trigger)
                seconds = None if self._plan.pending() is None else _POLL_SECONDS
        except (Unavailable, OutcomeUnknown, QueueFull) as error:
            if timer.is_unreported(type(error)):
                _log.warning("Schedules cannot run now, and will be retried every second: %s", error)
        except Exception as error:
            seconds = _REFUSED_SECONDS
            if timer.is_unreported((name, type(error))):
                report = _log.error if isinstance(error, CoordError) else _log.exception
                report("Schedule %r cannot run, and will be retried every %g s: %s", name, seconds, error)
        finally:
            self._end(seconds)
            self._stuck.discard(self)

    def _end(self, seconds: float | None) -> bool:
        """Return the schedule to the timer. Return False if that has already happened."""
        if not self._ended.acquire(blocking=False):
            return False
        self._cleanup.close()
        self._plan.wait(self._loop.wall_clock(), seconds)
        self._timer.on_end(self._schedule.name)
        return True

    def _on_cancel(self) -> None:
        """Let the schedule continue without this thread, which may never return."""
        self._stuck.add(self)
        if not self._end(_POLL_SECONDS):
            self._stuck.discard(self)

    def _check(self, trigger: Trigger | None) -> None:
        """Refresh the stored timetable, and start the triggered or pending run if possible.

        While waiting for another worker, a retry delay or a resume, a check performs only reads.
        """
        schedule, plan, store = self._schedule, self._plan, self._store
        plan.start(store.now())
        plan.accept(schedule.update_key(store, lambda stored: plan.refreshed(stored, schedule.was_replaced)))
        if trigger is not None:
            with suppress(Conflict):  # another worker has answered the trigger, or it was withdrawn
                self._answer(trigger)
        elif (due := plan.pending()) is not None:
            self._check_due(due)

    def _answer(self, trigger: Trigger) -> None:
        try:
            due, run = self._schedule.prepare_triggered_run(self._store, trigger)
        except (ValueError, OverflowError) as error:
            self._store.commit(trigger.answer(error=str(error)))
            return
        if not run.is_locked() and self._can_run():
            self._run(due, run, lambda now: True)
            if run.outcome == DONE:
                self._store.commit(trigger.answer(key=run.key))

    def _check_due(self, due: float) -> None:
        schedule, plan = self._schedule, self._plan
        run = schedule.new_run(due, self._store)
        # The lock first: a run records its end before it releases the lock.
        is_locked, obstacle = run.is_locked(), run.obstacle()
        if obstacle == DONE:
            schedule.complete(self._store, due, ran=False)
            plan.finish()
        elif is_locked:
            return
        elif obstacle == PAUSED:
            if self._timer.is_unreported((schedule.name, PAUSED)):
                _log.info("Schedule %r is due, but paused. Run `coord job resume` to end the pause.", schedule.name)
        elif obstacle == GIVEN_UP or plan.is_missed():
            reason = "it has no attempts left" if obstacle == GIVEN_UP else "its grace period has passed"
            _log.warning("Schedule %r: the run for %s was abandoned, because %s.", schedule.name, run.key, reason)
            plan.finish()
        elif obstacle is None and self._can_run():
            self._run(due, run, plan.may_start)

    def _can_run(self) -> bool:
        name, is_unreported = self._schedule.name, self._timer.is_unreported
        if is_due_for_recycling():
            return False
        if len(self._stuck) >= STUCK_MAX:
            if is_unreported((name, "stuck")):
                _log.error(
                    "Schedule %r cannot run in this process, because %d of its cancelled runs have not returned. Other "
                    "workers may still run it. Restart this process, and add timeouts to the job's blocking calls.",
                    *(name, STUCK_MAX),
                )
            return False
        if not (can_run := self._schedule.can_run()) and is_unreported("event loop"):
            _log.warning("Async schedules cannot run in this process. Use the coordinator on a running event loop.")
        return can_run

    def _run(self, due: float, run: JobInvocation, may_start: Callable[[float], bool]) -> None:
        schedule, ending = self._schedule, "failed"

        def report(error: BaseException) -> None:
            if not run.is_cancelled:
                _log.failure(error, "Schedule %r: the run for %s %s.", schedule.name, run.key, ending or "failed")

        def call(hold: Hold) -> None:
            nonlocal ending
            self._timer.on_call(schedule.name, schedule.timetable.after(self._store.now()) or math.inf)
            ending = ""  # the call reports its own failure
            schedule.call(
                due, hold, run, WorkCall(schedule.caller, Work("schedule", schedule.name), hold.check, report)
            )
            ending = "finished, but could not be recorded, and may be repeated"

        run.on_cancel = self._on_cancel
        try:
            execute(schedule.job, run, call, partial(self._is_allowed, may_start))
        except BaseException as error:
            if run.outcome != RAN:
                raise
            if ending:
                report(error)
            return
        if run.outcome in (RAN, DONE):
            is_pending = not self._ended.locked() and due == self._plan.pending()
            schedule.complete(self._store, due, ran=is_pending and run.outcome == RAN)
            if is_pending and not self._ended.locked():
                self._plan.finish()

    def _is_allowed(self, may_start: Callable[[float], bool]) -> bool:
        # Without this, the last worker could stop before it has updated the timetable's key.
        self._cleanup.enter_context(self._jobs.awaited())
        self._cleanup.enter_context(recycling_postponed())
        return not is_due_for_recycling() and self._timer.may_run and may_start(self._store.now())
