"""`coordinator.once(...)`: a job that is done one time in each period, though many workers have a timer for it.

Timers tick often and everywhere, and the key of the period decides: a call runs the job if nobody has done it under
that key yet. So a start that was missed, during a deployment or an outage, is made up as long as the period lasts, and
a worker that dies in the middle is replaced by the next call.

One lock for each job keeps its runs apart. What is noted of a run is noted in a transaction that requires the hold, so
a worker that was paused beyond its lease can note nothing any more. A worker that dies between the work and the note
leaves the job to be repeated: it is noted as done one time, but may have been begun more often.

What must not live here: how a lock is acquired (`coord.api.lock`).
"""

from __future__ import annotations

import threading
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass
from functools import partial, wraps
from inspect import isasyncgenfunction, iscoroutinefunction, isgeneratorfunction
from typing import TYPE_CHECKING, Any, Protocol, TypeVar

from coord.api import job_rules
from coord.api.checks import NAME_BYTES_MAX, check_name, check_number, patience
from coord.api.config_map import ConfigMap
from coord.api.election import close_all
from coord.api.hold import Hold, give_up
from coord.api.job_records import (
    BUSY,
    DONE,
    FAILED,
    KEEP_SECONDS,
    LOCK,
    NOT_NOW,
    RAN,
    RECORDS,
    RETRY_SECONDS,
    check_key,
    job_of,
    timestamp,
)
from coord.api.job_rules import Period, Start, Update
from coord.api.lock import Lock, hide, wanted
from coord.errors import (
    ClosedError,
    ConfigurationError,
    Conflict,
    CoordError,
    LockLost,
    OutcomeUnknown,
    QueueFull,
    QuotaExceeded,
    Unavailable,
)
from coord.system.logs import Log

if TYPE_CHECKING:
    from coord.api.caller import Caller

_log = Log("coord.jobs")

T = TypeVar("T")
T_co = TypeVar("T_co", covariant=True)

_ATTEMPTS_MAX = 1_000_000
#: How long a new group may take until it grants locks.
_READY_SECONDS = 1.0
#: Seconds between two tries to note what the group could not be told.
_PAUSE_SECONDS = 1.0
#: What another try may mend.
_MAY_PASS = (Unavailable, OutcomeUnknown, QueueFull, QuotaExceeded)


@dataclass(slots=True, frozen=True)
class JobRun:
    """What came of calling a job."""

    #: "ran": here, by this call. Otherwise the function was not called: "done": the job is done under this key already;
    #: "busy": another worker runs it, or has the lock; "resting": it has just failed, and rests for `retry` seconds;
    #: "given_up": it was begun `attempts` times and never done; "not_now": there is no key.
    outcome: str
    key: str | None
    #: What the function returned; None if it was not called.
    result: Any = None


class Job(Protocol[T_co]):
    """What `Coordinator.once` makes of a function."""

    def __call__(self, *arguments: Any, **keywords: Any) -> T_co | None:
        """Run the job if it is not done yet: returns what the function returned, or None if it did not run here.
        `key="..."` is for another period than the present one."""
        ...

    #: The same, and tells what came of it.
    run: Callable[..., JobRun]


def once(
    caller: Caller,
    name: str,
    *,
    key: str | Callable[[], str | None],
    on_busy: str = "skip",
    timeout: float | None = -1,
    attempts: int | None = None,
    retry: float = RETRY_SECONDS,
    keep: float = KEEP_SECONDS,
) -> Callable[[Callable[..., T]], Job[T]]:
    """See `Coordinator.once`."""
    check_name(name, "job", NAME_BYTES_MAX)
    if on_busy not in ("skip", "wait"):
        raise ConfigurationError(f'on_busy={on_busy!r}: expected "skip" or "wait"')
    patience(timeout, 0.0)
    if attempts is not None:
        check_number("attempts", attempts, 1, _ATTEMPTS_MAX)
    for what, seconds in (("retry", retry), ("keep", keep)):
        if not isinstance(seconds, int | float) or isinstance(seconds, bool) or not 0 <= seconds < 1e9:
            raise ConfigurationError(f"{what}={seconds!r}: expected seconds, 0 or more and less than a billion")
    if not callable(key):
        check_key(key)
    job = _Job(caller, name, key, on_busy == "wait", timeout, attempts, retry, max(keep, retry))

    def decorate(fn: Callable[..., T]) -> Job[T]:
        _check_plain(fn)
        given = wanted(fn, "key", "hold")
        run = partial(job.run, fn, given)

        @wraps(fn)
        def call(*arguments: Any, **keywords: Any) -> T | None:
            result: T | None = run(*arguments, **keywords).result
            return result

        hide(call, fn, given)
        call.run = run  # type: ignore[attr-defined]
        return call  # type: ignore[return-value]

    return decorate


def _check_plain(fn: Callable[..., Any]) -> None:
    if not callable(fn):
        raise TypeError(f"{fn!r} is no function; write @coordinator.once(name, key=...) above one")
    if iscoroutinefunction(fn) or isgeneratorfunction(fn) or isasyncgenfunction(fn):
        raise TypeError(f"{fn.__qualname__} is a coroutine or generator function: calling it would not do its work")


def _acquire(lock: Lock, waits: bool, timeout: float | None) -> Hold | None:
    if waits:
        return lock.acquire(timeout=timeout)
    hold = lock.acquire(blocking=False)
    if hold is None:
        found = lock.describe()
        if not (found.holders or found.waiting or found.delay):
            # Nobody has it. A group that was founded a moment ago grants nothing at once.
            return lock.acquire(timeout=_READY_SECONDS)
    return hold


def _release(hold: Hold) -> None:
    """The job is noted, whatever becomes of this."""
    try:
        hold.release()
    except CoordError as error:
        _log.info("the lock of a job: %s", error)
        give_up(hold)


class _Job:
    """One job: runs it, and notes what becomes of that. Only the holder of its lock writes."""

    def __init__(
        self,
        caller: Caller,
        name: str,
        key: str | Callable[[], str | None],
        waits: bool,
        timeout: float | None,
        attempts: int | None,
        retry: float,
        keep: float,
    ) -> None:
        self._caller, self._config = caller, ConfigMap(caller)
        self._name, self._key = name, key
        self._waits, self._timeout = waits, timeout
        self._attempts, self._retry, self._keep = attempts, retry, keep

    def run(
        self, fn: Callable[..., Any], names: set[str], /, *arguments: Any, key: str | None = None, **keywords: Any
    ) -> JobRun:
        """See `Job.run`. names: which of `key` and `hold` the function takes."""
        explicit = key is not None
        if key is None:
            key = self._key() if callable(self._key) else self._key
        if key is None:
            return self._told(JobRun(NOT_NOW, None))
        period = Period(self._name, check_key(key), explicit, self._attempts, self._retry, self._keep)
        if self._is_done(period):
            return self._told(JobRun(DONE, key))
        hold = _acquire(Lock(self._caller, LOCK + self._name), self._waits, self._timeout)
        if hold is None:
            return self._told(JobRun(BUSY, key))
        try:
            with _Working(self._caller):
                start = self._begin(period, hold)
                if isinstance(start, str):
                    return self._told(JobRun(start, key))
                given = {name: value for name, value in (("key", key), ("hold", hold)) if name in names}
                try:
                    result = fn(*arguments, **keywords, **given)
                except BaseException as error:
                    self._count(FAILED)
                    try:
                        self._end(period, hold, start, repr(error))
                    except CoordError as problem:
                        _log.warning("job %r, %r: its failure could not be noted: %s", self._name, key, problem)
                    raise
                self._end(period, hold, start, None)
                return self._told(JobRun(RAN, key, result))
        finally:
            _release(hold)

    def _is_done(self, period: Period) -> bool:
        done, update = job_rules.check_done(period, self._read)
        if update is not None:
            try:
                self._commit(update, None)
            except CoordError as error:
                _log.info("job %r, %r: %s", period.name, period.key, error)
        return done

    def _begin(self, period: Period, hold: Hold) -> Start | str:
        while True:
            start = job_rules.begin(period, self._read, self._caller.name, timestamp())
            if isinstance(start, str):
                return start
            with suppress(Conflict):
                self._commit(start.update, hold)
                return start

    def _end(self, period: Period, hold: Hold, start: Start, error: str | None) -> None:
        """Record the end of the run. A success is retried until the hold is lost; a failure is tried once."""
        now = timestamp()
        while True:
            try:
                hold.check()
                self._commit(job_rules.end(period, self._read, start.record, error, now), hold)
                return
            except _MAY_PASS as problem:
                if error is not None:
                    raise
                _log.warning("job %r, %r: its end is not noted yet: %s", period.name, period.key, problem)
            except LockLost:
                # Its lease may come back with the session.
                if hold.lost.is_set() or error is not None:
                    raise
            hold.lost.wait(_PAUSE_SECONDS)

    def _told(self, run: JobRun) -> JobRun:
        self._count(run.outcome)
        return run

    def _count(self, outcome: str) -> None:
        loop = self._caller.loop
        if loop is not None:
            loop.post(partial(loop.engine.counters.job_called, outcome))

    def _read(self, path: str, linearizable: bool) -> tuple[Any, int]:
        entry = self._config.entry(path, linearizable=linearizable)
        return (None, 0) if entry is None else (entry.value, entry.revision)

    def _commit(self, update: Update, hold: Hold | None) -> None:
        with self._config.transaction() as transaction:
            if hold is not None:
                transaction.require(hold)
            for path, revision in update.revisions.items():
                transaction.require_revision(path, revision)
            for put in update.puts:
                transaction.put(put.key, put.value, ttl=put.ttl)


class _Working:
    """A job that runs, as `has_stopped` waits for it."""

    def __init__(self, caller: Caller) -> None:
        self._jobs = caller.jobs

    def __enter__(self) -> None:
        with self._jobs.condition:
            if self._jobs.over:
                raise ClosedError("the coordinator is being stopped, so no job begins")
            self._jobs.threads.append(threading.get_ident())

    def __exit__(self, *exception: object) -> None:
        with self._jobs.condition:
            self._jobs.threads.remove(threading.get_ident())
            self._jobs.condition.notify_all()


def end_work(caller: Caller, timeout: float) -> bool:
    """Before a coordinator stops: resign from all elections, let no job begin any more, and wait for the work of both.
    False: some goes on after `timeout` seconds, or is what calls this; then its lock has to be kept."""
    loop = caller.running_loop()
    deadline, jobs = loop.clock() + timeout, caller.jobs
    with jobs.condition:
        jobs.over = True
    stopped = not caller.elections or close_all(caller, timeout)
    with jobs.condition:
        if jobs.threads and threading.get_ident() not in jobs.threads:
            loop.wait_for(jobs.condition, lambda: not jobs.threads, max(0.0, deadline - loop.clock()))
        return stopped and not jobs.threads


@dataclass(slots=True, frozen=True)
class JobRecord:
    """What the group knows of a job under one key."""

    name: str
    key: str
    #: "running", "done" or "failed". A worker that died leaves "running".
    state: str
    #: How often it was begun.
    tries: int
    #: The coordinator that began it last.
    by: str
    #: Seconds since 1970, by that one's clock; `ended` is None while it runs.
    began: float
    ended: float | None
    error: str


def records(config: ConfigMap, name: str | None = None) -> list[JobRecord]:
    """Of one job, or of all, by name and key."""
    found = []
    for path, value in config.items(RECORDS if name is None else f"{RECORDS}{name}/"):
        job, key = job_of(path)
        if name in (None, job):
            found.append(JobRecord(job, key, **value))
    return found
