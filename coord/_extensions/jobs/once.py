"""`coordinator.once(...)`: a job that runs once per period, even though many workers schedule it.

A call runs the job if no worker has completed it for the period key. A run that was missed during a deployment or an
outage therefore still happens if the period is not over, and the next call takes over from a worker that died. If a
worker dies after doing the work but before recording it, the job runs twice.
"""

# See `coord._features.signatures`.
# mypy: disable-error-code="overload-cannot-match, overload-overlap"

from __future__ import annotations

import logging
import math
import threading
from collections.abc import Callable
from dataclasses import dataclass, fields
from datetime import datetime, timedelta, tzinfo
from functools import partial
from typing import TYPE_CHECKING, Any, Protocol, overload

from coord._consensus.machine.values import encode_value
from coord._consensus.names import KEY_LOCKS_LABEL, job_lock, key_job, set_of, slots_job, slots_label
from coord._durations import in_seconds
from coord._extensions.jobs.controls import JobControls
from coord._extensions.jobs.invocation import JobInvocation, count, declare
from coord._extensions.jobs.key_history import KeyHistory
from coord._extensions.jobs.records import (
    BUSY,
    DEFAULT_KEEP,
    DONE,
    GIVEN_UP,
    KEEP_SECONDS,
    NOT_NOW,
    PAUSED,
    RAN,
    RECORDS,
    RESTING,
    RETRY_SECONDS,
    JobRun,
    check_duration,
    check_flag,
    check_key,
    job_of,
)
from coord._extensions.jobs.rules import Period
from coord._extensions.jobs.store import CoordinatorStore
from coord._features.callables import Decorated, Name
from coord._features.calls.caller import Caller, CallerVar
from coord._features.locks.app_transactions import check_job
from coord._features.locks.delays import check_delay
from coord._features.locks.hold_state import state_of
from coord._features.locks.lock import Lock, labelled, publishing
from coord._features.running.enclosing import full_timeouts, working_under
from coord._features.running.recording import record_skip
from coord._features.signatures import JobParameters, JobResult, P, T
from coord._features.usage.arguments import NAME_BYTES_MAX, check_name, check_number, timeout_seconds
from coord._features.usage.callbacks import check_result, check_sync
from coord._features.usage.reserved_names import warn_if_reserved
from coord._logs.logs import Log
from coord._logs.warn_once import WarnOnce
from coord._records.job_trigger import Trigger
from coord._records.timetable import is_due_key
from coord.errors import ConfigurationError

if TYPE_CHECKING:
    from coord._features import signatures as types
    from coord._features.config.config_map import ConfigMap
    from coord._features.locks.hold import Hold

_log = Log("coord.jobs")


_ATTEMPTS_MAX = 1_000_000
#: A call waits for a renewal because its process may exit next, but only briefly, because it already has its result.
_RENEWAL_WAIT_SECONDS = 1.0

_SKIP_REASONS = {
    DONE: "it has already completed",
    BUSY: "its lock is held",
    RESTING: "its retry delay is not over",
    GIVEN_UP: "it has no attempts left",
    PAUSED: "it is paused",
}
_SKIPPED = ", or its leader_only or locked decorator has skipped it"
#: The logged skips, by function and outcome. Job names would make this grow without limit.
_LOGGED_SKIPS: CallerVar[WarnOnce] = CallerVar(WarnOnce, per_lifetime=True)


class _Omitted(str):
    pass


#: The default of `key`. Omitting a required key raises TypeError, whereas an empty key is a ConfigurationError.
NO_KEY: str = _Omitted()


class Job(Protocol[JobResult, JobParameters]):
    """A function decorated with `Coordinator.once` or `Coordinator.schedule`.

    A call runs the job unless it has already completed for the current period. It returns the function's result, or
    None if it did not run the function. Pass `key="..."`, or `due=...` for a schedule, to run a different period.
    Calling a scheduled job runs it in the caller's thread, and exceptions propagate to the caller. The job's lock,
    `attempts` and `retry` apply to such a call, but `grace` does not.

    A plain call of a `once` job with an explicit key, or with `on_busy="wait"`, returns only if the key is done. See
    `Coordinator.once` for its errors.

    A run is not a success if `leader_only` or `locked(on_busy="skip")` below the job's decorator skips the body. Its
    outcome is "busy", and it uses no attempt.

    A job's name must be 1 to 200 bytes long in UTF-8. Wrong arguments raise TypeError when the job is called, not when
    Celery or APScheduler accepts the call. They do not count as an attempt.

    The rules of `Coordinator.locked` for decorated functions also apply to a job, and to its `key` and `hold`
    parameters.

    A method can be a `once` job, and `billing.charge.run()` is bound like `billing.charge()`. Put `@here.once` above
    `@classmethod` or `@staticmethod`. All instances share the job, unless the name is a function of `self`. To schedule
    a method, bind it first, as in `here.schedule("billing", 3600)(billing.charge)`.

    `sys.exit(0)` counts as a failure, because a SIGTERM handler may make the same call in the middle of a run. Return
    instead, and invoke a click command with `standalone_mode=False`. In a scheduled run, `sys.exit` does not stop the
    process.

    With `lock_per_key`, a KeyboardInterrupt is not recorded as a failure. The run is listed as interrupted, uses up one
    of the `attempts`, and can be repeated immediately. The retry delay applies from the second interruption of a key.
    An asyncio cancellation is an ordinary failure, even if `asyncio.run` cancels the task because of Ctrl-C.

    A run that has lost the job's lock, for any reason, does not start its function afterwards. If the function has
    already started, its synchronous calls to acquire another lock of the same coordinator raise LockLost, and a wait in
    progress ends within a second.

    After an outage, after the transfer of an election from its process, or during a stop, a run does not count if it
    has seen a loss, because its function may have returned early. For example, it has seen a loss if it has found
    `stopping` set on any hold. See "Seeing a loss" in docs/reference/guarantees.md.

    The logger "coord.jobs" has the start and the result of each run at INFO. For a schedule, the logged `period` is the
    due time. A failure of a scheduled run is logged at ERROR, with a traceback that starts in your function. If you
    call the job yourself, you get the exception, and the failure is logged at INFO.

    In annotations, write `Job`, `Job[Result]` or `Job[Result, [Parameter, ...]]`.
    """

    @overload
    def __call__(self, *arguments: JobParameters.args, **keywords: JobParameters.kwargs) -> JobResult | None: ...
    @overload
    def __call__(self, *arguments: Any, key: str | None, **keywords: Any) -> JobResult | None: ...
    @overload
    def __call__(self, *arguments: Any, due: datetime | None, **keywords: Any) -> JobResult | None: ...
    def __call__(self, *arguments: Any, **keywords: Any) -> JobResult | None:
        """Run the job, and return its result or None."""

    @overload
    def run(self, *arguments: JobParameters.args, **keywords: JobParameters.kwargs) -> JobRun: ...
    @overload
    def run(self, *arguments: Any, key: str | None, **keywords: Any) -> JobRun: ...
    @overload
    def run(self, *arguments: Any, due: datetime | None, **keywords: Any) -> JobRun: ...
    def run(self, *arguments: Any, **keywords: Any) -> JobRun:
        """Run the job like a call, but return a `JobRun`."""

    def pause(self, duration: float | timedelta | None = None, *, reason: str = "", name: str | None = None) -> None:
        """Prevent new runs in all workers, for `duration` seconds or until `resume`. A run in progress continues.

        The pause survives restarts. If the job's name is a function, pass the `name` to pause. Waits for the group, and
        raises the errors of `ConfigMap.put`.

        The duration is measured like the `ttl` of `ConfigMap.put`. An outage of a group of members therefore extends
        it, unless you paused the job on the machine of a single-member group. On one machine, PostgreSQL and etcd,
        the time also runs while no process is running.
        """
        ...

    def resume(self, *, name: str | None = None) -> bool:
        """End a pause, and return whether the job was paused. Waits and raises like `pause`."""
        ...

    def trigger(
        self, *, due: datetime | None = None, again: bool = False, timeout: float | timedelta | None = -1
    ) -> JobRun:
        """Have a serving worker run this schedule now, and wait for the run. The result has no return value.

        The run starts even if the job is paused, is in its retry delay or has no attempts left.

        due: a past due time. None means the latest due time.
        again: repeat a completed run, instead of returning the outcome "done".
        timeout: seconds to wait for the run. -1 waits forever, and None uses `default_timeout`. Withdrawing a request
            that no worker has taken may add up to 2 s.

        Raises CoordError if the run fails or no worker starts it within 15 s, and OutcomeUnknown if it is still running
        at the timeout. Raises ConfigurationError if `due` is not a past due time, and TypeError for a `once` job.
        """
        ...

    def last_success(self) -> datetime | None:
        """Return the latest due time whose run succeeded in any worker, in the schedule's time zone, or None.

        The job's function may call this to process everything since then. The run in progress does not count, so the
        result is earlier than `due`, except in a backfill or in the repeat of a completed run. The read is
        linearizable, and raises the errors of `ConfigMap.get`. Raises TypeError for a `once` job.

        The result outlasts the run's record and changes of the schedule. Due times more than an hour in the future
        come from a wrong clock, and are ignored.
        """
        ...

    def next_due(self) -> datetime:
        """Return the first due time after now, in the schedule's time zone, regardless of pauses and jitter.

        Does not block or start the coordinator. Raises TypeError for a `once` job.
        """
        ...


class _MethodJob(Job[JobResult, ...], Protocol[JobResult, JobParameters]):
    """A job that is a method. `JobParameters` lacks `self`."""

    @overload
    def __get__(self, instance: None, owner: type, /) -> Job[JobResult, ...]: ...
    @overload
    def __get__(self, instance: object, owner: type, /) -> Job[JobResult, JobParameters]: ...


class JobDecorator(Protocol):
    """The decorator that `once` and `schedule` return. See `coord._features.signatures`."""

    @overload
    def __call__(self, fn: types.Takes[Hold, T], /) -> Job[T, ...]: ...
    @overload
    def __call__(self, fn: types.Takes[datetime, T], /) -> Job[T, ...]: ...
    @overload
    def __call__(self, fn: types.Key0[T], /) -> Job[T, ...]: ...
    @overload
    def __call__(self, fn: types.Key1[T], /) -> Job[T, ...]: ...
    @overload
    def __call__(self, fn: types.Key2[T], /) -> Job[T, ...]: ...
    @overload
    def __call__(self, fn: types.Key3[T], /) -> Job[T, ...]: ...
    @overload
    def __call__(self, fn: types.Key4[T], /) -> Job[T, ...]: ...
    @overload
    def __call__(self, fn: types.ClassMethod[T], /) -> Job[T, ...]: ...
    @overload
    def __call__(self, fn: types.Method[P, T, *types.Types], /) -> _MethodJob[T, P]: ...
    @overload
    def __call__(self, fn: types.Positional[P, T, *types.Types], /) -> Job[T, P]: ...
    @overload
    def __call__(self, fn: Callable[..., T], /) -> Job[T, ...]: ...


class JobSettings:
    """The validated arguments of `Coordinator.once`.

    None of this state is tied to one call or one lifetime of the coordinator, so a job keeps working after a fork or
    restart.
    """

    def __init__(
        self,
        caller: Caller,
        name: Name,
        *,
        key: str | Callable[[], Any],
        lock_per_key: bool = False,
        on_busy: str | None = None,
        timeout: float | timedelta | None = -1,
        attempts: int | None = None,
        retry: float | timedelta = RETRY_SECONDS,
        keep: float | timedelta = DEFAULT_KEEP,
        backoff: bool = False,
        time_limit: float | timedelta | None = None,
        lock_delay: float | timedelta | None = None,
        fenced: bool = False,
        zone: tzinfo | None = None,
        slots: int = 0,
    ) -> None:
        #: The `max_running` of a set, whose items share these settings.
        self.slots = slots
        self.name = name if callable(name) else check_name(name, "job", NAME_BYTES_MAX)
        if on_busy not in (None, "skip", "wait"):
            raise ConfigurationError(f'on_busy={on_busy!r} is invalid. Pass "skip" or "wait".')
        timeout, time_limit = in_seconds(timeout), in_seconds(time_limit, "time_limit")
        self._renews = keep is DEFAULT_KEEP
        retry, keep = in_seconds(retry, "retry"), KEEP_SECONDS if self._renews else in_seconds(keep, "keep")
        self._renewal_wait = min(timeout_seconds(timeout, _RENEWAL_WAIT_SECONDS), _RENEWAL_WAIT_SECONDS)
        if attempts is not None:
            check_number("attempts", attempts, 1, _ATTEMPTS_MAX)
        for what, seconds in (("retry", retry), ("keep", keep)):
            if not isinstance(seconds, int | float) or isinstance(seconds, bool) or not 0 <= seconds < 1e9:
                raise ConfigurationError(
                    f"{what}={seconds!r} is invalid. Pass a non-negative number of seconds that is less than a billion."
                )
        check_duration("time_limit", time_limit)
        lock_delay = check_delay(lock_delay)
        self.caller, self.controls = caller, JobControls(caller, self.name, zone)
        #: Only a schedule has a time zone.
        self._is_scheduled = zone is not None
        self._time_limit, self._lock_delay, self._fenced = time_limit, lock_delay, fenced
        self._lock_per_key = check_flag("lock_per_key", lock_per_key)
        if key is NO_KEY and not lock_per_key:
            raise TypeError(
                "once() needs a period key. Pass key=..., or lock_per_key=True if each call passes its key."
            )
        #: None if every call must pass its key.
        self.key = None if lock_per_key and key == "" else key if callable(key) else check_key(key)
        self._on_busy = on_busy
        #: The timeout for acquiring the job's lock.
        self.timeout = timeout
        self._attempts = attempts
        #: The first retry delay, in seconds.
        self.retry = retry
        self._keep = keep
        self._backoff = backoff
        self._history = KeyHistory()
        self._key_noun = "key" if lock_per_key else "period"
        if isinstance(self.name, str):
            warn_if_reserved(caller, "job", self.name)
            declare(caller, self.name, lock_per_key)

    def new_run(
        self,
        function: Decorated,
        name: str,
        key: object,
        explicit: bool,
        store: CoordinatorStore | None = None,
        trigger: Trigger | None = None,
        grace_end: float = math.inf,
        next_start: float = math.inf,
    ) -> JobInvocation:
        """Validate a call's name and period key, and return its `JobInvocation`. `explicit` is true if the caller
        passed the key."""
        name = check_name(name, "job", NAME_BYTES_MAX)
        if callable(self.name):
            warn_if_reserved(self.caller, "job", name)
        period = Period(name, check_key(key), explicit, self._attempts, self.retry, self._keep, self._backoff, trigger)
        period = period._replace(
            is_scheduled=self._is_scheduled,
            has_own_lock=self._lock_per_key,
            renews=self._renews,
            renewal_wait=self._renewal_wait,
            # Each name counts towards a quota while it has a record, and a function can return very many names.
            remembers=self._renews and not self._is_scheduled and not callable(self.name),
            is_resumable=not function.takes("hold"),
            grace_end=grace_end,
            next_start=next_start,
        )
        is_own_key = not explicit and (callable(self.key) or key == self.key)
        history = self._history if is_own_key else None
        store = store or CoordinatorStore(self.caller)
        new_locks = partial(self._new_locks, period)
        run = JobInvocation(self.caller, store, period, history, self._time_limit, new_locks, function)
        run.waits = self._on_busy == "wait"
        return run

    def new_slot(self, priority: int) -> Lock:
        name = str(self.name)
        new = partial(Lock, self.caller, priority=priority, lock_delay=self._lock_delay, fenced=self._fenced)
        return new(job_lock(slots_job(name)), permits=self.slots, metric_label=slots_label(name))

    def _new_locks(self, period: Period, priority: int) -> list[Lock]:
        new = partial(Lock, self.caller, priority=priority, lock_delay=self._lock_delay, fenced=self._fenced)
        if self.slots:
            return [self.new_slot(priority), labelled(new(job_lock(period.name)), job_lock(set_of(period.name)))]
        if not period.has_own_lock:
            return [publishing(new(job_lock(period.name)), encode_value(period.key) if period.explicit else b"")]
        own = new(job_lock(key_job(period.name, period.key)), metric_label=KEY_LOCKS_LABEL)
        return [new(job_lock(period.name), shared=True), own]

    def prepare(self, function: Decorated, key: object, arguments: tuple[Any, ...], keywords: dict[str, Any]) -> str:
        """Check the arguments of a call of a `once` job, and return the job's name. Raises TypeError."""
        if key is None and self.key is None:
            raise TypeError(f'{function.label}() was not called, because the job has no default key. Pass key="...".')
        return function.prepare(arguments, keywords)

    def checks_leader_first(self, run: JobInvocation) -> bool:
        """Return whether a standby must leave the job's lock alone, because the leader would skip a locked job.

        A call that waits must instead wait for the leader's run. `JobInvocation.begin` checks in either case.
        """
        return bool(run.guards) and not run.waits

    def insists(self, key: object) -> bool:
        """Return whether a plain call of a `once` job may return only if its key is done. `key` is the explicit key.

        A queue or the sender of a webhook takes a normal return to mean that the work has been done.
        """
        return self._on_busy == "wait" or (self._on_busy is None and key is not None)

    def result_of_call(self, function: Decorated, report: JobRun) -> Any:
        """Return the result of a direct call. It hides the outcome, so log the first skip for each reason."""
        if report.outcome not in _SKIP_REASONS:
            return report.result
        if _LOGGED_SKIPS.get(self.caller).is_first((function.label, report.outcome)):
            _log.log(
                # Most calls of a `once` job are meant to be skipped.
                logging.WARNING if self._is_scheduled else logging.INFO,
                "%s() did not run, because %s (%s %r). Use its run() method to get the outcome%s. Further such "
                "calls are not logged.",
                function.label,
                _SKIP_REASONS[report.outcome] + (_SKIPPED if function.skippers and report.outcome == BUSY else ""),
                "due time" if self._is_scheduled and is_due_key(report.key) else self._key_noun,
                report.key,
                ", or trigger(again=True) to force a run" if self._is_scheduled else "",
            )
        return report.result

    def report(self, run: JobInvocation | None, result: Any = None) -> JobRun:
        """Count the call in the metrics, and return its `JobRun`. `run` is None if there was no period key.

        Raises the error of `JobInvocation.check_guards`.
        """
        if run is not None:
            run.check_guards()
        report = JobRun(NOT_NOW, None) if run is None else JobRun(run.outcome, run.key, result)
        count(self.caller, report.outcome)
        if report.outcome == BUSY:
            record_skip(self.caller.loop)
        return report


def once(caller: Caller, name: Name, **options: Any) -> JobDecorator:
    """Implement `Coordinator.once`."""
    job = JobSettings(caller, name, **options)
    if callable(job.key):
        check_sync(job.key, "once(key=...)")

    def decorate(fn: Any) -> Any:
        function = Decorated(fn, "once", ("key", "hold"), job.name)

        def run(*arguments: Any, key: str | None = None, **keywords: Any) -> JobRun:
            return _run(job, function, key, arguments, keywords)

        def call(*arguments: Any, key: str | None = None, **keywords: Any) -> Any:
            return job.result_of_call(function, _run(job, function, key, arguments, keywords, job.insists(key)))

        return function.wrap(call, run, **job.controls.methods())

    return decorate


def _run(
    job: JobSettings,
    function: Decorated,
    key: str | None,
    arguments: tuple[Any, ...],
    keywords: dict[str, Any],
    insists: bool = False,
) -> JobRun:
    name = job.prepare(function, key, arguments, keywords)
    explicit = key is not None
    if key is None:
        key = check_result(job.key(), "once(key=...)") if callable(job.key) else job.key
    run = None if key is None else job.new_run(function, name, key, explicit)
    if run is not None and run.admission.retries_start(job.timeout):
        run.admission.await_start(job.timeout)
    if run is None or run.is_done():
        return job.report(run)
    if insists:
        run.insist()
    report = execute(job, run, lambda hold: function.call(arguments, keywords, key=run.key, hold=hold))
    if insists and report.outcome not in (RAN, DONE):
        raise run.refusal()
    return report


def execute(
    job: JobSettings, run: JobInvocation, call: Callable[[Hold], Any], allowed: Callable[[], bool] = lambda: True
) -> JobRun:
    """Take the job's lock, call the job's function, and record the run.

    The run is skipped if `allowed()` returns False once the lock is held.
    """
    run.check_not_inside(threading.get_ident(), job.timeout)
    try:
        run.limit_campaigns()
        report = _execute(job, run, call, allowed)
        run.end_campaigns(waits=True)
    finally:
        run.end_campaigns(waits=False)
    return report


def _execute(job: JobSettings, run: JobInvocation, call: Callable[[Hold], Any], allowed: Callable[[], bool]) -> JobRun:
    if job.checks_leader_first(run) and not run.passes_guards():
        return job.report(run)
    check_job(job.caller, run.lock_name)
    try:
        run.admission.acquire(run.waits, job.timeout)
        if not run.admission.holds:
            return job.report(run)
        run.enter(threading.get_ident())
        hold = run.holds.first
        # The run has its own hold, and must be recorded even if its caller no longer leads.
        with full_timeouts():
            try:
                result = None
                if allowed() and run.begin():
                    with working_under(state_of(hold), job=run.holds):
                        run.holds.check()  # `begin` has waited for the group
                        result = call(hold)
            except BaseException as error:
                run.finish(error)
                raise
            run.finish(None)
    except BaseException:
        run.clean_up()
        raise
    return job.report(run, result)


@dataclass(slots=True, frozen=True)
class JobRecord:
    """The stored state of a job for one period key."""

    name: str
    key: str
    #: "running", "done" or "failed". A worker that died leaves "running".
    state: str
    #: The number of times the job was started.
    tries: int
    #: The coordinator that started the latest run.
    by: str
    #: Unix timestamps by that coordinator's clock. `ended` is None while the job is running.
    began: float
    ended: float | None
    error: str
    #: When the job last succeeded, and its unsuccessful runs since then. Old records have neither.
    last_success: float | None = None
    failures: int | None = None


def records(config: ConfigMap, name: str | None = None) -> list[JobRecord]:
    """Return the records of one job, or of all jobs, sorted by name and period key."""
    found, known = [], {field.name for field in fields(JobRecord)}
    for path, value in config.items(RECORDS if name is None else f"{RECORDS}{name}/"):
        job, key = job_of(path)
        if name in (None, job):
            found.append(JobRecord(job, key, **{field: value[field] for field in known & value.keys()}))
    return found
