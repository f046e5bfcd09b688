"""Decides when it is this process's turn to start a run. Times are from the wall clock.

The workers that serve a schedule agree on an order (`Roster.rank`). The first starts the run when it is due, and the
others check later and later whether it has. The order only saves work, because the job's lock and records decide
whether a run starts.
"""

from __future__ import annotations

import math

from coord._client.loop import Loop
from coord._consensus.wire.job_pause import pause_path, read_pause
from coord._consensus.wire.timetable import period_key
from coord._features.jobs.check import STUCK_MAX, Finding, ReportFilter, ScheduleCheck, Step
from coord._features.jobs.definition import Schedule
from coord._features.jobs.presence import Followed, Roster, value_of
from coord._features.jobs.records import retry_path
from coord._features.jobs.rules import Trigger
from coord._platform.gunicorn import is_due_for_recycling
from coord._platform.logs import Log
from coord._platform.threads import Task

_log = Log("coord.jobs")

#: The delay before a check is repeated without an event starts at the first value, and doubles up to the second.
_BACKOFF_SECONDS, _BACKOFF_SECONDS_MAX = 1.0, 8.0


class Turn:
    """This process's turn for one schedule. `delays` has the pauses and retry delays."""

    def __init__(self, schedule: Schedule, roster: Roster, delays: Followed, is_unreported: ReportFilter) -> None:
        self.name, self._roster, self._delays, self._is_unreported = schedule.name, roster, delays, is_unreported
        #: The checks whose run was cancelled but has not returned.
        self.stuck: set[object] = set()
        self.schedule, self.plan = schedule, schedule.new_plan()
        #: Since when the pending run, or else the next run, could start. The delay of this worker's rank is added.
        self.ready_at = -math.inf
        #: A pause or a retry delay was in effect when the schedule was last planned.
        self.was_blocked = False
        #: No check starts before this time, and the delay that has led to it.
        self.not_before, self._backoff = -math.inf, 0.0
        #: The last due time that a check has found unfinished.
        self.checked: float | None = None
        #: The due time whose attempts are counted, their number, and the last of them that failed in this process.
        self._tries_due: float | None = None
        self._tries = self._failed_try = 0
        #: When the retry delay after the last attempt ends by this machine's clock, if that clock applies.
        self._retry_at = math.inf
        #: The last trigger that needs nothing more from this process.
        self.answered: Trigger | None = None

    def _count_tries(self, due: float | None, tries: int) -> None:
        if due != self._tries_due:
            self._tries_due, self._tries, self._failed_try, self._retry_at = due, 0, 0, math.inf
        if tries > self._tries:
            self._tries, self._retry_at = tries, math.inf

    def time(self, now: float) -> float:
        """Return when this process should try to start a run. If that is later than `now`, it may change by then."""
        plan = self.plan
        plan.advance(now)
        if (due := plan.pending()) is None:
            self.was_blocked, self.ready_at = False, plan.next_start
            return plan.next_start + plan.delay(self._roster.rank(self.schedule.definition)[0])
        if self._tries and self._tries_due != due:
            self._count_tries(due, 0)
            self.ready_at = plan.due_start
        if (until := self._blocked_until(due, now)) is not None:
            self.was_blocked, self.checked = True, due
            return until
        if self.was_blocked:
            self.was_blocked, self.ready_at = False, now
        delay = self.delay()
        # A backup that is late for an earlier due time still lets the preferred worker go first.
        turn = max(self.ready_at + delay, plan.due_start + min(delay, plan.step))
        return min(turn, plan.next_start) if self._tries else turn

    def delay(self) -> float:
        """Return how long this process lets other workers go first. Each failed attempt rotates the order."""
        rank, workers = self._roster.rank(self.schedule.definition)
        if workers > 1 and self._failed_try == self._tries > 0:
            return 2 * self.plan.step  # after the first two workers of the new order
        return self.plan.delay((rank - self._tries) % workers)

    def _blocked_until(self, due: float, now: float) -> float | None:
        """Return when the job's pause or retry delay ends without an event, or None if it has neither."""
        name, delays, host = self.name, self._delays, self.schedule.caller.view.local_member()
        pause = read_pause(path := pause_path(name), value_of(delays.get(path)), host)
        if pause is not None and pause.is_active(now):
            if self._is_unreported((name, "paused")):
                _log.info("Schedule %r is due, but paused. Run `coord job resume` to end the pause.", name)
            return pause.until or math.inf
        if (record := delays.get(retry_path(name, period_key(due)))) is None:
            return None
        self._count_tries(due, tries if isinstance(tries := value_of(record), int) else 1)
        return min(self._retry_at, self.plan.next_start) if now < self._retry_at else None

    def is_ready(self, loop: Loop, on_response: Task) -> bool:
        """Return whether this process can start a run now. See `Schedule.is_responsive` for `on_response`."""
        if is_due_for_recycling():
            return False
        if len(self.stuck) >= STUCK_MAX:
            if self._is_unreported((self.name, "stuck")):
                _log.error(
                    "Schedule %r cannot run in this process, because %d of its cancelled runs have not returned. Other "
                    "workers may still run it. Restart this process, and add timeouts to the job's blocking calls.",
                    *(self.name, STUCK_MAX),
                )
            return False
        if not self.schedule.can_run():
            if self._is_unreported("event loop"):
                _log.warning(
                    "Async schedules cannot run in this process. Use the coordinator on a running event loop, as under "
                    "an ASGI server, or in `coord worker` without gevent."
                )
            return False
        return self.schedule.is_responsive(loop, on_response)

    def learn(self, check: ScheduleCheck, finding: Finding, now: float, seconds: float) -> None:
        """Record what the schedule waits for after a check that took `seconds`."""
        plan, wait = self.plan, finding.wait
        self.checked = due = plan.pending()
        if finding.is_answered:
            self.answered = check.trigger
        if due is None:
            self.ready_at = max(plan.next_start, now)
        elif check.step is Step.UPKEEP:
            self.ready_at = min(max(self.ready_at, plan.due_start), now)
        elif check.trigger is None:
            self.ready_at = max(now, min(now + (wait or 0.0), plan.next_start))
        self._count_tries(due, finding.tries)
        if finding.has_failed and check.trigger is None:
            self._count_tries(due, finding.tries or self._tries + 1)
            self._failed_try, wait = self._tries, _BACKOFF_SECONDS
        if finding.tries and finding.tries == self._tries:
            self._retry_at = finding.retry_at
        if wait is None:
            self._backoff = min(max(2 * self._backoff, _BACKOFF_SECONDS), _BACKOFF_SECONDS_MAX)
            wait = self._backoff - seconds
        else:
            self._backoff = 0.0
        self.not_before = min(now + wait, plan.next_start)
