"""The steps of a single job invocation, shared by `Coordinator.once` and `coord.aio`.

A lock prevents a job's runs from overlapping. The start and the end of a run are recorded in transactions that require
the hold, so a worker that was paused beyond its lease cannot record anything. `coord._extensions.jobs.rules` decides
what is recorded.
"""

import math
import os
import threading
from collections.abc import Callable
from contextlib import suppress
from functools import partial

from coord._client.stop_state import StopPhase
from coord._client.view import without_retry_advice
from coord._concurrency.threads import BRIEF_WAIT_SECONDS
from coord._consensus.names import has_item, job_lock, key_job, set_of, shown_job
from coord._extensions.jobs import rules
from coord._extensions.jobs.admission import Admission
from coord._extensions.jobs.cut_off import REPORTED_RUNS
from coord._extensions.jobs.inner_locks import InnerLockReport
from coord._extensions.jobs.key_history import KeyHistory
from coord._extensions.jobs.recorder import NO_RETRY, RunRecorder, record_cancellation
from coord._extensions.jobs.records import BUSY, DONE, FAILED, GIVEN_UP, PAUSED, RAN, RESTING, RUNNING
from coord._extensions.jobs.resumption import NewLocks, RunHolds, RunState, awaits_survivor
from coord._extensions.jobs.store import CoordinatorStore
from coord._extensions.jobs.threads import start_thread
from coord._features.callables import Decorated, Guard
from coord._features.calls.caller import Caller, CallerVar, Jobs
from coord._features.calls.last_transfer import may_be_cut_short
from coord._features.running.enclosing import call_for, enclosing_works
from coord._features.running.recording import record_loss
from coord._features.running.skips import Skipper
from coord._features.stacks import describe, stack_of, traceback_of
from coord._logs.logs import Log
from coord._records.job_attempts import ERROR_LENGTH_MAX, attempts_in
from coord._records.job_record import RunRecord
from coord._records.job_summary import summarize
from coord._records.update import Update
from coord._text.strings import shortened
from coord.errors import (
    AlreadyHeld,
    ClosedError,
    Conflict,
    CoordError,
    LockLost,
    LockTimeout,
    Moved,
    OutcomeUnknown,
    QueueFull,
    QuotaExceeded,
    Unavailable,
)

_log = Log("coord.jobs")

#: A call whose function has returned waits for this many session TTLs to get its lost lock back.
_REGAIN_TTLS = 20
#: Higher than the limit on per-job metrics, because patterns may group several jobs.
_DECLARED_MAX = 1000
#: The longest timer for a time limit. Timers cannot be cancelled, and keep a finished run in memory.
_TIMER_SECONDS = 5.0
#: A placeholder thread id for `JobInvocation.move_to`. It lets `stop` wait for the run on any thread.
NO_THREAD = 0
_TRANSIENT = (Unavailable, OutcomeUnknown, QueueFull)


class JobInvocation:
    """A single invocation of a job.

    The steps are `is_done`, those of `admission`, `enter`, `begin`, the job's function, and `finish`. The
    caller acquires the locks and calls the function on its own thread or task, because these steps may take arbitrarily
    long.

    Steps may run on different threads. Unless stated otherwise, they block until the group responds.
    """

    #: Both are set by `enter`. A restart of the coordinator replaces its `Jobs`, so the run keeps the one it is in.
    holds: RunHolds
    _jobs: Jobs

    def __init__(
        self,
        caller: Caller,
        store: CoordinatorStore,
        period: rules.Period,
        history: KeyHistory | None,
        time_limit: float | None,
        new_locks: NewLocks,
        function: Decorated,
    ) -> None:
        """Create a run. `history` holds the period keys that the job's key function returned earlier."""
        # `in_memory` has no leader that would take the run instead.
        self.guards = () if caller.serving.is_in_memory else function.guards
        self._has_direct_guard = function.has_direct_guard
        self._skippers = function.skippers
        #: The decorator that has skipped the body. Set by `finish`.
        self._skipper: Skipper | None = None
        self._label = function.label
        #: The guard that has kept the run from starting, if nothing else would have.
        self._refusing_guard: Guard | None = None
        #: The results of `Guard.limit_campaign`.
        self.campaign_limits: list[Callable[[bool], None]] = []
        #: Whether the call waits for another worker's run.
        self.waits = False
        #: Whether the call's wait is limited, because the run that it waits for may be waiting for this call.
        self._may_await_itself = False
        self.key = period.key
        self._shown_name = shown_job(period.name)
        #: The lock that the run holds exclusively.
        self.lock_name = job_lock(key_job(period.name, period.key) if period.has_own_lock else period.name)
        self.admission = Admission(caller, store, period, new_locks)
        self._new_locks = new_locks
        #: The value for `JobRun.outcome`, given the steps so far.
        self.outcome = BUSY
        #: Returns the coroutine of an async run, whose stack a time limit records.
        self.coroutine: Callable[[], object] = lambda: None
        #: Called on another thread if the run is cancelled before its function has returned. Set it before `begin`.
        self.on_cancel: Callable[[], None] = lambda: None
        #: Returns an update to commit together with the run's success, if that is possible; and whether it was.
        self.with_success: Callable[[], Update | None] | None = None
        self.is_success_extended = False
        #: Whether a timer performs the run.
        self.is_in_background = False
        self._caller, self._pid = caller, os.getpid()
        self._store, self._period, self._time_limit = store, period, time_limit
        self._recorder = RunRecorder(store, period, history)
        #: A cancelled task calls `finish` while `begin` may be in flight on another thread.
        self._begin_lock = threading.Lock()
        #: Acquired permanently by the first of `finish`, `abandon` and a cancellation, which then ends the run.
        self._end_lock = threading.Lock()
        #: Set once a cancellation has been recorded.
        self._cancellation: threading.Event | None = None
        #: The thread under which `stop` sees this run, from `enter` until `finish`.
        self._thread: int | None = None
        self._started_at = 0.0
        #: When the function ended. Recording the result can take much longer than the function did.
        self._ended_at: float | None = None
        #: Whether `log_failure` has reported the run's result.
        self._is_logged = False

    @property
    def is_cancelled(self) -> bool:
        """Whether an operator or the time limit has ended the run. Valid after `enter`."""
        return self.holds.is_revoked

    @property
    def is_skipped(self) -> bool:
        """Whether the run has started, but `leader_only` or `locked` has skipped the body of its function."""
        return self._skipper is not None or self._find_skipper() is not None

    def _find_skipper(self) -> Skipper | None:
        if self.outcome != RAN or self._end_lock.locked():
            return None
        return next((each for each in self._skippers if each.has_skipped(self.holds.losses)), None)

    def limit_campaigns(self) -> None:
        """Keep this run from making the process a candidate permanently, unless it should be one. Never blocks."""
        for guard in self.guards:
            if end := guard.limit_campaign(is_in_background=self.is_in_background, is_direct=self._has_direct_guard):
                self.campaign_limits.append(end)

    def end_campaigns(self, waits: bool) -> None:
        """Undo `limit_campaigns`. Idempotent, and blocks only with `waits`."""
        for end in self.campaign_limits:
            end(waits)

    def passes_guards(self) -> bool:
        """Return whether the function's `leader_only` admits a call. If not, the run must be left to the leader."""
        if self.is_in_background:
            return all(not guard.is_standby() and guard.admits(may_campaign=True) for guard in self.guards)
        guard = next((guard for guard in self.guards if not guard.admits(may_campaign=self._has_direct_guard)), None)
        if guard is not None:
            self.outcome = self.obstacle() or BUSY
            has_lock = bool(self.admission.holds)
            if self.outcome == BUSY and (has_lock or not self._caller.view.lock(self.lock_name).holders):
                self._refusing_guard = guard
        return guard is None

    def check_guards(self) -> None:
        """Raise NotHeld if only `leader_only` has kept the run from starting, and must not skip this call silently.

        Never blocks. Call it on the caller's thread or task, because the result depends on the enclosing work.
        """
        if self._refusing_guard is not None:
            self._refusing_guard.reject()

    def insist(self) -> None:
        """Wait for a running call, unless this run could not start after it either.

        Never blocks. Call it on the caller's thread or task, because the result depends on the enclosing work.
        """
        # A run may await a task or thread that it has started. Only `on_busy="wait"` asks for an endless wait there.
        holds = (work.current_hold for work in enclosing_works())
        if not self.waits and any(hold is not None and hold.name == self.lock_name for hold in holds):
            self._may_await_itself = self.admission.needs_limit = True
        self.waits = True
        self.admission.gives_up = self._is_hopeless

    def _is_hopeless(self) -> bool:
        self.outcome = self.obstacle() or BUSY
        return self.outcome != BUSY

    def refusal(self) -> CoordError:
        """Return the error for a call that must not return, because its key is not done. Blocks to read the record."""
        store, period = self._store, self._period
        failure = f"{self._label}() did not run for key {self.key!r}, because"
        if self.outcome == BUSY:
            if self._refusing_guard is not None:
                reason = f"this process does not lead election {self._refusing_guard.election!r}"
                return Unavailable(f"{failure} {reason}. The key is not done. Retry later, or call it in the leader.")
            if self._skipper is not None:
                return Unavailable(f"{failure} {self._skipper.reason}. The key is not done. Retry later.")
            remedy = "Retry later, or pass a longer timeout."
            if self._may_await_itself:
                remedy = (
                    "A run of this job has started the call's task or thread, and must not wait for it. Make the call "
                    "after that run, or pass lock_per_key=True if different keys may run in parallel."
                )
            return LockTimeout(
                f"{failure} the lock of job {self._shown_name} stayed busy until the timeout. The key is not done. "
                f"{remedy}"
            )
        state = "The key is not done."
        advice = "Retry later."
        with suppress(CoordError):
            last = summarize(period.path, store.read(period.path, False)[0])
            if last is not None and self.outcome != PAUSED:
                state = f"Attempt {last.tries} failed in {last.by} ({last.error or 'interrupted'})."
            advice = rules.retry_advice(period, store.read, store.host, store.now())
        if self.outcome == GIVEN_UP:
            return QuotaExceeded(f"{failure} it has no attempts left. {state} Use a new key, or raise `attempts`.")
        reason = "its retry delay is not over" if self.outcome == RESTING else f"job {self._shown_name} is paused"
        return Unavailable(f"{failure} {reason}. {state} {advice}")

    def is_done(self) -> bool:
        """Return whether the period is known to be done, without taking the lock. May renew its record."""
        if done := self._recorder.is_done():
            self.outcome = DONE
        return done

    def obstacle(self) -> str | None:
        """Return the reason why `begin` would not start the run, or None.

        This method takes no lock and writes nothing, so many workers can call it.
        """
        store, period = self._store, self._period
        stored = store.read(period.path, False)
        record = RunRecord(stored[0])
        reason = rules.obstacle(period, store.read, record, store.host, store.now())
        if reason == GIVEN_UP and record.state == RUNNING:
            # The last attempt may be in progress. A run records its end before it releases the lock.
            return None if store.holder(period.name) or store.read(period.path, True) != stored else GIVEN_UP
        return reason

    def retry_delay(self) -> tuple[int, float]:
        """Return the number of attempts, and when their retry delay ends by this machine's clock, or infinity."""
        return rules.retry_delay(self._period, self._store.read, self._store.host)

    def awaits_survivor(self) -> bool:
        return awaits_survivor(self._caller, self._store, self._period)

    def check_not_inside(self, owner: object, timeout: float | None) -> None:
        """Raise AlreadyHeld if the job was called from inside itself and would deadlock.

        `owner` is the calling thread or task.
        """
        awaited = [self.lock_name] if self.waits else []
        if self._period.has_own_lock:
            awaited.append(job_lock(self._period.name))
        if timeout == -1 and any((lock, owner) in self._caller.jobs.executing for lock in awaited):
            raise AlreadyHeld(
                f"Job {self._shown_name} was called from its own function, and would wait for itself. A job runs "
                "one period at a time. Run the other period after this run has finished."
            )

    def enter(self, owner: object) -> None:
        """Take over the admission's holds, and make `stop` wait for this run. Raises ClosedError during shutdown.

        Never blocks. Call `finish`, `abandon` or `clean_up` afterwards in any case. `owner` is the thread or task that
        runs the function.
        """
        self.holds = RunHolds(self._caller, self._store, self._period, self._new_locks, self.admission.holds)
        self.holds.losses.guards = dict.fromkeys(map(id, self._skippers))
        self.holds.losses.is_in_background = self.is_in_background
        self._owner = owner
        self._jobs = self._caller.jobs
        with self._jobs.condition:
            if self._caller.stop_phase >= StopPhase.DRAINING:
                raise ClosedError(f"Job {self._shown_name} was not started, because the coordinator is stopping.")
            self._thread = threading.get_ident()
            self._jobs.threads[self] = self._thread
            self._jobs.executing.add((self.lock_name, owner))

    def move_to(self, thread: int | None) -> None:
        """Record which thread is executing the run. Pass None so that `stop` no longer waits for it. Never blocks.

        A `stop` call on any other thread waits for the run. A `stop` call on `thread` does not, because it would
        deadlock.
        """
        with self._jobs.condition:
            if self._thread is None:
                return
            self._jobs.threads.pop(self, None)
            self._jobs.executing.discard((self.lock_name, self._owner))
            self._jobs.condition.notify_all()
            self._thread = thread
            if thread is not None:
                self._jobs.threads[self] = thread

    def begin(self) -> bool:
        """Record the start of the run. Return False if the function must not be called. Check the hold afterwards."""
        if not self.passes_guards():
            return False
        with self._begin_lock:
            self.holds.check()
            self.outcome = self._recorder.begin(REPORTED_RUNS.get(self._caller))
            if self.outcome == RAN:
                self._started_at = self._store.clock()
                _log.info("Job %s started attempt %d for %s.", self._shown_name, self._attempt, self._period.label)
                self.holds.watch(self._recorder.record, self._on_revoked)
                if self._time_limit is not None:
                    self._enforce(self._started_at + self._time_limit)
            return self.outcome == RAN

    def finish(self, error: BaseException | None) -> None:
        """Record the end of the run if it has started, and release the lock. `error` is the run's exception, if any.

        A call's failure gets one attempt to be recorded, because the caller is about to raise `error`. Other results
        are retried for as long as the attempt may count. After that, a success raises LockLost.
        """
        losses = self.holds.losses
        losses.close()
        self.holds.has_raised |= error is not None
        # An enclosing job's function learns of a loss only from the exception of this run.
        if error is not None and losses.may_be_unfinished(self._store.clock()):
            record_loss()
        try:
            call_for(None, partial(self._finish, error))
        except LockLost:
            record_loss()
            raise

    def _finish(self, error: BaseException | None) -> None:
        if os.getpid() != self._pid:
            # The function has forked, and this is the child. The run belongs to the parent.
            if error is None:
                self.holds.check()
            return
        with self._begin_lock:
            self._skipper = self._find_skipper()
            if not self._end_lock.acquire(blocking=False):
                if self._cancellation is not None:
                    self._cancellation.wait(self._caller.default_timeout)
                if error is None:
                    self.holds.check()
                return
            try:
                if self._skipper is not None and not self.is_cancelled:
                    self._give_back(self._skipper.reason)
                elif self.outcome == RAN:
                    self._ended_at = self._store.clock()
                    has_failed = error is not None or self.is_cancelled
                    is_unfinished = not has_failed and self._may_be_unfinished()
                    self._count_run(failed=has_failed or is_unfinished)
                    if self.is_cancelled:
                        self._on_revocation()
                    if is_unfinished:
                        self.holds.reject_unfinished()
                    if error is None:
                        self._keep_recording(None, (*_TRANSIENT, QuotaExceeded))
                        self._log_result(None)  # not earlier, because a run without a record has not completed
                    elif not self.is_cancelled:
                        self._end_with(error)
            finally:
                self.move_to(None)
                self.holds.release()

    def _may_be_unfinished(self) -> bool:
        return may_be_cut_short(self._caller, self.holds.losses) or self.holds.may_be_unfinished()

    def _give_back(self, reason: str) -> None:
        """Reopen the period, because a decorator has skipped the body of the function."""
        self.outcome = BUSY
        _log.info("Job %s was skipped for %s, because %s.", self._shown_name, self._period.label, reason)
        self._store_failure(rules.Failure(f"skipped, because {reason}", is_skip=True))

    def _end_with(self, error: BaseException) -> None:
        if self._period.has_own_lock and isinstance(error, KeyboardInterrupt):
            # A queue delivers the task again. Leave the record as a kill would, so that the first repeat has no delay.
            _log.info("Job %s was interrupted in attempt %d for key %r.", self._shown_name, self._attempt, self.key)
        else:
            self._log_result(error)
            self._record_failure(error)

    def log_failure(self, error: BaseException, ending: str = "") -> None:
        """Log the exception of a run that has no caller to receive it. Never blocks.

        `ending` says what happened if the function itself has not failed.
        """
        self._is_logged = True
        # As a float, the attempt number does not exempt the message from the limit on repeats.
        _log.failure(
            error,
            "Schedule %s: the run for %s %s. This was attempt %.0f, which took %.3f s. %s",
            *(self._shown_name, self.key, ending or "failed", float(self._attempt), self._seconds()),
            self._outlook(is_recorded=self.holds.may_resume or self.holds.hold.held()),
        )

    def abandon(self) -> None:
        """Release the lock in the background, and leave the record in the "running" state, as after a crash."""
        if self._end_lock.acquire(blocking=False):
            self.move_to(None)
            self.holds.release_in_background()

    def clean_up(self) -> None:
        """Release the job's lock after an exception, which a signal handler may have raised in any step. Idempotent."""
        if os.getpid() == self._pid and self._cancellation is None:
            self._end_lock.acquire(blocking=False)
            if self.outcome == RAN:
                self.holds.release_in_background()
            self.admission.abandon()
            if self._thread is not None:
                self.move_to(None)

    def _on_revoked(self) -> None:
        """End a revoked run although its function may continue. The operator's command has recorded the failure."""
        if self._end_lock.acquire(blocking=False):
            self._count_run(failed=True)
            self.move_to(None)
            self.on_cancel()
            self._on_revocation()

    def _report_inner_locks(self) -> None:
        InnerLockReport(self._caller, self._store.loop, self._period, self.holds.losses).start()

    def _on_revocation(self) -> None:
        self._report_inner_locks()
        _log.warning(
            "Job %s was cancelled in its run for %s. This was attempt %d, which took %.3f s. %s",
            *(self._shown_name, self._period.label, self._attempt, self._seconds(), self._outlook()),
        )
        if self._seconds() >= self._period.ttl:  # the command may not have found a record
            self._record_cancellation(rules.Failure("cancelled"))

    def _enforce(self, deadline: float) -> None:
        """Cancel the run if it has not ended by `deadline`. Never blocks."""
        if self._end_lock.locked():
            return
        loop = self._store.loop
        if (left := deadline - loop.clock()) > BRIEF_WAIT_SECONDS:
            loop.later(min(left, _TIMER_SECONDS), partial(self._enforce, deadline))
        else:
            start_thread(loop, f"job-cancel {self._period.name}", self._exceed_limit)

    def _exceed_limit(self) -> None:
        self._cancellation = recorded = self._store.loop.event()
        stack = stack_of(self._thread or NO_THREAD, self.coroutine())
        if not self._end_lock.acquire(blocking=False):
            recorded.set()
            return
        failure = rules.Failure(f"exceeded its time_limit of {self._time_limit:g} s", stack)
        try:
            self.move_to(NO_THREAD)
            self._count_run(failed=True)
            _log.error(
                "Job %s %s in its run for %s, and was cancelled. This was attempt %.0f. %s",
                *(self._shown_name, failure.error, self._period.label, float(self._attempt), self._outlook()),
                stack=stack,
            )
            self.holds.revoke()
            self._report_inner_locks()
            self._record_cancellation(failure)
        finally:
            self.holds.release_in_background()
            self.move_to(None)
            self.on_cancel()
            recorded.set()

    def _record_cancellation(self, failure: rules.Failure) -> None:
        try:
            record_cancellation(self._store, self._period.path, self._recorder.record, failure)
        except CoordError as problem:
            _log.warning("Job %s was cancelled, but that could not be recorded: %s", self._shown_name, problem)

    @property
    def _attempt(self) -> int:
        return self._recorder.record.tries

    def _seconds(self) -> float:
        return (self._store.clock() if self._ended_at is None else self._ended_at) - self._started_at

    def _outlook(self, *, is_recorded: bool = True) -> str:
        """Return a sentence on what follows a failure of this attempt. Only a recorded failure has a retry delay."""
        period = self._period
        if period.attempts is not None and self._attempt >= period.attempts:
            return "No attempt is left."
        if period.has_own_lock and is_recorded:
            return f"A call with this key can repeat it in {period.delay(self._attempt):g} s."
        is_repeat = any(attempt.state == DONE for attempt in attempts_in(period.path, self._recorder.record.stored))
        if period.trigger is not None and (period.explicit or is_repeat):
            return "A backfill or a repeat is not retried."
        retry_at = self._store.now() + (period.delay(self._attempt) if is_recorded else 0.0)
        if retry_at > period.grace_end:
            return "Its grace period leaves no time for a retry."
        if not is_recorded:
            return "The run has lost the job's lock, so it may be repeated."
        if retry_at >= period.next_start:
            return NO_RETRY
        if period.trigger is not None:
            return "A manual run is retried only if the schedule was still waiting for that run."
        if has_item(period.name):
            return f"Unless the item has another due time by then, it is retried in {period.delay(self._attempt):g} s."
        end = "the next due time has come" if period.is_scheduled else "the period is over"
        return f"The next attempt can start in {period.delay(self._attempt):g} s, unless {end} by then."

    def _log_result(self, error: BaseException | None) -> None:
        name = self._shown_name
        if error is None:
            _log.info(
                "Job %s completed attempt %d for %s in %.3f s.",
                name,
                self._attempt,
                self._period.label,
                self._seconds(),
            )
        elif not self._is_logged:
            _log.info(
                "Job %s failed attempt %d for %s after %.3f s with %s. %s",
                *(
                    name,
                    self._attempt,
                    self._period.label,
                    self._seconds(),
                    shortened(describe(error), ERROR_LENGTH_MAX),
                ),
                self._outlook(is_recorded=self.holds.hold.held()),
            )

    def _count_run(self, *, failed: bool) -> None:
        if failed:
            count(self._caller, FAILED)
        if (loop := self._caller.loop_with_engine) is not None:
            # Only a caller's process may end right after the run. Publishing immediately costs a quarter of a run.
            seconds = self._seconds()
            urgent = not self.is_in_background
            loop.engine.counters.job_ran(job_lock(set_of(self._period.name)), seconds, failed=failed, urgent=urgent)

    def _keep_recording(self, failure: rules.Failure | None, transient: tuple[type[CoordError], ...]) -> None:
        """Record the result, and retry after `transient` errors. Raises LockLost if the attempt does not count."""
        store = self._store
        holds = self.holds
        now = store.now()
        has_own_thread = self.is_in_background and store.loop.has_threads
        deadline = math.inf if has_own_thread else store.clock() + _REGAIN_TTLS * self._caller.options.session_ttl
        while True:
            holds.resume()
            try:
                self._record_end(failure, now)
                return
            except transient as problem:
                _log.warning(
                    "Job %s has ended for %s, but its result does not count until it is recorded. Retrying: %s",
                    self._shown_name,
                    self._period.label,
                    without_retry_advice(problem),
                )
            except LockLost:
                # A lease that has run out becomes valid again if the session survives.
                state = holds.state
                if holds.is_recorded:
                    return
                if state is RunState.ENDED or (state is RunState.REGAINING and store.clock() >= deadline):
                    raise
            holds.pause()

    def _record_failure(self, error: BaseException) -> None:
        if isinstance(error, SystemExit) and error.code in (0, None):
            _log.warning(
                "Job %s called sys.exit(0) in its run for %s. The run counts as failed, because SIGTERM handlers exit "
                "in the same way. Return from the function instead. For a click command, pass standalone_mode=False.",
                self._shown_name,
                self._period.label,
            )
        self._store_failure(rules.Failure(describe(error), traceback_of(error)))

    def _store_failure(self, failure: rules.Failure) -> None:
        try:
            if self.is_in_background and self.holds.may_resume:
                self._keep_recording(failure, _TRANSIENT)
            else:
                self._record_end(failure, self._store.now())
        except CoordError as problem:
            _log.warning(
                "Job %s failed for %s, and the failure could not be recorded: %s",
                self._shown_name,
                self._period.label,
                problem,
            )

    def _record_end(self, failure: rules.Failure | None, now: float) -> None:
        self.holds.check()
        if failure is None and self.with_success is not None and (extra := self.with_success()) is not None:
            with suppress(Conflict, Moved, QuotaExceeded):  # a group that is moving accepts only the run's record
                self._recorder.end(None, now, extra=extra)
                self.is_success_extended = True
                return
        self._recorder.end(failure, now)


#: The jobs that the application has defined, so that their metrics exist before their first run. The values are
#: their `lock_per_key`.
JOB_NAMES: CallerVar[dict[str, bool]] = CallerVar(dict, per_lifetime=False)


def declare(caller: Caller, name: str, lock_per_key: bool) -> None:
    """Register the job `name` so that it has metrics before its first run. Does not start the coordinator."""
    names = JOB_NAMES.get(caller)
    if name not in names and len(names) < _DECLARED_MAX:
        names[name] = lock_per_key
        if (loop := caller.loop) is not None and loop.running:
            loop.engine.counters.changed()


def count(caller: Caller, outcome: str) -> None:
    """Count a job invocation in the metrics."""
    loop = caller.loop_with_engine
    if loop is not None:
        loop.engine.counters.job_called(outcome)
