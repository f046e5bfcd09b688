"""Runs the schedules of a coordinator according to `coord.jobs.plan`.

The loop's thread compares the wall clock with each plan. The timer thread starts a thread for each check that is due,
because the loop's thread must not wait for that. A check that gets the job's lock also runs the job. All threads and
clocks come from the loop, so this works in virtual time too.
"""

from __future__ import annotations

import math
from collections import deque
from contextlib import ExitStack
from functools import partial
from typing import TYPE_CHECKING, Any

from coord.api.config_map import ConfigMap
from coord.api.lock import Lock
from coord.calls.config_writes import outcome
from coord.calls.serving import recycling_postponed
from coord.errors import CoordError, OutcomeUnknown, QueueFull, Unavailable
from coord.jobs.once import execute
from coord.jobs.plan import SchedulePlan
from coord.jobs.records import DONE, GIVEN_UP, RAN
from coord.machine import commands
from coord.machine.values import encode_value
from coord.system.logs import Log
from coord.wire.timetable import SERVING, period_key

if TYPE_CHECKING:
    from coord.api.hold import Hold
    from coord.calls.caller import Caller
    from coord.engine.loop import Loop
    from coord.engine.proposals import Maker
    from coord.jobs.definition import Schedule
    from coord.jobs.invocation import JobInvocation
    from coord.system.threads import Dispatcher

_log = Log("coord.jobs")

#: The shortest and the longest pause between two readings of the wall clock, in seconds.
_TICK_SECONDS_MIN, _TICK_SECONDS_MAX = 0.002, 1.0
#: Seconds between the checks of a due time that is not done; and after a refusal, which may have cost a log entry.
_POLL_SECONDS, _REFUSED_SECONDS = 1.0, 10.0
#: Seconds before a lasting problem is logged again.
_REPORT_SECONDS = 600.0
#: Checks that may wait for the group at the same time. A check no longer counts once its function has been called.
_CHECKS_MAX = 16
_TRANSIENT = Unavailable, OutcomeUnknown, QueueFull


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
        #: The session and the number of schedules in this process's `SERVING` key, and when it may next be written.
        self._announced: tuple[int, int] | None = None
        self._announce_at = -math.inf
        self._serving = caller.serving
        self._serving.add(self, loop)

    @property
    def _stopping(self) -> bool:
        return self._jobs.stopping or not self._loop.running

    def unserved(self) -> list[str]:
        lists = (names for key, names in ConfigMap(self._caller).items(SERVING) if key != SERVING + self._caller.owner)
        served = {str(name) for names in lists if isinstance(names, list) for name in names}
        return [f"schedule {name!r}" for name in self._plans.copy() if name not in served]

    # -- on the loop's thread

    def serving_changed(self) -> None:
        self._tick_in(0.0)

    def _announce(self) -> None:
        """Keep this process's `SERVING` key up to date. Elections and shards are visible without one."""
        loop, key = self._loop, SERVING + self._caller.owner
        wanted = (loop.engine.numbering.session, len(self._plans)) if self._serving.active else None
        if wanted == self._announced or loop.clock() < self._announce_at or self._stopping:
            return

        def done(reply: Any) -> None:
            try:
                if isinstance(reply, CoordError):
                    raise reply
                outcome(reply, self._caller.view.config)
                self._announced, self._announce_at = wanted, -math.inf
            except CoordError as error:
                is_transient = isinstance(error, _TRANSIENT)
                self._announce_at = loop.clock() + (_POLL_SECONDS if is_transient else _REPORT_SECONDS)
                if not is_transient and not self._stopping:
                    _log.warning("Other processes cannot see that %s runs schedules: %s", loop.name, error)

        self._announce_at = math.inf
        maker: Maker = commands.put if wanted else commands.delete
        arguments = (key, encode_value(sorted(self._plans)), True) if wanted else (key,)
        try:
            if not loop.engine.submit(maker, arguments, done):
                self._announce_at = -math.inf
        except CoordError as error:
            done(error)

    def add(self, schedule: Schedule) -> None:
        name = schedule.name
        is_idle = name in self._waiting or name not in self._plans
        self._plans[name] = schedule, SchedulePlan(schedule.timetable, schedule.grace, f"{self._caller.owner} {name}")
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
        self._announce()
        self._start_checks()
        self._report_long_runs(now)

    def _report_long_runs(self, now: float) -> None:
        """Log a warning for each run that may be hanging.

        The overdue alert alone does not tell the operator which process to restart.
        """
        for name, following in self._running.items():
            if now > following + _REPORT_SECONDS and self._is_unreported((name, "long run")):
                _log.warning(
                    "Schedule %r cannot start its run for %s, because an earlier run is still running in this process. "
                    "If that run hangs, restart the process.",
                    name,
                    period_key(following),
                )

    def _start_checks(self) -> None:
        while self._queued and len(self._checking) < _CHECKS_MAX and self._serving.active and not self._stopping:
            name = self._queued.popleft()
            self._checking.add(name)
            thread = self._loop.executor(f"schedule {name}")
            self._starter.run(partial(thread.run, partial(self._work, *self._plans[name], thread)))

    def _on_call(self, name: str, following: float) -> None:
        self._checking.discard(name)
        self._running[name] = following
        self._start_checks()

    def _on_end(self, name: str) -> None:
        self._checking.discard(name)
        self._running.pop(name, None)
        self._wait(name)
        self._start_checks()

    # -- on the thread of a check

    def _work(self, schedule: Schedule, plan: SchedulePlan, thread: Dispatcher) -> None:
        seconds: float | None = _POLL_SECONDS
        try:
            if not self._stopping:
                self._check(schedule, plan)
                seconds = None if plan.pending() is None else _POLL_SECONDS
        except _TRANSIENT as error:
            if self._is_unreported(type(error)):
                _log.warning("Schedules cannot run now, and will be retried every second: %s", error)
        except Exception as error:
            seconds = _REFUSED_SECONDS
            if self._is_unreported((schedule.name, type(error))):
                report = _log.error if isinstance(error, CoordError) else _log.exception
                report("Schedule %r cannot run, and will be retried every %g s: %s", schedule.name, seconds, error)
        finally:
            plan.wait(self._loop.wall_clock(), seconds)
            self._loop.post(partial(self._on_end, schedule.name))
            thread.close()

    def _check(self, schedule: Schedule, plan: SchedulePlan) -> None:
        """Refresh the stored timetable, and start the pending run if possible.

        While waiting for another worker or for a retry delay, a check performs only reads.
        """
        plan.start(self._loop.wall_clock())
        plan.accept(schedule.update_key(lambda stored: plan.refreshed(stored, schedule.was_replaced)))
        if (due := plan.pending()) is None:
            return
        run = schedule.new_run(due)
        # The lock first: a run records its end before it releases the lock.
        lock, obstacle = Lock(self._caller, run.lock_name).describe(), run.obstacle()
        if obstacle == DONE:
            schedule.complete(due, ran=False)
            plan.finish()
        elif lock.holders or lock.delay:
            return
        elif obstacle == GIVEN_UP or plan.is_missed():
            reason = "it has no attempts left" if obstacle == GIVEN_UP else "its grace period has passed"
            _log.warning("Schedule %r: the run for %s was abandoned, because %s.", schedule.name, run.key, reason)
            plan.finish()
        elif obstacle is None and schedule.can_run():
            self._run(schedule, plan, due, run)
        elif obstacle is None and self._is_unreported("event loop"):
            _log.warning("Async schedules cannot run in this process. Use the coordinator on a running event loop.")

    def _run(self, schedule: Schedule, plan: SchedulePlan, due: float, run: JobInvocation) -> None:
        ending = "failed"

        def call(hold: Hold) -> None:
            nonlocal ending
            self._loop.post(partial(self._on_call, schedule.name, schedule.timetable.after(due) or math.inf))
            # Without this, the last worker could stop before it has updated the timetable's key.
            stack.enter_context(self._jobs.awaited())
            schedule.call(due, hold)
            ending = "finished, but could not be recorded, and may be repeated"

        def allowed() -> bool:
            stays = stack.enter_context(recycling_postponed())
            return stays and self._serving.active and not self._stopping and plan.may_start(self._loop.wall_clock())

        with ExitStack() as stack:
            try:
                execute(schedule.job, run, call, allowed)
            except BaseException:
                if run.outcome != RAN:
                    raise
                _log.exception("Schedule %r: the run for %s %s.", schedule.name, run.key, ending)
                return
            if run.outcome in (RAN, DONE):
                schedule.complete(due, ran=run.outcome == RAN)
                plan.finish()

    def _is_unreported(self, problem: object) -> bool:
        """Return whether to log the problem now. Repeats are rate-limited.

        Nothing is logged while the coordinator is stopping, because errors are expected then.
        """
        now = self._loop.clock()
        if self._stopping or now < self._reported.get(problem, -math.inf) + _REPORT_SECONDS:
            return False
        self._reported[problem] = now
        return True
