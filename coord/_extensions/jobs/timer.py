"""Decides when this process checks each of its schedules, and starts a thread for each check.

A run passes through `_tick`, `_plan`, `_start_check` and `_on_end`. Its `Turn` decides when it starts.
The run of a set's item also waits in the set's `Feed`, until `_start_items` has a slot for it.

A schedule that cannot run waits for an event or a deadline, and sends no request meanwhile: pauses and retry delays are
read from a followed copy of their keys, and a held lock is observed. If a subscription is not available, the check is
repeated after a growing delay. That happens if the worker cannot reach the group, may not read the keys, or waits for
more running jobs than `presence` observes.

Unless stated otherwise, this code runs on the loop's thread. All threads and clocks come from the loop, so it works in
virtual time too.
"""

import math
from collections import deque
from contextlib import suppress
from functools import partial

from coord._client.loop import Loop
from coord._client.stop_state import StopPhase
from coord._consensus.machine.records import KeyRecord
from coord._consensus.names import set_of, shown_job
from coord._extensions.jobs.batching import Batcher
from coord._extensions.jobs.check import Finding, ScheduleCheck, Step
from coord._extensions.jobs.crowding import has_room, longest_wait
from coord._extensions.jobs.definition import DECLARED, Schedule
from coord._extensions.jobs.listing import serving_workers
from coord._extensions.jobs.order import NO_PENALTY
from coord._extensions.jobs.plan import parse
from coord._extensions.jobs.presence import Announcer, Differences, HeldLocks, Roster
from coord._extensions.jobs.records import RETRY_DELAYS
from coord._extensions.jobs.sets.definition import SETS
from coord._extensions.jobs.sets.feed import Feed
from coord._extensions.jobs.startup_log import StartupLog
from coord._extensions.jobs.store import CoordinatorStore
from coord._extensions.jobs.threads import start_thread
from coord._extensions.jobs.turn import State, Turn
from coord._extensions.jobs.undeclared import UndeclaredTimetables
from coord._extensions.jobs.withdrawals import Withdrawals
from coord._features.calls.caller import Caller, CallerVar
from coord._features.config.followed import Followed, value_of
from coord._features.locks.hold import Hold
from coord._logs.logs import Log
from coord._records.job_items import ANNOUNCED
from coord._records.job_trigger import TRIGGERS, Trigger, read_trigger, triggered_job
from coord._records.timetable import SERVING, UNSERVED, period_key
from coord._records.work import Work
from coord.errors import CoordError

#: How long a stop waits for the deletion of the keys of withdrawn timetables.
_WITHDRAW_SECONDS = 2.0

_log = Log("coord.jobs")

#: The wall clock is read about this often, in seconds, to detect a suspend or a change of the clock.
_CLOCK_SECONDS = 1.0
#: A loop timer is set only for deadlines this close, because it cannot be cancelled and ignores the wall clock.
_HORIZON_SECONDS = 3.0
#: A change of a followed prefix may cost time for every schedule, so changes are handled at most this often.
_CHANGES_SECONDS = 0.1
#: Added for each due item of a set, because thousands of them may fail together.
_ITEM_CHANGES_SECONDS = 0.0004
#: A wait for a slot is reported after this many seconds, even if the run can still start.
_LONG_WAIT_SECONDS = 3600.0
#: Seconds before a lasting problem is logged again.
_REPORT_SECONDS = 600.0
#: Seconds for which a process cannot start a run before it asks the other workers not to wait for it.
_DECLINE_SECONDS = 1.0
#: Checks that may wait for the group at the same time. A check no longer counts once its function has been called.
_CHECKS_MAX = 48
#: Threads that one loop iteration starts. Each start waits for the GIL, and the loop must keep renewing the session.
_STARTS_MAX = 4


#: None until a schedule is declared and the coordinator has started.
TIMER: CallerVar[Timer | None] = CallerVar(lambda: None, per_lifetime=True)


def refresh(caller: Caller, name: str | None, loop: Loop) -> None:
    """Apply a change of `DECLARED` or `SETS` to the coordinator's timer, or create the timer. Never blocks."""

    def apply() -> None:
        if not loop.running or caller.serving.is_in_memory:
            return
        if (timer := TIMER.get(caller)) is None:
            TIMER.set(caller, timer := Timer(caller, loop))
        for each in list(DECLARED.get(caller)) if name is None else [name]:
            timer.declare(each, DECLARED.get(caller).get(each))
        timer.update_feeds()

    loop.post(apply)


class Timer:
    """The timer that starts a coordinator's scheduled jobs. Each lifetime of the coordinator has its own timer."""

    def __init__(self, caller: Caller, loop: Loop) -> None:
        self._caller = caller
        self._loop = loop
        self._serving = caller.serving
        self._entries: dict[str, Turn] = {}
        self._feeds: dict[str, Feed] = {}
        self._is_closed = False
        #: By name, when each idle schedule must be planned again; and the earliest of those times, or less.
        self._wake: dict[str, float] = {}
        self._wake_min = math.inf
        #: The schedules that wait for a thread, and the checks that have one.
        self._queued: deque[str] = deque()
        self._checks: dict[str, ScheduleCheck] = {}
        #: The idle schedules that wait for other runs to end, oldest first, and when each starts regardless.
        self._postponed: dict[str, float] = {}
        #: The number of reads that are in flight without a thread.
        self._peeks = 0
        #: Those of the reads that have yet to be sent, by key. Schedules that are due together share one request.
        self._unsent_peeks: dict[str, Turn] = {}
        #: While the function runs: the first due time after that of the run.
        self._running: dict[str, float] = {}
        #: Since when this process has been unable to start a run, and for which schedules it has announced that.
        self._unready: dict[str, float] = {}
        self._declined: set[str] = set()
        self._held_locks = HeldLocks(caller, loop, self._on_lock_free)
        #: The stuck checks of withdrawn schedules, which count again if the schedule returns.
        self._stuck: dict[str, set[object]] = {}
        self._withdrawals = Withdrawals(loop, self._may_delete_key, self.is_unreported)
        #: The wall clock at the last tick.
        self._now = -math.inf
        #: By the loop's clock: the next tick, the next handling of changes, and when each problem was last logged.
        self._tick_at, self._changes_at = math.inf, -math.inf
        self._reported: dict[object, float] = {}
        #: What has changed since `_handle_changes`: prefixes, and "" for this process's own schedules.
        self._changes: set[str] = set()
        self._triggers: dict[str, Trigger] = {}
        self._roster = Roster(caller.owner)
        self._differences = Differences(self._roster, self._served)
        self._undeclared = UndeclaredTimetables(caller, loop, self._roster)
        self._startup_log = StartupLog()
        self._announcer = Announcer(caller, loop, self._announcement, self._withdrawals.update)
        #: The result of `Serving.unserved` that other processes should see.
        self._unserved: list[Work] = []
        self._unserved_announcer = Announcer(caller, loop, self._unserved_announcement, prefix=UNSERVED)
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
        return self._is_closed or self._loop.stop_state.phase >= StopPhase.DRAINING or not self._loop.running

    def unserved(self) -> list[Work]:
        served = serving_workers(CoordinatorStore(self._caller), without=self._caller.owner)
        return [Work("schedule", name) for name in [*self._ordinary(), *self._feeds] if name not in served]

    def _ordinary(self) -> dict[str, Schedule]:
        return {name: entry.schedule for name, entry in self._entries.copy().items() if not entry.schedule.is_item}

    def begin_close(self) -> None:
        """Start no more runs, and withdraw this process from the roster, so that no run waits for it. Never blocks."""
        self._is_closed = True
        if self._loop.running:
            self._loop.post(self.serving_changed)

    def await_withdrawals(self, deadline: float) -> None:
        """Wait briefly until the keys of withdrawn timetables are deleted. They would otherwise become overdue."""
        loop, schedules = self._loop, DECLARED.get(self._caller)

        def is_done() -> bool:
            # A withdrawal that has only been posted so far shows as a difference from the caller's schedules.
            paths = {schedule.path for schedule in schedules.copy().values()}
            is_applied = all(schedule.path in paths for schedule in self._ordinary().values())
            return is_applied and not self._withdrawals.pending

        if not is_done():
            with suppress(CoordError):
                loop.when(lambda: is_done() or None, min(deadline, loop.clock() + _WITHDRAW_SECONDS))

    def on_call(self, name: str, following: float) -> None:
        """Record that a schedule's function is being called. `following` is its next due time."""
        self._loop.defer(partial(self._on_call, name, following))
        if self._queued or self._feeds:
            self._loop.post(self._start_checks)

    def on_end(self, name: str, finding: Finding) -> None:
        """Return a schedule to the timer. The loop is not woken if its next regular iteration is early enough."""
        has_time = self._checks[name].plan.next_start - self._loop.wall_clock() > 2 * _CLOCK_SECONDS
        is_idle = has_time and finding == Finding() and self._checks[name].plan.pending() is None
        is_idle = is_idle and self._checks[name].slot is None  # an item may have a new timetable that is due
        if is_idle and not (self._queued or self._postponed or self._withdrawals.pending or name in self._triggers):
            self._loop.defer(partial(self._on_end, name, finding))
        else:
            self._loop.post(partial(self._on_end, name, finding))

    def may_lack_slots(self, name: str) -> bool:
        """Return whether the set of the item `name` has more items than its `max_running`."""
        feed = self._feeds.get(set_of(name))
        return feed is not None and feed.has_more_items_than_slots

    def is_unreported(self, problem: object) -> bool:
        """Return whether to log the problem now. Repeats are rate-limited.

        Nothing is logged while the coordinator is stopping, because errors are expected then.
        """
        now = self._loop.clock()
        if self._stopping or now < self._reported.get(problem, -math.inf) + _REPORT_SECONDS:
            return False
        self._reported.pop(problem, None)  # `_housekeep` relies on the order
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
            self._held_locks.forget(name)
            self._roster.forget(entry.schedule.definition)
            self._stuck[name] = entry.past.stuck
            self._unready.pop(name, None)
            self._declined.discard(name)
            self._postponed.pop(name, None)
            self._wake.pop(name, None)
            if self._serving.active and not entry.schedule.is_item:
                self._withdrawals.pending[entry.schedule.path] = entry.schedule
            del self._entries[name]
        if schedule is not None:
            self._withdrawals.pending.pop(schedule.path, None)
            entry = self._entries[name] = Turn(schedule, self._roster, self._followed[RETRY_DELAYS], self.is_unreported)
            entry.past.stuck = self._stuck.pop(name, entry.past.stuck)
            if name not in self._checks:
                self._set_wake(name, -math.inf)
        if entry is not None and entry.schedule.is_item:
            entry.on_lock_free(self._loop.wall_clock(), 0.0)  # the order of the workers also applies to a late run
        else:
            self._announcer.invalidate()
            self._on_change("")

    def update_feeds(self) -> None:
        """Apply a change of `SETS`."""
        wanted = SETS.get(self._caller).copy()
        if wanted == {name: feed.definition for name, feed in self._feeds.items()}:
            return
        for name in self._feeds | wanted:
            if name in self._feeds and self._feeds[name].definition is not wanted.get(name):
                self._feeds.pop(name).close()
            if name in wanted and name not in self._feeds:
                self._feeds[name] = Feed(self, self._loop, wanted[name])
        self._announcer.invalidate()
        self._on_change("")

    def serving_changed(self) -> None:
        for feed in self._feeds.values():
            feed.release_slot()
            feed.keys.forget_changes()
        self._announce()
        self._on_change("")
        self.tick_in(0.0)

    def _on_change(self, what: str) -> None:
        if not self._changes and self._loop.running:
            self._loop.later(max(0.0, self._changes_at - self._loop.clock()), self._handle_changes)
        self._changes.add(what)

    def _handle_changes(self) -> None:
        self._keep_subscribed()
        changes, self._changes = self._changes, set()
        items = sum(self._entries[name].schedule.is_item for name in self._wake) if self._feeds else 0
        self._changes_at = self._loop.clock() + _CHANGES_SECONDS + items * _ITEM_CHANGES_SECONDS
        if SERVING in changes:
            self._roster.load(self._followed[SERVING].items())
        if changes & {SERVING, ""}:
            self._differences.update(self._loop.clock())
        if TRIGGERS in changes:
            self._read_triggers()
        now = self._loop.wall_clock()
        affects_all = SERVING in changes or RETRY_DELAYS in changes
        for name in self._wake if affects_all else self._triggers.keys() & self._wake.keys():
            if SERVING in changes or name in self._triggers or self._entries[name].is_waiting(now):
                self._wake[name] = self._wake_min = -math.inf
        self._tick()

    def _read_triggers(self) -> None:
        known, self._triggers = self._triggers, {}
        for path, record in self._followed[TRIGGERS].items():
            if (trigger := read_trigger(path, value_of(record), record.revision)) is not None:
                self._triggers[triggered_job(path)] = trigger
        for name, trigger in self._triggers.items():
            if trigger != known.get(name) and name in self._entries:
                self._entries[name].on_trigger()

    def _open_trigger(self, entry: Turn) -> Trigger | None:
        return None if (found := self._triggers.get(entry.name)) == entry.answered else found

    def _keep_subscribed(self) -> None:
        self._announcer.update()
        if self.may_run and (self._entries or self._feeds):
            for followed in [*self._followed.values(), *(feed.keys for feed in self._feeds.values())]:
                followed.subscribe()

    def _served(self) -> dict[str, Schedule]:
        return self._ordinary() if self.may_run else {}

    def _announcement(self) -> dict[str, int | None]:
        sets = {name + ANNOUNCED: NO_PENALTY for name in self._feeds if self.may_run}
        return sets | {
            schedule.definition: None if name in self._declined else self._entries[name].penalty
            for name, schedule in self._served().items()
        }

    def _unserved_announcement(self) -> dict[str, int | None]:
        return {work.name: NO_PENALTY for work in self._unserved if work.kind == "schedule"}

    def _announce_unserved(self) -> None:
        """Publish the unserved schedules, because the group has no other trace of one that has never been served."""
        if self._unserved is not self._serving.unserved:
            self._unserved = self._serving.unserved
            self._unserved_announcer.invalidate()
        self._unserved_announcer.update()

    def _announce(self) -> None:
        self._announcer.invalidate()
        self._announcer.update()

    def _may_delete_key(self, name: str) -> bool:
        # The roster must already show the withdrawal, so that one of two workers that withdraw together deletes the
        # key. A check that has not called its function yet may still create the key.
        return self._announcer.is_settled and (name in self._running or name not in self._checks)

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
        self._announce_unserved()
        self._tick()
        self._report_long_runs()
        self._differences.report(self._loop.clock())
        if self.may_run:
            self._startup_log.update(self._entries, self._loop.clock(), self._loop.wall_clock())
        self._withdrawals.update()
        self._undeclared.update(self.may_run and bool(self._entries or self._feeds))
        if self._stuck:
            self._stuck = {name: checks for name, checks in self._stuck.items() if checks or name in self._checks}
        for problem, at in self._reported.copy().items():  # the oldest comes first
            if self._loop.clock() < at + _REPORT_SECONDS:
                break
            self._reported.pop(problem, None)

    def _set_wake(self, name: str, at: float) -> None:
        self._wake[name] = at
        self._wake_min = min(self._wake_min, at)

    def _plan_soon(self, name: str) -> None:
        if name in self._wake:  # otherwise it is planned when its check ends
            self._set_wake(name, -math.inf)
            self.tick_in(0.0)

    def tick_in(self, seconds: float) -> None:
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
            self._postponed.clear()
            for entry in self._entries.values():
                entry.on_clock_set_back(now)
        for feed in self._feeds.values():
            feed.update(now, self._triggers)
        if now >= self._wake_min:
            for name in [name for name, at in self._wake.items() if at <= now]:
                self._plan(self._entries[name], now)
            self._wake_min = min(self._wake.values(), default=math.inf)
        self._start_checks()

    def _plan(self, entry: Turn, now: float) -> None:
        """Queue the schedule's check, or decide when to plan it again."""
        at = entry.plan.upkeep_at(now)
        if at > now and entry.name not in self._held_locks and entry.name not in self._unready:
            at = now if self._open_trigger(entry) is not None else min(at, entry.time(now))
        if (at := max(at, entry.not_before)) > now:
            self._set_wake(entry.name, at)
        else:
            self._wake.pop(entry.name, None)
            self._queued.append(entry.name)

    # -- checks

    def _start_checks(self) -> None:
        started, now = 0, self._loop.wall_clock()
        while self._may_start_check():
            self._resume_postponed(now)
            if not self._queued:
                break
            if started == _STARTS_MAX:
                self.tick_in(0.0)
                break
            name = self._queued.popleft()
            # The schedule may have been withdrawn or replaced while it was queued.
            if name in self._entries and name not in self._wake and name not in self._checks:
                started += self._start_check(self._entries[name], now)
        for feed in self._feeds.values():
            self._start_items(feed, now)
        if entries := self._unsent_peeks:
            self._unsent_peeks = {}
            self._caller.view.peek(list(entries), partial(self._on_peek, entries))
        if self.may_run:
            self.tick_in(self._wake_min - now)

    def _may_start_check(self) -> bool:
        return len(self._checks) - len(self._running) + self._peeks < _CHECKS_MAX and self.may_run

    def _start_items(self, feed: Feed, now: float) -> None:
        """Start the runs that have waited longest, while the set has slots for them."""
        while feed.waiting and self._may_start_check():
            entry = self._entries[next(iter(feed.waiting))]
            trigger = self._open_trigger(entry)
            entry.time(now)  # a pause or a retry delay may have started during the wait
            if trigger is None and entry.state in (State.IDLE, State.BLOCKED):
                self._plan(entry, now)
            elif (slot := feed.take_slot(partial(entry.is_ready, self._loop, self._recheck_unready))) is not None:
                step = Step.START if entry.state is State.DUE and not entry.place().rank else Step.CHECK
                self._start_thread(entry, step, trigger, slot)
            else:
                return
            del feed.waiting[entry.name]
        feed.release_slot()

    def _has_room(self, entry: Turn) -> bool:
        clock = self._loop.clock()
        checks = (check for check in self._checks.values() if check.step is not Step.UPKEEP and check.slot is None)
        ages = (clock - check.started_at for check in checks)
        return has_room(ages, entry.place().workers)

    def _postpone(self, entry: Turn, now: float) -> bool:
        """Let the schedule wait for room. Return False if its run cannot wait any longer."""
        wait = longest_wait(entry.name, entry.plan.window(now), entry.schedule.job.retry)
        until = self._postponed.setdefault(entry.name, now + wait)
        if now < until:
            self._set_wake(entry.name, until)
        return now < until

    def _resume_postponed(self, now: float) -> None:
        """Refill an empty queue with the schedule that has waited longest, if there is room for its run."""
        while self._postponed and not self._queued:
            entry = self._entries[next(iter(self._postponed))]
            if not self._has_room(entry):
                return
            del self._postponed[entry.name]
            if entry.name in self._wake:  # otherwise it is planned when its read ends
                self._plan(entry, now)

    def _start_check(self, entry: Turn, now: float) -> bool:
        name, plan, trigger = entry.name, entry.plan, self._open_trigger(entry)
        if plan.upkeep_at(now) <= now:
            step, trigger = Step.UPKEEP, None
        elif trigger is None and entry.state is State.DUE and not entry.schedule.is_item and entry.place().rank:
            # The preferred worker has most likely completed the run, and confirming that needs no thread.
            entry.on_peek()
            self._peeks += 1
            self._unsent_peeks[entry.schedule.path] = entry
            return False
        elif entry.step_back_for_recycling():
            self._announce()
            self._plan(entry, now)
            return False
        elif not entry.is_ready(self._loop, self._recheck_unready):
            self._unready.setdefault(name, self._loop.clock())
            self._plan(entry, now)
            return False
        elif entry.schedule.is_item:
            waiting = self._feeds[set_of(name)].waiting
            waiting[name] = now + (min(plan.window(now), _LONG_WAIT_SECONDS) if trigger is None else math.inf)
            waiting.move_to_end(name, last=trigger is None)
            return False
        elif trigger is None and not self._has_room(entry) and self._postpone(entry, now):
            return False
        else:
            step = Step.START if entry.state is State.DUE else Step.CHECK
        self._postponed.pop(name, None)
        self._start_thread(entry, step, trigger)
        return True

    def _start_thread(self, entry: Turn, step: Step, trigger: Trigger | None, slot: Hold | None = None) -> None:
        is_alone = len(self._checks) == len(self._running) and not self._queued
        store = entry.schedule.new_store(None if is_alone else self._batcher.commit, loop=self._loop)
        seen_tries = entry.seen_tries()
        check = ScheduleCheck(self, entry.schedule, entry.plan, store, entry.past, step, trigger, slot, seen_tries)
        self._checks[entry.name] = check
        start_thread(self._loop, f"schedule {entry.name}", check.work)

    def _on_peek(self, entries: dict[str, Turn], records: dict[str, KeyRecord | None]) -> None:
        now = self._loop.wall_clock()
        self._peeks -= len(records)
        for path, record in records.items():
            entry = entries[path]
            if self._entries.get(entry.name) is entry and entry.name not in self._checks and not self._stopping:
                if entry.plan.is_done_in(parse(value_of(record))):
                    entry.plan.finish()
                self._plan(entry, now)
        self._start_checks()

    def _on_call(self, name: str, following: float) -> None:
        if name in self._checks:  # otherwise the run has already been cancelled
            self._running[name] = following
            self._start_checks()

    def _on_end(self, name: str, finding: Finding) -> None:
        check, now = self._checks.pop(name), self._loop.wall_clock()
        self._running.pop(name, None)
        if check.is_stuck and set_of(name) in self._feeds:
            self._feeds[set_of(name)].stuck.append(check)
        if (entry := self._entries.get(name)) is not None and not self._stopping:
            if entry.plan is check.plan:
                if finding.is_locked and not self._held_locks.observe(name):
                    finding = finding._replace(wait=None)
                penalty = entry.penalty
                entry.learn(check, finding, now, self._loop.clock() - check.started_at)
                if entry.penalty != penalty and not entry.schedule.is_item:
                    self._announce()
            self._plan(entry, now)
        self._withdrawals.update()
        self._start_checks()

    def _on_lock_free(self, name: str, wait: float) -> None:
        self._entries[name].on_lock_free(self._loop.wall_clock(), wait)
        self._plan_soon(name)

    # -- problems

    def _recheck_unready(self) -> None:
        if any(feed.waiting for feed in self._feeds.values()):
            self.tick_in(0.0)
        for name, since in list(self._unready.items()):
            if is_ready := self._entries[name].is_ready(self._loop, self._recheck_unready):
                del self._unready[name]
                self._plan_soon(name)
            declines = not is_ready and self._loop.clock() >= since + _DECLINE_SECONDS
            if declines != (name in self._declined):
                self._declined ^= {name}
                self._announcer.invalidate()

    def _report_long_runs(self) -> None:
        """Log a warning for each run that may be hanging.

        The overdue alert alone does not tell the operator which process to restart.
        """
        for name, following in self._running.items():
            if self._now > following + _REPORT_SECONDS and self.is_unreported((name, "long run")):
                _log.warning(
                    "Schedule %s cannot start its run for %s, because an earlier run is still running in this process. "
                    "If that run hangs, use `coord job cancel`, and set a time_limit.",
                    shown_job(name),
                    period_key(following),
                )
