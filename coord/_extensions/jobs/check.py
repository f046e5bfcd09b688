"""One check of a schedule, on its own thread. A check that gets the job's lock also runs the job."""

import math
import threading
from collections.abc import Callable
from contextlib import ExitStack, suppress
from dataclasses import dataclass, field
from enum import Enum, auto
from functools import partial
from typing import NamedTuple, Protocol

from coord._client.view import without_retry_advice
from coord._consensus.names import item_of, set_of, shown_job
from coord._extensions.jobs.cut_off import REPORTED_RUNS
from coord._extensions.jobs.definition import Schedule
from coord._extensions.jobs.invocation import JobInvocation
from coord._extensions.jobs.once import execute
from coord._extensions.jobs.plan import SchedulePlan, StoredTimetable, Superseded
from coord._extensions.jobs.records import DONE, GIVEN_UP, RAN, RESTING, record_path
from coord._extensions.jobs.rules import answer_trigger
from coord._extensions.jobs.store import CoordinatorStore
from coord._features.locks.hold import Hold
from coord._features.locks.hold_state import state_of
from coord._features.locks.timeouts import gate_notice, has_outage
from coord._features.work import WorkCall
from coord._logs.logs import Log
from coord._process.server import recycling_postponed
from coord._records.job_trigger import Trigger, run_command
from coord._records.update import Update
from coord._records.work import Work
from coord.errors import Conflict, CoordError, OutcomeUnknown, QueueFull, Unavailable

_log = Log("coord.jobs")

#: Seconds before the next check after a refusal, which may have cost a log entry.
_REFUSED_SECONDS = 10.0
#: The shortest and the longest wait for a lock-delay. It counts in cluster time, and can be lifted without an event.
_DELAY_SECONDS_MIN, _DELAY_SECONDS_MAX = 0.1, 30.0
#: Seconds between checks while the worker of an interrupted run may be reconnecting.
_SURVIVOR_POLL_SECONDS = 1.0
#: A process stops running a schedule while this many of its cancelled runs have not returned.
STUCK_MAX = 3

#: Returns whether to log a problem now.
type ReportFilter = Callable[[object], bool]


class Step(Enum):
    """What a check does, after it has refreshed the timetable's key."""

    #: Find out what the pending run waits for, but do not start it.
    UPKEEP = auto()
    #: Start the pending run, unless reads show that it cannot start.
    CHECK = auto()
    #: Take the job's lock without those reads, because no other worker is expected to compete.
    START = auto()


class Finding(NamedTuple):
    """What a schedule waits for after a check."""

    #: Seconds before the next check; None for a growing delay.
    wait: float | None = 0.0
    #: The job's lock has a holder.
    is_locked: bool = False
    #: The function was called, and the run did not succeed.
    has_failed: bool = False
    #: After a failed attempt: the number of attempts, and when the retry delay ends by this machine's clock.
    tries: int = 0
    retry_at: float = math.inf
    #: The trigger needs nothing more from this process.
    is_answered: bool = False


@dataclass
class PastRuns:
    """The results of a schedule's earlier runs in this process."""

    #: The checks whose run was cancelled but has not returned.
    stuck: set[object] = field(default_factory=set)
    #: The duration of the latest run.
    seconds: float = 0.0


class CheckOwner(Protocol):
    """The timer, as its checks use it from their threads."""

    @property
    def may_run(self) -> bool: ...
    def may_lack_slots(self, name: str) -> bool: ...
    def is_unreported(self, problem: object) -> bool: ...
    def on_call(self, name: str, following: float) -> None: ...
    def on_end(self, name: str, finding: Finding) -> None: ...


class ScheduleCheck:
    #: The value and the revision of the timetable's key. Set by `_check`.
    _key: tuple[StoredTimetable, int]

    def __init__(
        self,
        timer: CheckOwner,
        schedule: Schedule,
        plan: SchedulePlan,
        store: CoordinatorStore,
        past: PastRuns,
        step: Step,
        trigger: Trigger | None,
        slot: Hold | None = None,
        seen_tries: int | None = None,
    ) -> None:
        """Prepare a check. With `seen_tries`, the pending run does not start if it has had more attempts than that."""
        self._seen_tries = seen_tries
        self.slot = slot
        self._timer = timer
        self._schedule = schedule
        self._store = store
        self._past = past
        #: Whether the job's function was called.
        self.has_run = False
        self.plan, self.step, self.trigger, self.started_at = plan, step, trigger, store.clock()
        self._jobs = schedule.caller.jobs
        #: Undoes what keeps the process alive for the run.
        self._cleanup = ExitStack()
        #: Acquired permanently by the first call of `_end`. The plan then belongs to the timer.
        self._ended = threading.Lock()

    @property
    def is_stuck(self) -> bool:
        return self in self._past.stuck

    def work(self) -> None:
        """Perform the check, and log its errors."""
        name, timer, finding = self._schedule.name, self._timer, Finding(wait=None)
        try:
            self.plan.start(self._store.now())
            if timer.may_run:
                finding = self._check()
        except Superseded:
            pass  # the timer is about to replace this schedule
        except (Unavailable, OutcomeUnknown, QueueFull) as error:
            is_logged = gate_notice(self._schedule.caller) or has_outage(self._schedule.caller)
            if not is_logged and timer.is_unreported(type(error)):
                _log.warning("Schedules cannot run now, and will be retried: %s", without_retry_advice(error))
        except Exception as error:
            finding = Finding(_REFUSED_SECONDS)
            if timer.is_unreported((set_of(name), type(error))):
                report = _log.error if isinstance(error, CoordError) else _log.exception
                report("Schedule %r cannot run, and will be retried every %g s: %s", name, _REFUSED_SECONDS, error)
        finally:
            self._end(finding)
            self._past.stuck.discard(self)

    def _end(self, finding: Finding) -> bool:
        """Return the schedule to the timer. Return False if that has already happened."""
        if not self._ended.acquire(blocking=False):
            return False
        if self.slot is not None:
            state_of(self.slot).withdraw_or_release()
        self._cleanup.close()
        self._timer.on_end(self._schedule.name, finding)
        return True

    def _on_cancel(self) -> None:
        """Let the schedule continue without this thread, which may never return."""
        self._past.stuck.add(self)
        if not self._end(Finding(has_failed=True, is_answered=True)):
            self._past.stuck.discard(self)

    def _check(self) -> Finding:
        """Refresh the stored timetable, and start the triggered or pending run if possible."""
        schedule, plan, store = self._schedule, self.plan, self._store
        self._key = schedule.update_key(store, lambda stored: plan.refreshed(stored, schedule.was_replaced))
        plan.accept(self._key[0])
        if self.trigger is not None:
            with suppress(Conflict):  # another worker has answered the trigger, or it was withdrawn
                return self._answer(self.trigger)
            return Finding(is_answered=True)
        if (due := plan.pending()) is None:
            return Finding()
        run = schedule.new_run(due, store, self._key[0].get("first"), plan.next_start)
        if self.step is not Step.START or plan.is_missed():
            if (finding := self._find_obstacle(due, run)) is not None:
                return finding
            if self.step is Step.UPKEEP:
                return Finding()
        return self._run(due, run, plan.may_start) or self._find_obstacle(due, run) or Finding(wait=None)

    def _answer(self, trigger: Trigger) -> Finding:
        try:
            due, run = self._schedule.prepare_triggered_run(self._store, trigger, self._key[0].get("first"))
        except (ValueError, OverflowError) as error:
            self._store.commit(answer_trigger(trigger, error=str(error)))
            return Finding(is_answered=True)
        if (finding := self._find_lock(run)) is not None:
            return finding
        # The timer's copy of the trigger may be outdated, and a job is shown as running while its lock is held.
        if self._store.read(trigger.path, True)[1] != trigger.revision:
            return Finding(is_answered=True)
        if (finding := self._run(due, run, lambda now: True)) is None:
            return self._find_lock(run) or Finding(wait=None)
        if run.outcome == DONE:
            self._store.commit(answer_trigger(trigger, key=run.key))
        return finding._replace(is_answered=True, tries=0)

    def _find_lock(self, run: JobInvocation) -> Finding | None:
        """Return how to wait for the job's lock, or None if it is free."""
        facts = self._schedule.caller.view.lock(run.lock_name)
        if facts.holders:
            return Finding(is_locked=True)
        if delays := facts.delays_left(shared=False):
            return Finding(min(max(*delays.values(), _DELAY_SECONDS_MIN), _DELAY_SECONDS_MAX))
        return Finding(_SURVIVOR_POLL_SECONDS) if run.awaits_survivor() else None

    def _find_obstacle(self, due: float, run: JobInvocation) -> Finding | None:
        """Return why the pending run cannot start, or None if it can. Only reads, unless the run is done."""
        schedule, plan = self._schedule, self.plan
        # The lock first: a run records its end before it releases the lock.
        locked, obstacle = self._find_lock(run), run.obstacle()
        if obstacle == DONE:
            schedule.complete(self._store, due, ran=False)
        elif locked is not None:
            return locked
        elif obstacle == GIVEN_UP or (obstacle in (None, RESTING) and plan.is_missed()):
            reason = "it has no attempts left" if obstacle == GIVEN_UP else "its grace period has passed"
            if not schedule.is_item or self._timer.is_unreported((set_of(schedule.name), reason)):
                self._report_abandoned(run, reason)
        elif obstacle is None:
            return self._find_unseen_attempt(run)
        else:
            # The timer's copy of the pauses and retry delays normally prevents further checks until they end.
            tries, retry_at = run.retry_delay() if obstacle == RESTING else (0, math.inf)
            return Finding(None, tries=tries, retry_at=retry_at)
        plan.finish()
        return Finding()

    def _find_unseen_attempt(self, run: JobInvocation) -> Finding | None:
        """Restart the wait after any worker's attempt. Its record commits before its failure is announced."""
        if self._seen_tries is None:
            return None
        tries, retry_at = run.retry_delay()
        return Finding(tries=tries, retry_at=retry_at) if tries > self._seen_tries else None

    def _report_abandoned(self, run: JobInvocation, reason: str) -> None:
        name = self._schedule.name
        REPORTED_RUNS.get(self._schedule.caller).append(record_path(name, run.key))
        _log.warning(
            "Schedule %s: the run for %s was abandoned, because %s. `%s` runs it.%s",
            shown_job(name),
            run.key,
            reason,
            run_command(name, run.key),
            " `coord job show` lists any other such items." if self._schedule.is_item else "",
        )

    def _run(self, due: float, run: JobInvocation, may_start: Callable[[float], bool]) -> Finding | None:
        """Take the job's lock and run the job. Return None if the run neither started nor was already done."""
        schedule = self._schedule
        store = self._store
        ending = "failed"
        has_missed = self.trigger is None and schedule.has_missed_run(store, self._key[0], due)

        def report(error: BaseException) -> None:
            if not (run.is_cancelled or run.is_skipped):
                run.log_failure(error, ending)

        def call(hold: Hold) -> None:
            nonlocal ending
            self.has_run = True
            if has_missed and self._timer.is_unreported((set_of(schedule.name), "missed")):
                _log.warning(
                    "Item %r of set %r missed its run before %s, and any other items may have missed theirs. Unless "
                    "the workers or their group were down, shorten the runs or %s.",
                    item_of(schedule.name),
                    set_of(schedule.name),
                    run.key,
                    "raise max_running" if self._timer.may_lack_slots(schedule.name) else "schedule them less often",
                )
            self._timer.on_call(schedule.name, schedule.timetable.after(store.now()) or math.inf)
            ending = ""  # the call reports its own failure
            schedule.call(
                due, hold, run, WorkCall(schedule.caller, Work("schedule", set_of(schedule.name)), hold.check, report)
            )
            ending = "returned, but does not count"

        def is_pending() -> bool:
            return not self._ended.locked() and due == self.plan.pending()

        def completion() -> Update | None:
            return schedule.completion(store, *self._key, due, ran=is_pending())

        run.on_cancel, run.with_success, run.is_in_background = self._on_cancel, completion, True
        run.admission.slot = self.slot
        try:
            execute(schedule.job, run, call, partial(self._is_allowed, may_start))
        except BaseException as error:
            if run.is_skipped:
                return None
            if run.outcome != RAN:
                raise
            if ending:
                report(error)
            tries, retry_at = 0, math.inf
            with suppress(CoordError):  # the retry delay then ends with its key
                if not self._ended.locked():
                    tries, retry_at = run.retry_delay()
                if schedule.has_moved_on(store, due):
                    self._report_abandoned(run, "its item has been given another time")
            return Finding(has_failed=True, tries=tries, retry_at=retry_at)
        finally:
            run.with_success = None  # it refers to `run`
        if run.outcome not in (RAN, DONE):
            return None
        schedule.complete(store, due, ran=is_pending() and run.outcome == RAN, is_recorded=run.is_success_extended)
        if is_pending():
            self.plan.finish()
        return Finding()

    def _is_allowed(self, may_start: Callable[[float], bool]) -> bool:
        # Without this, the last worker could stop before it has updated the timetable's key.
        self._cleanup.enter_context(self._jobs.awaited())
        is_admitted = self._cleanup.enter_context(recycling_postponed(self._past.seconds))
        return self._schedule.is_declared() and is_admitted and self._timer.may_run and may_start(self._store.now())
