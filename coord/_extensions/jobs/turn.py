"""Decides when it is this process's turn to start a run. Times are from the wall clock.

The workers that serve a schedule agree on an order (see `order`). The first starts the run when it is due, and the
others check later and later whether it has. The order only saves work, because the job's lock and records decide
whether a run starts.

A worker whose run has failed moves to the end of the order, until one of its runs succeeds. A worker leaves the order
while it cannot start a run, for example because its event loop is blocked. If the function has `leader_only`, the
leader goes first, and its standbys start no run.
"""

import math
from enum import Enum, auto
from typing import NamedTuple

from coord._client.loop import Loop
from coord._concurrency.threads import Task
from coord._consensus.names import set_of, shown_job
from coord._extensions.jobs.check import STUCK_MAX, Finding, PastRuns, ReportFilter, ScheduleCheck, Step
from coord._extensions.jobs.definition import Schedule
from coord._extensions.jobs.order import NO_PENALTY, RECYCLING_PENALTY, Place
from coord._extensions.jobs.presence import Roster
from coord._features.calls.caller import CallerVar
from coord._features.config.followed import Followed, value_of
from coord._logs.logs import Log
from coord._logs.warn_once import WarnOnce
from coord._process.server import admits_run, is_due_for_recycling
from coord._records.job_keys import retry_path
from coord._records.job_pause import pause_path, pause_scopes, read_pause
from coord._records.job_trigger import Trigger
from coord._records.timetable import period_key

_log = Log("coord.jobs")

#: The delay before a check is repeated without an event starts at the first value, and doubles up to the second.
_BACKOFF_SECONDS, _BACKOFF_SECONDS_MAX = 1.0, 8.0
#: Seconds that a worker may need to check a run and to take the job's lock.
_START_SECONDS = 0.25
#: The schedules and sets that this process has left to their leader, and logged that.
_LOGGED_STANDBYS: CallerVar[WarnOnce] = CallerVar(WarnOnce, per_lifetime=True)


class State(Enum):
    """What this process knows about the run for the newest due time."""

    #: The run needs nothing more from this process.
    IDLE = auto()
    #: The run is due, and this process has not checked it.
    DUE = auto()
    #: A pause or a retry delay is in effect.
    BLOCKED = auto()
    #: The run was unfinished when this process last checked it.
    UNFINISHED = auto()


class _RetryDelay(NamedTuple):
    """The delay after attempt number `tries` for the due time `due`, and its end by this machine's clock."""

    due: float | None = None
    tries: int = 0
    until: float = math.inf


class _Wait:
    """This process's wait for the workers before it to start the run for `due`."""

    def __init__(self) -> None:
        self.state = State.IDLE
        self.due: float | None = None
        #: Since when the pending run, or else the next run, could start.
        self.since = -math.inf
        #: This worker's rank when the schedule was last planned.
        self.rank = 0
        self.retry = _RetryDelay()
        #: The last attempt whose retry delay has blocked this wait, which started again after that delay.
        self.seen = _RetryDelay()
        #: The last attempt that a check has found, after which this wait started again. The worker that made an attempt
        #: must find it in the same way as the others, or it would wait once less than they do, and retry first.
        self.found = _RetryDelay()
        #: No check starts before this time.
        self.not_before = -math.inf
        #: The last delay before a check was repeated without an event.
        self.backoff = 0.0


class Turn:
    """This process's turn for one schedule. `delays` has the pauses and retry delays."""

    def __init__(self, schedule: Schedule, roster: Roster, delays: Followed, is_unreported: ReportFilter) -> None:
        self.schedule = schedule
        self.plan = schedule.new_plan()
        self.past = PastRuns()
        #: Moves this worker back in the order, until one of its runs succeeds.
        self.penalty = NO_PENALTY
        #: The last trigger that needs nothing more from this process.
        self.answered: Trigger | None = None
        self._wait = _Wait()
        self._roster = roster
        self._delays = delays
        self._is_unreported = is_unreported

    @property
    def name(self) -> str:
        return self.schedule.name

    @property
    def state(self) -> State:
        if (due := self.plan.pending()) is None:
            return State.IDLE
        return self._wait.state if due == self._wait.due else State.DUE

    @property
    def not_before(self) -> float:
        """The time before which no check starts."""
        return self._wait.not_before

    def _enter(self, state: State) -> None:
        self._wait.state = state
        self._wait.due = self.plan.pending()

    def place(self) -> Place:
        if (guards := self.schedule.function.guards) and all(guard.leads() for guard in guards):
            return Place(0, 1, int(not self.penalty))  # no other worker can run the job
        if self.schedule.is_item:
            return self._roster.rank_item(self.schedule.definition, self.penalty, self.name)
        return self._roster.rank(self.schedule.definition, self.penalty)

    def seen_tries(self) -> int | None:
        """Return the known attempts of the pending run if this worker must let healthy workers retry first."""
        if not self.penalty or not self.place().unpenalized:
            return None
        due = self.plan.pending()
        return max((known.tries for known in (self._wait.seen, self._wait.found) if known.due == due), default=0)

    def is_waiting(self, now: float) -> bool:
        """Return whether a change of the pauses and retry delays can change the result of `time`."""
        return self._wait.state is State.BLOCKED or self._wait.since <= now

    def time(self, now: float) -> float:
        """Return when this process should try to start a run. If that is later than `now`, it may change by then."""
        plan = self.plan
        wait = self._wait
        place = self.place()
        if self.penalty and place.rank < wait.rank:
            # The shorter delay may already be over, and this worker would then race the workers that are before it.
            wait.since = max(wait.since, now)
            # A check may have found an attempt before its failure changed the order. The workers before this worker
            # have yet to find that attempt and to wait again, so this worker must do the same.
            wait.found = _RetryDelay()
        wait.rank = place.rank
        plan.advance(now)
        if (due := plan.pending()) is None:
            self._enter(State.IDLE)
            wait.since = plan.next_start
            return wait.since + place.delay(plan.window_min)
        if (until := self._blocked_until(due, now)) is not None:
            self._enter(State.BLOCKED)
            return until
        if wait.state is State.BLOCKED:
            self._enter(State.UNFINISHED if due == wait.due else State.DUE)
            wait.since = now
        wait.since = max(wait.since, plan.due_start)
        return wait.since + place.delay(plan.window(wait.since))

    def _blocked_until(self, due: float, now: float) -> float | None:
        """Return when the job's pause or retry delay ends without an event, or None if it has neither."""
        name = self.name
        delays = self._delays
        host = self.schedule.caller.view.local_member()
        for path in map(pause_path, pause_scopes(name)):
            if (pause := read_pause(path, value_of(delays.get(path)), host)) is not None and pause.is_active(now):
                if self._is_unreported((pause.name, "paused")):
                    _log.info(
                        "Schedule %s is due, but paused. Run `coord job resume` to end the pause.",
                        shown_job(pause.name),
                    )
                return pause.until or math.inf
        if (record := delays.get(retry_path(name, period_key(due)))) is None:
            return None
        tries = value if isinstance(value := value_of(record), int) else 1
        if self._wait.seen.due != due or self._wait.seen.tries < tries:
            self._wait.seen = _RetryDelay(due, tries)
        known = self._wait.retry
        is_known = known.due == due and known.tries >= tries
        until = known.until if is_known else math.inf
        return min(until, self.plan.next_start) if now < until else None

    def is_ready(self, loop: Loop, on_response: Task) -> bool:
        """Return whether this process can start a run now. See `Schedule.is_responsive` for `on_response`."""
        if not admits_run(self.past.seconds):
            return False
        if len(self.past.stuck) >= STUCK_MAX:
            if self._is_unreported((self.name, "stuck")):
                _log.error(
                    "Schedule %s cannot run in this process, because %d of its cancelled runs have not returned. Other "
                    "workers may still run it. Restart this process, and add timeouts to the job's blocking calls.",
                    *(shown_job(self.name), STUCK_MAX),
                )
            return False
        if not self.schedule.can_run():
            if self._is_unreported("event loop"):
                _log.warning(
                    "Async schedules cannot run in this process. Use the coordinator on a running event loop, as under "
                    "an ASGI server, or in `coord worker` without gevent."
                )
            return False
        return not self._is_standby() and self.schedule.is_responsive(loop, on_response)

    def _is_standby(self) -> bool:
        guard = next((guard for guard in self.schedule.function.guards if guard.is_standby()), None)
        if guard is not None and _LOGGED_STANDBYS.get(self.schedule.caller).is_first(set_of(self.name)):
            _log.info(
                "Schedule %r runs only in the leader of election %r. This process does not lead, so the runs become "
                "overdue unless the leader declares that schedule too.",
                set_of(self.name),
                guard.election,
            )
        return guard is not None

    def step_back_for_recycling(self) -> bool:
        """Take a penalty if this worker has become due for recycling. Return whether the penalty is new."""
        if self.penalty or not is_due_for_recycling():
            return False
        self.penalty = RECYCLING_PENALTY
        return True

    def on_peek(self) -> None:
        self._enter(State.UNFINISHED)

    def on_trigger(self) -> None:
        self._wait.not_before = -math.inf

    def on_clock_set_back(self, now: float) -> None:
        self._wait.since = min(self._wait.since, now)
        self._wait.not_before = -math.inf

    def on_lock_free(self, now: float, lag: float) -> None:
        self._wait.since = max(self._wait.since, now)
        self._wait.not_before = now + lag

    def learn(self, check: ScheduleCheck, finding: Finding, now: float, seconds: float) -> None:
        """Record what the schedule waits for after a check that took `seconds`."""
        plan = self.plan
        wait = self._wait
        due = plan.pending()
        self._enter(State.IDLE if due is None else State.UNFINISHED)
        if finding.is_answered:
            self.answered = check.trigger
        if check.has_run:
            self.past.seconds = seconds
            self.penalty = RECYCLING_PENALTY if is_due_for_recycling() else NO_PENALTY
        if finding.has_failed:
            self.penalty = self._roster.failure_penalty(self.schedule.definition)
        if due is None:
            wait.since = max(plan.next_start, now)
        elif check.step is Step.UPKEEP:
            wait.since = min(max(wait.since, plan.due_start), now)
        elif check.trigger is None:
            wait.since = max(now, min(now + (finding.wait or 0.0), plan.next_start))
        if finding.tries:
            wait.retry = _RetryDelay(due, finding.tries, finding.retry_at)
            if not finding.has_failed:
                wait.found = wait.retry
        wait.not_before = min(now + self._pause_after(check, finding, now, seconds), plan.next_start)

    def _pause_after(self, check: ScheduleCheck, finding: Finding, now: float, seconds: float) -> float:
        """Return the seconds before the next check, and update the backoff."""
        wait = self._wait
        if finding.wait is None:
            wait.backoff = min(max(2 * wait.backoff, _BACKOFF_SECONDS), _BACKOFF_SECONDS_MAX)
            pause = wait.backoff - seconds
            return self._within_window(pause, now) if finding.tries else pause
        wait.backoff = 0.0
        if finding.has_failed and check.trigger is None:
            # With `retry=0`, the workers would otherwise pass a failing job around in a busy loop.
            return self._within_window(_BACKOFF_SECONDS * min(self.place().workers, 2), now)
        return finding.wait

    def _within_window(self, pause: float, now: float) -> float:
        """Shorten a pause that could cost a retry, unless it is too late for a retry anyway."""
        window = self.plan.window(now)
        return min(pause, window / 2, window - _START_SECONDS) if window > _START_SECONDS else pause
