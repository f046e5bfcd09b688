"""Runs the schedules of a coordinator according to `coord._features.jobs.plan`.

The loop's thread compares the wall clock with each plan. The timer thread starts a thread for each check that is due,
because the loop's thread must not wait for that. A check that gets the job's lock also runs the job. All threads and
clocks come from the loop, so this works in virtual time too.
"""

from __future__ import annotations

import math
from collections import deque
from functools import partial

from coord._client.loop import Loop
from coord._consensus.wire.timetable import period_key
from coord._features.calls.caller import Caller
from coord._features.jobs.batching import Batcher
from coord._features.jobs.check import ScheduleCheck
from coord._features.jobs.definition import Schedule
from coord._features.jobs.listing import serving_workers
from coord._features.jobs.plan import SchedulePlan
from coord._features.jobs.presence import Presence
from coord._features.jobs.store import CoordinatorStore
from coord._platform.logs import Log
from coord._platform.threads import Dispatcher, Task

_log = Log("coord.jobs")

#: The shortest and the longest pause between two readings of the wall clock, in seconds.
_TICK_SECONDS_MIN, _TICK_SECONDS_MAX = 0.002, 1.0
#: Seconds before a lasting problem is logged again.
_REPORT_SECONDS = 600.0
#: Checks that may wait for the group at the same time. A check no longer counts once its function has been called.
_CHECKS_MAX = 48


def start(schedule: Schedule, loop: Loop) -> None:
    """Add `schedule` to its coordinator's timer, replacing any schedule with the same name. Never blocks."""

    def add() -> None:
        caller = schedule.caller
        if loop.running and caller.runs_schedules:
            caller.schedule_timer = caller.schedule_timer or Timer(caller, loop)
            caller.schedule_timer.add(schedule)

    loop.post(add)


class Timer:
    """The timer that starts a coordinator's scheduled jobs. Each run of the coordinator has its own timer."""

    def __init__(self, caller: Caller, loop: Loop) -> None:
        # A restart replaces the caller's `Jobs`, while a run of this timer may still be in progress.
        self._caller, self._loop, self._jobs = caller, loop, caller.jobs
        self._starter = loop.executor("schedule-timer")
        self._plans: dict[str, tuple[Schedule, SchedulePlan]] = {}
        #: Each schedule, by name, is in one of these four.
        self._waiting: dict[str, SchedulePlan] = {}
        self._queued: deque[str] = deque()
        self._checking: set[str] = set()
        #: While the function runs: the first due time after that of the run.
        self._running: dict[str, float] = {}
        #: While the wall clock is in this range, no waiting plan has anything to do.
        self._idle_from, self._idle_until = -math.inf, math.inf
        #: When the next tick is due, and when each problem was last logged, by the loop's clock.
        self._tick_at = math.inf
        self._reported: dict[object, float] = {}
        #: By name, the checks whose run was cancelled but has not returned.
        self._stuck: dict[str, set[object]] = {}
        #: The config keys of the schedules.
        self._paths: set[str] = set()
        self._presence = Presence(caller, loop, partial(self._tick_in, 0.0))
        self._batcher = Batcher(caller, loop)
        self._serving = caller.serving
        self._serving.add(self, loop)

    @property
    def _stopping(self) -> bool:
        return self._jobs.stopping or not self._loop.running

    def unserved(self) -> list[str]:
        served = serving_workers(CoordinatorStore(self._caller), without=self._caller.owner)
        return [f"schedule {name!r}" for name in self._plans.copy() if name not in served]

    # -- on the loop's thread

    def serving_changed(self) -> None:
        self._tick_in(0.0)

    def add(self, schedule: Schedule) -> None:
        name = schedule.name
        is_idle = name in self._waiting or name not in self._plans
        self._plans[name] = schedule, SchedulePlan(schedule.timetable, schedule.grace, f"{self._caller.owner} {name}")
        self._paths.add(schedule.path)
        if is_idle:
            self._wait(name)

    def _wait(self, name: str) -> None:
        plan = self._waiting[name] = self._plans[name][1]
        now = self._loop.wall_clock()
        self._idle_from = max(self._idle_from, now)
        self._idle_until = min(self._idle_until, plan.wake_at if plan.is_waiting(now) else now)
        self._tick_in(self._idle_until - now)

    def _tick_in(self, seconds: float) -> None:
        """Make sure that the schedules are checked against the wall clock within `seconds`."""
        seconds = min(max(seconds, _TICK_SECONDS_MIN), _TICK_SECONDS_MAX)
        if (at := self._loop.clock() + seconds) < self._tick_at and not self._stopping:
            self._tick_at = at
            self._loop.later(seconds, partial(self._tick, at))

    def _tick(self, at: float) -> None:
        if at != self._tick_at:
            return  # an earlier tick has replaced this one
        now, self._tick_at = self._loop.wall_clock(), math.inf
        if not self._idle_from <= now < self._idle_until:
            for name in [name for name, plan in self._waiting.items() if not plan.is_waiting(now)]:
                del self._waiting[name]
                self._queued.append(name)
            self._idle_from = now
            self._idle_until = min((plan.wake_at for plan in self._waiting.values()), default=math.inf)
        self._tick_in(self._idle_until - now)
        if not self._stopping:
            self._presence.update(self._paths if self._serving.active else ())
        for name in self._presence.triggers:
            if self._waiting.pop(name, None) is not None:
                self._queued.append(name)
        self._start_checks()
        self._report_long_runs(now)

    def _report_long_runs(self, now: float) -> None:
        """Log a warning for each run that may be hanging.

        The overdue alert alone does not tell the operator which process to restart.
        """
        for name, following in self._running.items():
            if now > following + _REPORT_SECONDS and self.is_unreported((name, "long run")):
                _log.warning(
                    "Schedule %r cannot start its run for %s, because an earlier run is still running in this process. "
                    "If that run hangs, use `coord job cancel`, and set a time_limit.",
                    name,
                    period_key(following),
                )

    def _start_checks(self) -> None:
        while self._queued and len(self._checking) < _CHECKS_MAX and self.may_run:
            name = self._queued.popleft()
            self._checking.add(name)
            is_alone = len(self._checking) == 1 and not self._queued
            store = CoordinatorStore(self._caller, None if is_alone else self._batcher.commit, loop=self._loop)
            check = ScheduleCheck(self, *self._plans[name], store, self._stuck.setdefault(name, set()))
            thread, work = (
                self._loop.executor(f"schedule {name}"),
                partial(check.work, self._presence.triggers.get(name)),
            )
            self._starter.run(partial(thread.run, partial(_run_and_close, work, thread)))

    def _on_call(self, name: str, following: float) -> None:
        if name in self._checking:  # otherwise the run has already been cancelled
            self._checking.remove(name)
            self._running[name] = following
            self._start_checks()

    def _on_end(self, name: str) -> None:
        self._checking.discard(name)
        self._running.pop(name, None)
        self._wait(name)
        self._start_checks()

    # -- on the thread of a check

    @property
    def may_run(self) -> bool:
        return self._serving.active and not self._stopping

    def on_call(self, name: str, following: float) -> None:
        """Record that a schedule's function is being called. `following` is its next due time."""
        self._loop.post(partial(self._on_call, name, following))

    def on_end(self, name: str) -> None:
        self._loop.post(partial(self._on_end, name))

    def is_unreported(self, problem: object) -> bool:
        """Return whether to log the problem now. Repeats are rate-limited.

        Nothing is logged while the coordinator is stopping, because errors are expected then.
        """
        now = self._loop.clock()
        if self._stopping or now < self._reported.get(problem, -math.inf) + _REPORT_SECONDS:
            return False
        self._reported[problem] = now
        return True


def _run_and_close(work: Task, thread: Dispatcher) -> None:
    try:
        work()
    finally:
        thread.close()
