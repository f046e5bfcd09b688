"""Decides when this process checks each of its schedules, and starts a thread for each check.

The workers that serve a schedule agree on an order (`Roster.rank`). The first starts the run when it is due, and the
others check later and later whether it has. The order only saves work, because the job's lock and records decide
whether a run starts.

A schedule that cannot run waits for an event or a deadline, and sends no request meanwhile: pauses and retry delays are
read from a followed copy of their keys, and a held lock is observed. If a subscription is not available, the check is
repeated after a growing delay.

Unless stated otherwise, this code runs on the loop's thread. All threads and clocks come from the loop, so it works in
virtual time too.
"""

from __future__ import annotations

import math
from collections import deque
from collections.abc import Callable
from contextlib import suppress
from functools import partial

from coord._client.loop import Loop
from coord._client.view import LeaderInfo
from coord._consensus.wire.job_pause import pause_path, read_pause
from coord._consensus.wire.timetable import SERVING, period_key
from coord._features.calls.caller import Caller, CallerVar
from coord._features.jobs.batching import Batcher
from coord._features.jobs.check import STUCK_MAX, Finding, ScheduleCheck, Step
from coord._features.jobs.definition import DECLARED, Schedule, forget_timetables
from coord._features.jobs.listing import serving_workers
from coord._features.jobs.presence import Announcer, Followed, Roster, value_of
from coord._features.jobs.records import LOCK, RETRY_DELAYS, retry_path
from coord._features.jobs.rules import Trigger
from coord._features.jobs.store import CoordinatorStore
from coord._features.jobs.triggers import TRIGGERS, read_trigger
from coord._platform.frameworks import is_due_for_recycling
from coord._platform.logs import Log
from coord._platform.threads import Dispatcher, Task
from coord.errors import AuthenticationError, CoordError

_log = Log("coord.jobs")

#: The wall clock is read about this often, in seconds, to detect a suspend or a change of the clock.
_CLOCK_SECONDS = 1.0
#: A loop timer is set only for deadlines this close, because it cannot be cancelled and ignores the wall clock.
_HORIZON_SECONDS = 3.0
#: Each change of a followed prefix costs time for every schedule, so changes are handled at most this often.
_CHANGES_SECONDS = 0.1
#: Seconds before a lasting problem is logged again.
_REPORT_SECONDS = 600.0
#: Seconds for which workers may declare different timetables without a warning, as in a rolling deployment.
_DIFFERENCE_SECONDS = 45.0
#: The delay before a check is repeated without an event starts at the first value, and doubles up to the second.
_BACKOFF_SECONDS, _BACKOFF_SECONDS_MAX = 1.0, 8.0
#: Seconds for which a process cannot start a run before it asks the other workers not to wait for it.
_DECLINE_SECONDS = 1.0
#: Checks that may wait for the group at the same time. A check no longer counts once its function has been called.
_CHECKS_MAX = 48
#: Threads that one loop iteration starts. Each start waits for the GIL, and the loop must keep renewing the session.
_STARTS_MAX = 4
#: Locks that are observed at the same time. They count towards the client's limit on watches.
_OBSERVED_MAX = 128
#: Seconds that a stop waits for the keys of withdrawn timetables to be deleted.
_WITHDRAW_SECONDS = 2.0


#: None until a schedule is declared and the coordinator has started.
TIMER: CallerVar[Timer | None] = CallerVar(lambda: None, per_run=True)


def refresh(caller: Caller, name: str | None, loop: Loop) -> None:
    """Apply a change of `DECLARED` to the coordinator's timer, or create the timer. Never blocks."""

    def apply() -> None:
        if not loop.running or not caller.runs_schedules:
            return
        if (timer := TIMER.get(caller)) is None:
            TIMER.set(caller, timer := Timer(caller, loop))
        for each in list(DECLARED.get(caller)) if name is None else [name]:
            timer.declare(each, DECLARED.get(caller).get(each))

    loop.post(apply)


class _Entry:
    """The timer's state for one job name. Times are from the wall clock."""

    def __init__(self, schedule: Schedule) -> None:
        self.name = schedule.name
        #: The checks whose run was cancelled but has not returned.
        self.stuck: set[object] = set()
        #: Ends the observation of the job's lock.
        self.unobserve: Callable[[], None] | None = None
        self.schedule, self.plan = schedule, schedule.new_plan()
        #: Since when the pending run, or else the next run, could start. The delay of this worker's rank is added.
        self.ready_at = -math.inf
        #: A pause or a retry delay was in effect when the entry was last planned.
        self.was_blocked = False
        #: No check starts before this time, and the delay that has led to it.
        self.not_before, self.backoff = -math.inf, 0.0
        #: The last due time that a check has found unfinished.
        self.checked: float | None = None
        #: The due time whose attempts are counted, their number, and the last of them that failed in this process.
        self.tries_due: float | None = None
        self.tries = self.failed_try = 0
        #: When the retry delay after attempt `tries` ends by this machine's clock, if that clock applies.
        self.retry_at = math.inf
        #: The last trigger that needs nothing more from this process.
        self.answered: Trigger | None = None

    def count_tries(self, due: float | None, tries: int) -> None:
        if due != self.tries_due:
            self.tries_due, self.tries, self.failed_try, self.retry_at = due, 0, 0, math.inf
        if tries > self.tries:
            self.tries, self.retry_at = tries, math.inf


class Timer:
    """The timer that starts a coordinator's scheduled jobs. Each run of the coordinator has its own timer."""

    def __init__(self, caller: Caller, loop: Loop) -> None:
        # A restart replaces the caller's `Jobs`, while a run of this timer may still be in progress.
        self._caller, self._loop, self._jobs, self._serving = caller, loop, caller.jobs, caller.serving
        self._entries: dict[str, _Entry] = {}
        #: By name, when each idle schedule must be planned again; and the earliest of those times, or less.
        self._wake: dict[str, float] = {}
        self._wake_min = math.inf
        #: The schedules that wait for a thread, and the checks that have one.
        self._queued: deque[str] = deque()
        self._checks: dict[str, ScheduleCheck] = {}
        #: While the function runs: the first due time after that of the run.
        self._running: dict[str, float] = {}
        #: Since when this process has been unable to start a run, and for which schedules it has announced that.
        self._unready: dict[str, float] = {}
        self._declined: set[str] = set()
        #: The number of observed locks, and when to try again after an observation was refused.
        self._observed, self._observe_at = 0, -math.inf
        #: The stuck checks of withdrawn schedules, which count again if the schedule returns.
        self._stuck: dict[str, set[object]] = {}
        #: The timetables that this process has withdrawn, by config key, and whether their keys are being deleted.
        self._withdrawn: dict[str, Schedule] = {}
        self._is_forgetting = False
        #: The wall clock at the last tick.
        self._now = -math.inf
        #: By the loop's clock: the next tick, the next handling of changes, and when each problem was last logged.
        self._tick_at, self._changes_at = math.inf, -math.inf
        self._reported: dict[object, float] = {}
        #: Since when other workers have declared another timetable, by name; infinity once that has been logged.
        self._differing: dict[str, float] = {}
        #: What has changed since `_handle_changes`: prefixes, and "" for this process's own schedules.
        self._changes: set[str] = set()
        self._triggers: dict[str, Trigger] = {}
        self._roster = Roster(caller.owner)
        self._announcer = Announcer(caller, loop, self._announcement, self._forget_withdrawn)
        self._followed = {
            prefix: Followed(caller, loop, prefix, partial(self._on_change, prefix), loss)
            for prefix, loss in (
                (SERVING, "All workers compete for each scheduled run"),
                (RETRY_DELAYS, "Paused and failed schedules are polled"),
                (TRIGGERS, "`coord job run` cannot reach this worker"),
            )
        }
        self._batcher = Batcher(caller, loop)
        self._serving.add(self, loop)
        if loop.beat <= _CLOCK_SECONDS:
            loop.periodic_tasks.append(self._housekeep)
        else:
            self._keep_awake()

    # -- for other threads

    @property
    def may_run(self) -> bool:
        return self._serving.active and not self._stopping

    @property
    def _stopping(self) -> bool:
        return self._jobs.stopping or not self._loop.running

    def unserved(self) -> list[str]:
        served = serving_workers(CoordinatorStore(self._caller), without=self._caller.owner)
        return [f"schedule {name!r}" for name in self._entries.copy() if name not in served]

    def begin_close(self) -> None:
        """Withdraw this process from the roster, so that no run waits for it. Never blocks."""
        if self._loop.running:
            self._loop.post(self.serving_changed)

    def await_withdrawals(self, deadline: float) -> None:
        """Wait briefly until the keys of withdrawn timetables are deleted. They would otherwise become overdue."""
        loop, schedules = self._loop, DECLARED.get(self._caller)

        def is_done() -> bool:
            # A withdrawal that has only been posted so far shows as a difference from the caller's schedules.
            paths = {schedule.path for schedule in schedules.copy().values()}
            return all(entry.schedule.path in paths for entry in self._entries.copy().values()) and not self._withdrawn

        if not is_done():
            with suppress(CoordError):
                loop.when(lambda: is_done() or None, min(deadline, loop.clock() + _WITHDRAW_SECONDS))

    def on_call(self, name: str, following: float) -> None:
        """Record that a schedule's function is being called. `following` is its next due time."""
        self._loop.defer(partial(self._on_call, name, following))
        if self._queued:
            self._loop.post(self._start_checks)

    def on_end(self, name: str, finding: Finding) -> None:
        """Return a schedule to the timer. The loop is not woken if its next regular iteration is early enough."""
        has_time = self._checks[name].plan.next_start - self._loop.wall_clock() > 2 * _CLOCK_SECONDS
        is_idle = has_time and finding == Finding() and self._checks[name].plan.pending() is None
        if is_idle and not (self._queued or self._withdrawn or name in self._triggers):
            self._loop.defer(partial(self._on_end, name, finding))
        else:
            self._loop.post(partial(self._on_end, name, finding))

    def is_unreported(self, problem: object) -> bool:
        """Return whether to log the problem now. Repeats are rate-limited.

        Nothing is logged while the coordinator is stopping, because errors are expected then.
        """
        now = self._loop.clock()
        if self._stopping or now < self._reported.get(problem, -math.inf) + _REPORT_SECONDS:
            return False
        self._reported[problem] = now
        return True

    # -- events

    def declare(self, name: str, schedule: Schedule | None) -> None:
        """Add, replace or withdraw the schedule `name`. A run in progress continues."""
        entry = self._entries.get(name)
        if entry is not None and schedule is not None and entry.schedule.has_same_times(schedule):
            entry.schedule = schedule
            return
        if entry is not None:
            self._end_observation(entry)
            self._roster.forget(entry.schedule.definition)
            self._stuck[name] = entry.stuck
            self._unready.pop(name, None)
            self._declined.discard(name)
            self._wake.pop(name, None)
            if self._serving.active:
                self._withdrawn[entry.schedule.path] = entry.schedule
            del self._entries[name]
        if schedule is not None:
            self._withdrawn.pop(schedule.path, None)
            entry = self._entries[name] = _Entry(schedule)
            entry.stuck = self._stuck.pop(name, entry.stuck)
            if name not in self._checks:
                self._set_wake(name, -math.inf)
        self._announcer.invalidate()
        self._on_change("")

    def serving_changed(self) -> None:
        self._announcer.invalidate()
        self._announcer.update()
        self._on_change("")
        self._tick_in(0.0)

    def _on_change(self, what: str) -> None:
        if not self._changes and self._loop.running:
            self._loop.later(max(0.0, self._changes_at - self._loop.clock()), self._handle_changes)
        self._changes.add(what)

    def _handle_changes(self) -> None:
        self._keep_subscribed()
        changes, self._changes = self._changes, set()
        self._changes_at = self._loop.clock() + _CHANGES_SECONDS
        if SERVING in changes:
            self._roster.load(self._followed[SERVING].items())
        if changes & {SERVING, ""}:
            names = self._roster.differing(self._definitions())
            self._differing = {name: self._differing.get(name, self._loop.clock()) for name in names}
        if TRIGGERS in changes:
            self._read_triggers()
        now = self._loop.wall_clock()
        for name in self._wake:
            entry = self._entries[name]
            is_pending = entry.was_blocked or entry.ready_at <= now
            if SERVING in changes or name in self._triggers or (RETRY_DELAYS in changes and is_pending):
                self._wake[name] = self._wake_min = -math.inf
        self._tick()

    def _read_triggers(self) -> None:
        known, self._triggers = self._triggers, {}
        for path, record in self._followed[TRIGGERS].items():
            if (trigger := read_trigger(path, value_of(record), record.revision)) is not None:
                self._triggers[path.removeprefix(TRIGGERS).rpartition("/")[0]] = trigger
        for name, trigger in self._triggers.items():
            if trigger != known.get(name) and name in self._entries:
                self._entries[name].not_before = -math.inf

    def _keep_subscribed(self) -> None:
        self._announcer.update()
        if self.may_run and self._entries:
            for followed in self._followed.values():
                followed.subscribe()

    def _definitions(self) -> dict[str, str]:
        return {name: entry.schedule.definition for name, entry in self._entries.items()} if self.may_run else {}

    def _announcement(self) -> dict[str, bool]:
        return {definition: name in self._declined for name, definition in self._definitions().items()}

    # -- time

    def _keep_awake(self) -> None:
        """Replace the periodic tasks of a loop that rarely wakes by itself."""
        if self._loop.running:
            self._loop.later(_CLOCK_SECONDS, self._keep_awake)
            self._housekeep()

    def _housekeep(self) -> None:
        """Do the local work that no event announces. Called about once a second, and normally sends nothing."""
        if self._stopping:
            return
        self._recheck_unready()
        self._keep_subscribed()
        self._tick()
        self._report_long_runs()
        self._report_differences()
        if self._withdrawn:
            self._forget_withdrawn()
        if self._stuck:
            self._stuck = {name: checks for name, checks in self._stuck.items() if checks or name in self._checks}
        for problem, at in self._reported.copy().items():  # the oldest comes first
            if self._loop.clock() < at + _REPORT_SECONDS:
                break
            del self._reported[problem]

    def _set_wake(self, name: str, at: float) -> None:
        self._wake[name] = at
        self._wake_min = min(self._wake_min, at)

    def _tick_in(self, seconds: float) -> None:
        if seconds <= _HORIZON_SECONDS and (at := self._loop.clock() + max(seconds, 0.0)) < self._tick_at - 0.001:
            self._tick_at = at
            self._loop.later(max(seconds, 0.0), partial(self._on_timer, at))

    def _on_timer(self, at: float) -> None:
        if at == self._tick_at:  # otherwise an earlier tick has replaced this one
            self._tick_at = math.inf
            self._tick()

    def _tick(self) -> None:
        """Plan the schedules whose time has come, start their checks, and set the loop's timer."""
        if not self.may_run:
            return
        before, self._now = self._now, self._loop.wall_clock()
        if (now := self._now) < before:
            self._wake, self._wake_min = dict.fromkeys(self._wake, -math.inf), -math.inf
            for entry in self._entries.values():
                entry.not_before = -math.inf
        if now >= self._wake_min:
            for name in [name for name, at in self._wake.items() if at <= now]:
                self._plan(self._entries[name], now)
            self._wake_min = min(self._wake.values(), default=math.inf)
        self._start_checks()

    def _plan(self, entry: _Entry, now: float) -> None:
        """Queue the schedule's check, or decide when to plan it again."""
        at = entry.plan.upkeep_at(now)
        if at > now and entry.unobserve is None and entry.name not in self._unready:
            at = min(at, self._turn(entry, now))
        if (at := max(at, entry.not_before)) > now:
            self._set_wake(entry.name, at)
        else:
            self._wake.pop(entry.name, None)
            self._queued.append(entry.name)

    def _turn(self, entry: _Entry, now: float) -> float:
        """Return when this process should try to start a run. If that is later than `now`, it may change by then."""
        if self._triggers.get(entry.name, entry.answered) != entry.answered:
            return now
        plan = entry.plan
        plan.advance(now)
        if (due := plan.pending()) is None:
            entry.was_blocked, entry.ready_at = False, plan.next_start
            return plan.next_start + plan.delay(self._roster.rank(entry.schedule.definition)[0])
        if entry.tries and entry.tries_due != due:
            entry.count_tries(due, 0)
            entry.ready_at = plan.due_start
        if (until := self._blocked_until(entry, due, now)) is not None:
            entry.was_blocked, entry.checked = True, due
            return until
        if entry.was_blocked:
            entry.was_blocked, entry.ready_at = False, now
        delay = self._delay(entry)
        # A backup that is late for an earlier due time still lets the preferred worker go first.
        turn = max(entry.ready_at + delay, plan.due_start + min(delay, plan.step))
        return min(turn, plan.next_start) if entry.tries else turn

    def _delay(self, entry: _Entry) -> float:
        """Return how long this process lets other workers go first. Each failed attempt rotates the order."""
        rank, workers = self._roster.rank(entry.schedule.definition)
        if workers > 1 and entry.failed_try == entry.tries > 0:
            return 2 * entry.plan.step  # after the first two workers of the new order
        return entry.plan.delay((rank - entry.tries) % workers)

    def _blocked_until(self, entry: _Entry, due: float, now: float) -> float | None:
        """Return when the job's pause or retry delay ends without an event, or None if it has neither."""
        name, delays = entry.name, self._followed[RETRY_DELAYS]
        pause = read_pause(path := pause_path(name), value_of(delays.get(path)), self._caller.view.local_member())
        if pause is not None and pause.is_active(now):
            if self.is_unreported((name, "paused")):
                _log.info("Schedule %r is due, but paused. Run `coord job resume` to end the pause.", name)
            return pause.until or math.inf
        if (record := delays.get(retry_path(name, period_key(due)))) is None:
            return None
        entry.count_tries(due, tries if isinstance(tries := value_of(record), int) else 1)
        return min(entry.retry_at, entry.plan.next_start) if now < entry.retry_at else None

    # -- checks

    def _start_checks(self) -> None:
        started, now = 0, self._loop.wall_clock()
        while self._queued and len(self._checks) - len(self._running) < _CHECKS_MAX and self.may_run:
            if started == _STARTS_MAX:
                self._tick_in(0.0)
                return
            name = self._queued.popleft()
            # The schedule may have been withdrawn or replaced while it was queued.
            if name in self._entries and name not in self._wake and name not in self._checks:
                started += self._start_check(self._entries[name], now)
        if self.may_run:
            self._tick_in(self._wake_min - now)

    def _start_check(self, entry: _Entry, now: float) -> bool:
        name, plan = entry.name, entry.plan
        trigger = None if (found := self._triggers.get(name)) == entry.answered else found
        if plan.upkeep_at(now) <= now:
            step, trigger = Step.UPKEEP, None
        elif not self._is_ready(entry):
            self._unready.setdefault(name, self._loop.clock())
            self._plan(entry, now)
            return False
        else:
            step = Step.START if entry.checked != plan.pending() and not self._delay(entry) else Step.CHECK
        is_alone = len(self._checks) == len(self._running) and not self._queued
        store = CoordinatorStore(self._caller, None if is_alone else self._batcher.commit, loop=self._loop)
        check = self._checks[name] = ScheduleCheck(self, entry.schedule, plan, store, entry.stuck, step, trigger)
        thread = self._loop.executor(f"schedule {name}")
        thread.run(partial(_run_and_close, check.work, thread))
        return True

    def _on_call(self, name: str, following: float) -> None:
        if name in self._checks:  # otherwise the run has already been cancelled
            self._running[name] = following
            self._start_checks()

    def _on_end(self, name: str, finding: Finding) -> None:
        check, now = self._checks.pop(name), self._loop.wall_clock()
        self._running.pop(name, None)
        if (entry := self._entries.get(name)) is not None and not self._stopping:
            if entry.plan is check.plan:
                self._learn(entry, check, finding, now)
            self._plan(entry, now)
        if self._withdrawn:
            self._forget_withdrawn()
        self._start_checks()

    def _learn(self, entry: _Entry, check: ScheduleCheck, finding: Finding, now: float) -> None:
        """Record what the schedule waits for after a check."""
        plan, wait = entry.plan, finding.wait
        entry.checked = due = plan.pending()
        if finding.is_answered:
            entry.answered = check.trigger
        if due is None:
            entry.ready_at = max(plan.next_start, now)
        elif check.step is Step.UPKEEP:
            entry.ready_at = min(max(entry.ready_at, plan.due_start), now)
        elif check.trigger is None:
            entry.ready_at = max(now, min(now + (wait or 0.0), plan.next_start))
        entry.count_tries(due, finding.tries)
        if finding.has_failed and check.trigger is None:
            entry.count_tries(due, finding.tries or entry.tries + 1)
            entry.failed_try, wait = entry.tries, _BACKOFF_SECONDS
        if finding.tries and finding.tries == entry.tries:
            entry.retry_at = finding.retry_at
        if finding.is_locked and not self._observe(entry):
            wait = None
        if wait is None:
            entry.backoff = min(max(2 * entry.backoff, _BACKOFF_SECONDS), _BACKOFF_SECONDS_MAX)
            wait = entry.backoff - (self._loop.clock() - check.started_at)
        else:
            entry.backoff = 0.0
        entry.not_before = min(now + wait, plan.next_start)

    def _observe(self, entry: _Entry) -> bool:
        """Keep the schedule waiting until the job's lock has no holder. Return False if that cannot be observed."""
        if entry.unobserve is not None:
            return True
        if self._observed >= _OBSERVED_MAX or self._loop.clock() < self._observe_at:
            return False
        close: Callable[[], None] | None = None
        was_held = False

        def unobserve() -> None:
            if close is not None:
                close()

        def end(wait: float) -> None:
            if entry.unobserve is unobserve:
                self._end_observation(entry)
                now = self._loop.wall_clock()
                entry.ready_at, entry.not_before = max(entry.ready_at, now), now + wait
                if entry.name in self._wake:
                    self._set_wake(entry.name, -math.inf)
                    self._tick_in(0.0)

        def on_change(holder: LeaderInfo | None) -> None:
            nonlocal was_held
            if holder is None:
                # If the lock was never seen held, this copy may lag behind the one that the check has read.
                self._loop.post(partial(end, 0.0 if was_held else _CHANGES_SECONDS))
            was_held = True

        def on_refusal(error: CoordError) -> None:
            self._observe_at = self._loop.clock() + _REPORT_SECONDS
            self._loop.post(partial(end, _BACKOFF_SECONDS))

        entry.unobserve, self._observed = unobserve, self._observed + 1
        close = self._caller.view.observe(LOCK + entry.name, on_change, on_refusal)
        return True

    def _end_observation(self, entry: _Entry) -> None:
        if (unobserve := entry.unobserve) is not None:
            entry.unobserve, self._observed = None, self._observed - 1
            unobserve()

    # -- a process that cannot start a run

    def _is_ready(self, entry: _Entry) -> bool:
        if is_due_for_recycling():
            return False
        if len(entry.stuck) >= STUCK_MAX:
            if self.is_unreported((entry.name, "stuck")):
                _log.error(
                    "Schedule %r cannot run in this process, because %d of its cancelled runs have not returned. Other "
                    "workers may still run it. Restart this process, and add timeouts to the job's blocking calls.",
                    *(entry.name, STUCK_MAX),
                )
            return False
        if not entry.schedule.can_run():
            if self.is_unreported("event loop"):
                _log.warning("Async schedules cannot run in this process. Use the coordinator on a running event loop.")
            return False
        return entry.schedule.is_responsive(self._loop, self._recheck_unready)

    def _recheck_unready(self) -> None:
        for name, since in list(self._unready.items()):
            if is_ready := self._is_ready(self._entries[name]):
                del self._unready[name]
                if name in self._wake:
                    self._set_wake(name, -math.inf)
                    self._tick_in(0.0)
            declines = not is_ready and self._loop.clock() >= since + _DECLINE_SECONDS
            if declines != (name in self._declined):
                self._declined ^= {name}
                self._announcer.invalidate()

    # -- withdrawn timetables

    def _forget_withdrawn(self) -> None:
        """Delete the keys of withdrawn timetables that no other worker declares.

        The roster must already show the withdrawal, so that one of two workers that withdraw together deletes the key.
        """
        if self._is_forgetting or not self._announcer.is_settled or not self._loop.running:
            return
        # A check that has not called its function yet may still create the key.
        schedules = [
            one for one in self._withdrawn.values() if one.name in self._running or one.name not in self._checks
        ]
        if schedules:
            self._is_forgetting, thread = True, self._loop.executor("schedule-withdrawal")
            thread.run(partial(_run_and_close, partial(self._forget, schedules), thread))

    def _forget(self, schedules: list[Schedule]) -> None:
        """Runs on its own thread."""
        seconds = 0.0
        try:
            forget_timetables(CoordinatorStore(self._caller, loop=self._loop), schedules)
        except CoordError as error:
            if self.is_unreported("withdrawal"):
                _log.warning("Withdrawn schedules could not be removed, and may be reported as overdue: %s", error)
            if not isinstance(error, AuthenticationError):
                seconds, schedules = _BACKOFF_SECONDS_MAX, []
        finally:
            self._loop.later(seconds, partial(self._on_forgotten, schedules))

    def _on_forgotten(self, schedules: list[Schedule]) -> None:
        self._is_forgetting = False
        for schedule in schedules:
            if self._withdrawn.get(schedule.path) is schedule:
                del self._withdrawn[schedule.path]
        self._forget_withdrawn()

    # -- warnings

    def _report_long_runs(self) -> None:
        """Log a warning for each run that may be hanging.

        The overdue alert alone does not tell the operator which process to restart.
        """
        for name, following in self._running.items():
            if self._now > following + _REPORT_SECONDS and self.is_unreported((name, "long run")):
                _log.warning(
                    "Schedule %r cannot start its run for %s, because an earlier run is still running in this process. "
                    "If that run hangs, use `coord job cancel`, and set a time_limit.",
                    name,
                    period_key(following),
                )

    def _report_differences(self) -> None:
        limit = self._loop.clock() - _DIFFERENCE_SECONDS
        names = [name for name, since in self._differing.items() if since <= limit]
        if not names:
            return
        self._differing |= dict.fromkeys(names, math.inf)
        differing = self._roster.differing(self._definitions())
        if names := sorted(name for name in names if name in differing):
            timetable, workers = self._entries[names[0]].schedule.timetable, sorted(differing[names[0]])
            _log.warning(
                "Schedule %r has had different timetables in live workers for %g s, so it runs at the due times of all "
                "of them. This process has when=%r and tz=%r, unlike %s.%s Unless a deployment is in progress, declare "
                "the same timetable in every worker. To spread the starts, pass jitter=.",
                *(names[0], _DIFFERENCE_SECONDS, timetable.when, timetable.tz),
                ", ".join(workers[:3]) + (f" and {len(workers) - 3} more" if len(workers) > 3 else ""),
                f" The same applies to {len(names) - 1} more of its schedules." if len(names) > 1 else "",
            )


def _run_and_close(work: Task, thread: Dispatcher) -> None:
    try:
        work()
    finally:
        thread.close()
