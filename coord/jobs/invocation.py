"""The steps of a single job invocation, shared by `Coordinator.once` and `coord.aio`.

A lock prevents a job's runs from overlapping. The start and the end of a run are recorded in transactions that require
the hold, so a worker that was paused beyond its lease cannot record anything. `coord.jobs.rules` decides what is
recorded.
"""

from __future__ import annotations

import os
import threading
from collections.abc import Callable
from functools import partial
from typing import TYPE_CHECKING, Any

from coord.api.config_map import ConfigMap
from coord.api.hold import Hold, end_of, give_up
from coord.api.lock import Lock, gate_notice
from coord.errors import (
    AlreadyHeld,
    ClosedError,
    Conflict,
    CoordError,
    LockLost,
    OutcomeUnknown,
    QueueFull,
    QuotaExceeded,
    Unavailable,
)
from coord.jobs import rules
from coord.jobs.cleanup import commit_start
from coord.jobs.key_history import KeyHistory, KeyUse
from coord.jobs.records import BUSY, DONE, FAILED, GIVEN_UP, LOCK, RAN, RUNNING
from coord.system.clock import clock
from coord.system.logs import Log

if TYPE_CHECKING:
    from coord.calls.caller import Caller, Jobs

_log = Log("coord.jobs")

#: Seconds that a new group may need before it grants locks.
_READY_SECONDS = 1.0
#: Seconds between attempts to record a success.
_PAUSE_SECONDS = 1.0
#: Higher than the limit on per-job metrics, because patterns may group several jobs.
_DECLARED_MAX = 1000
_TRANSIENT = (Unavailable, OutcomeUnknown, QueueFull, QuotaExceeded)


class JobInvocation:
    """A single invocation of a job.

    The steps are `is_done`, acquiring the lock `lock_name`, `enter`, `begin`, the job's function, and `finish`. The
    caller acquires the lock and calls the function on its own thread or task, because these steps may take arbitrarily
    long.

    Steps may run on different threads. Unless stated otherwise, they block until the group responds.
    """

    #: Both are set by `enter`. A restart of the coordinator replaces its `Jobs`, so the run keeps the one it is in.
    _hold: Hold
    _jobs: Jobs

    def __init__(self, caller: Caller, period: rules.Period, history: KeyHistory | None = None) -> None:
        """Create a run. `history` holds the period keys that the job's key function returned earlier."""
        self.key = period.key
        self.lock_name = LOCK + period.name
        #: The value for `JobRun.outcome`, given the steps so far.
        self.outcome = BUSY
        self._caller, self._pid = caller, os.getpid()
        self._period, self._history = period, history
        self._key_use = KeyUse.NEW if history is None else history.observe(period.name, period.key)
        self._config = ConfigMap(caller)
        #: The record that `begin` has committed.
        self._record: dict[str, Any] | None = None
        #: A cancelled task calls `finish` while `begin` may be in flight on another thread.
        self._begin_lock = threading.Lock()
        #: The thread under which `stop` sees this run, from `enter` until `finish`.
        self._thread: int | None = None
        self._started_at = 0.0
        self._wall_clock: Callable[[], float] | None = None

    def is_done(self) -> bool:
        """Return whether the period is known to be done, without taking the lock. May renew its record."""
        check = rules.check(self._period, self._read, self._now(), self._key_use)
        if self._history is not None and not check.key_reused:
            self._history.accept(self._period.name, self.key)
        if check.done:
            self._renew(check)
            self.outcome = DONE
        return check.done

    def obstacle(self) -> str | None:
        """Return the reason why `begin` would not start the run (DONE, RESTING or GIVEN_UP), or None.

        This method takes no lock and writes nothing, so many workers can poll it.
        """
        stored = self._read(self._period.path, False)
        if not isinstance(record := stored[0], dict):
            return None
        reason = rules.obstacle(self._period, self._read, record, self._caller.view.local_member(), self._now())
        if reason == GIVEN_UP and record.get("state") == RUNNING:
            # The last attempt may be in progress. A run records its end before it releases the lock.
            is_running = Lock(self._caller, self.lock_name).describe().holders
            return None if is_running or self._read(self._period.path, True) != stored else GIVEN_UP
        return reason

    def grace(self) -> float:
        """Return how many more seconds to wait after the job's lock was refused.

        Return 0 if another worker is using the lock. Waiting can help because a new group
        briefly refuses even free locks.
        """
        lock = Lock(self._caller, self.lock_name).describe()
        return 0.0 if lock.holders or lock.waiting or lock.delay else _READY_SECONDS

    def check_gate(self) -> None:
        """Raise Unavailable if the lock was refused because the group does not grant locks yet. Never blocks.

        Reporting BUSY would hide that no other worker is running the job either.
        """
        if notice := gate_notice(self._caller):
            raise Unavailable(f"Job {self._period.name!r} was not started. {notice}")

    def check_not_inside(self, owner: object, timeout: float | None) -> None:
        """Raise AlreadyHeld if the job was called from inside itself and would deadlock.

        `owner` is the calling thread or task.
        """
        if timeout == -1 and (self.lock_name, owner) in self._caller.jobs.executing:
            raise AlreadyHeld(
                f"Job {self._period.name!r} was called from its own function, and would wait for itself. A job runs "
                "one period at a time. Run the other period after this run has finished."
            )

    def enter(self, hold: Hold, owner: object) -> None:
        """Take ownership of `hold`, and make `stop` wait for this run. Raises ClosedError during shutdown.

        Never blocks. Call `finish` or `abandon` afterwards, even after an exception. `owner` is the thread or task that
        runs the function.
        """
        self._hold, self._owner, self._jobs = hold, owner, self._caller.jobs
        with self._jobs.condition:
            if self._jobs.stopping:
                raise ClosedError(f"Job {self._period.name!r} was not started, because the coordinator is stopping.")
            self._thread = threading.get_ident()
            self._jobs.threads.append(self._thread)
            self._jobs.executing.add((self.lock_name, owner))

    def move_to(self, thread: int | None) -> None:
        """Record which thread is executing the run. Pass None so that `stop` no longer waits for it. Never blocks.

        A `stop` call on any other thread waits for the run. A `stop` call on `thread` does not, because it would
        deadlock.
        """
        with self._jobs.condition:
            if self._thread is None:
                return
            self._jobs.threads.remove(self._thread)
            self._jobs.executing.discard((self.lock_name, self._owner))
            self._thread = thread
            if thread is not None:
                self._jobs.threads.append(thread)
            self._jobs.condition.notify_all()

    def begin(self) -> bool:
        """Record the start of the run. Return False if the function must not be called."""
        with self._begin_lock:
            conflicted = None
            while True:
                self._hold.check()
                host = self._caller.view.local_member()
                start = rules.begin(self._period, self._read, self._caller.name, self._now(), host)
                if isinstance(start, str):
                    self._renew(rules.check(self._period, self._read, self._now(), self._key_use))
                    self.outcome = start
                    return False
                try:
                    commit_start(self._caller, self._period, partial(self._commit, start.update, self._hold))
                except Conflict:
                    if start.update.revisions == conflicted:
                        raise  # No other write came first, so a retry cannot help.
                    conflicted = start.update.revisions
                else:
                    self._record, self.outcome, self._started_at = start.record, RAN, clock()
                    return True

    def finish(self, error: BaseException | None) -> None:
        """Record the end of the run if it has started, and release the lock. `error` is the run's exception, if any.

        A failure gets one attempt to be recorded, and nothing is raised, because the caller is about to raise `error`.
        A success is retried until the hold is lost, and then LockLost is raised.
        """
        if os.getpid() != self._pid:
            # The function has forked, and this is the child. The run belongs to the parent.
            if error is None:
                self._hold.check()
            return
        with self._begin_lock:
            try:
                if self._record is not None:
                    self._count_run(failed=error is not None)
                if self._record is not None and error is None:
                    self._record_success(self._record)
                elif self._record is not None:
                    self._record_failure(self._record, error)
            finally:
                self.move_to(None)
                self._release()

    def abandon(self) -> None:
        """Release the lock in the background, and leave the record in the "running" state, as after a crash."""
        self.move_to(None)
        give_up(self._hold)

    def _now(self) -> float:
        # After a stop the coordinator has no running loop, but the end of a run must still fail with LockLost.
        self._wall_clock = self._wall_clock or self._caller.running_loop().wall_clock
        return self._wall_clock()

    def _renew(self, check: rules.Check) -> None:
        if check.key_reused and (self._history is None or self._history.reject(self._period.name, self.key)):
            _log.warning(rules.key_reused_warning(self._period))
        if check.renewal is not None:
            try:
                self._commit(check.renewal, None)
            except CoordError as error:
                _log.info(
                    "Could not renew the record of job %r for period %r, so it is still set to expire: %s",
                    self._period.name,
                    self.key,
                    error,
                )

    def _count_run(self, *, failed: bool) -> None:
        if failed:
            count(self._caller, FAILED)
        if (loop := self._caller.loop) is not None:
            loop.engine.counters.job_ran(self.lock_name, clock() - self._started_at, failed=failed)

    def _record_success(self, record: dict[str, Any]) -> None:
        now = self._now()
        while True:
            try:
                self._record_end(record, None, now)
                return
            except _TRANSIENT as problem:
                _log.warning(
                    "Job %r succeeded for period %r, but its success is not recorded yet: %s",
                    self._period.name,
                    self.key,
                    problem,
                )
            except LockLost:
                # A lease that has run out becomes valid again if the session survives.
                if end_of(self._hold):
                    raise
            self._hold.lost.wait(_PAUSE_SECONDS)

    def _record_failure(self, record: dict[str, Any], error: BaseException | None) -> None:
        if isinstance(error, SystemExit) and error.code in (0, None):
            _log.warning(
                "Job %r called sys.exit(0) in period %r. The run counts as failed, because SIGTERM handlers exit in "
                "the same way. Return from the function instead. For a click command, pass standalone_mode=False.",
                self._period.name,
                self.key,
            )
        try:
            self._record_end(record, repr(error), self._now())
        except CoordError as problem:
            _log.warning(
                "Job %r failed for period %r, and the failure could not be recorded: %s",
                self._period.name,
                self.key,
                problem,
            )

    def _record_end(self, record: dict[str, Any], error: str | None, now: float) -> None:
        self._hold.check()
        self._commit(rules.end(self._period, self._read, record, error, now), self._hold)

    def _release(self) -> None:
        try:
            self._hold.release()
        except CoordError as error:
            _log.info("Could not confirm that the lock of job %r was released: %s", self._period.name, error)
            give_up(self._hold)

    def _read(self, path: str, linearizable: bool) -> tuple[Any, int]:
        entry = self._config.entry(path, linearizable=linearizable)
        if entry is None:
            return None, 0
        self._report_record(path, entry.value)
        return entry.value, entry.revision

    def _commit(self, update: rules.Update, hold: Hold | None) -> None:
        with self._config.transaction() as transaction:
            if hold is not None:
                transaction.require(hold)
            for path, revision in update.revisions.items():
                transaction.require_revision(path, revision)
            for put in update.puts:
                transaction.put(put.key, put.value, ttl=put.ttl)
        for put in update.puts:
            self._report_record(put.key, put.value)

    def _report_record(self, path: str, value: object) -> None:
        loop = self._caller.loop
        if loop is not None and (listener := loop.engine.counters.record_listener) is not None:
            listener(path, value)


def declare(caller: Caller, name: str) -> None:
    """Register the job `name` so that it has metrics before its first run. Does not start the coordinator."""
    if name not in caller.job_names and len(caller.job_names) < _DECLARED_MAX:
        caller.job_names[name] = None
        if (loop := caller.loop) is not None and loop.running:
            loop.engine.counters.changed()


def count(caller: Caller, outcome: str) -> None:
    """Count a job invocation in the metrics."""
    loop = caller.loop
    if loop is not None:
        loop.engine.counters.job_called(outcome)
