"""Acquires the locks of a run, and decides for how long a call waits for them. Threads and tasks share these steps.

A run normally holds the job's lock exclusively. With `lock_per_key`, it holds that lock in shared mode, and then the
lock of its key. The two modes therefore exclude each other, whichever release a worker runs.
"""

from collections.abc import Callable, Generator
from contextlib import suppress
from functools import partial
from typing import Any, NamedTuple

from coord._client.remote.engine import Remote
from coord._consensus.machine.values import encode_value
from coord._consensus.names import job_lock, shown_job
from coord._durations import deadline_after, time_left
from coord._extensions.jobs.records import DONE, RUNNING
from coord._extensions.jobs.resumption import NewLocks, awaits_survivor
from coord._extensions.jobs.rules import Period
from coord._extensions.jobs.store import CoordinatorStore
from coord._features.calls.caller import Caller
from coord._features.locks.hold import Hold
from coord._features.locks.hold_state import state_of
from coord._features.locks.lock import Lock, abandon
from coord._features.locks.skipping import skipping
from coord._features.locks.timeouts import gate_notice
from coord._features.running.enclosing import is_inside_work
from coord._features.usage.arguments import FOREVER, timeout_seconds
from coord._member.replica import Replica
from coord._records.job_state import read_run
from coord.errors import Unavailable

#: Seconds that a new group may need before it grants locks.
_READY_SECONDS = 1.0
#: The longest pause between two attempts.
_POLL_SECONDS = 1.0


class Acquire(NamedTuple):
    lock: Lock
    timeout: float


class Sleep(NamedTuple):
    seconds: float


#: A function may block until the group responds.
type Step = Acquire | Sleep | Callable[[], Any]


class Admission:
    """One call's attempt to get the locks of its run."""

    def __init__(self, caller: Caller, store: CoordinatorStore, period: Period, new_locks: NewLocks) -> None:
        self._caller = caller
        self._store = store
        self._period = period
        self._new_locks = new_locks
        self._locks: list[Lock] = []
        self._deadline = FOREVER
        #: The part of the timeout that `await_start` has left, if that was called.
        self._left_after_start: float | None = None
        #: For an item of a set: the hold of its first lock, if the timer has already acquired that.
        self.slot: Hold | None = None
        #: Returns whether a waiting call gives up instead of queueing for a busy lock. May block.
        self.gives_up: Callable[[], bool] | None = None
        #: Whether `default_timeout` replaces an endless timeout.
        self.needs_limit = False
        #: After the last step: all holds of the run, or none if the job is busy.
        self.holds: list[Hold] = []

    def retries_start(self, timeout: float | None) -> bool:
        """Return whether the call has to start the coordinator, with a timeout that is long enough for retries."""
        return self._caller.lifecycle.retries_start_within(timeout_seconds(timeout, self._caller.default_timeout))

    def await_start(self, timeout: float | None) -> None:
        """Start the coordinator within the call's timeout. The first read would allow only `default_timeout`."""
        self._left_after_start = self._caller.await_start(timeout)

    def acquire(self, waits: bool, timeout: float | None) -> None:
        """Perform the `steps` on this thread."""
        steps = self.steps(waits, timeout)
        result: object = None
        with suppress(StopIteration):
            while True:
                step = steps.send(result)
                if isinstance(step, Acquire):
                    result = step.lock.acquire(timeout=step.timeout)
                elif isinstance(step, Sleep):
                    self._store.sleep(step.seconds)
                else:
                    result = step()

    def steps(self, waits: bool, timeout: float | None) -> Generator[Step, Any]:
        """Yield the actions to perform, and receive their results. Call `abandon` after an exception.

        `waits` is whether the call waits for another worker's run. `timeout` limits all waits. Raises Unavailable if
        the group does not respond or grants no locks, because "busy" would hide that no other worker is running the
        job either.
        """
        if self._left_after_start is not None:
            timeout = self._left_after_start
        seconds = timeout_seconds(timeout, self._caller.default_timeout)
        if self.needs_limit and seconds == FOREVER:
            seconds = self._caller.default_timeout
        self._deadline = deadline_after(self._store.clock(), seconds)
        while holds := (yield from self._acquire_all(waits)):
            # The session may have ended during the wait for the last lock.
            if any(state_of(hold).has_ended for hold in holds[:-1]):
                self.abandon()
                continue
            is_after_outage = self._store.loop.local.own.recovered_at is not None
            if not (is_after_outage and (yield partial(awaits_survivor, self._caller, self._store, self._period))):
                self.holds = holds
                return
            if not (waits and self._seconds_left()):
                break
            self.abandon()
            yield Sleep(min(_POLL_SECONDS, self._seconds_left()))
        self.abandon()

    def abandon(self) -> None:
        """Give up all requests and holds. Idempotent, and never blocks."""
        for lock in reversed(self._locks):
            abandon(lock)

    def _acquire_all(self, waits: bool) -> Generator[Step, Any, list[Hold]]:
        # A run that calls its job for another key must not queue behind an exclusive request, which waits for that run.
        self._locks = self._new_locks(int(self._period.has_own_lock and is_inside_work()))
        holds = [] if self.slot is None or state_of(self.slot).has_ended else [self.slot]
        for lock in self._locks[len(holds) :]:
            hold = yield from (self._queue(lock) if waits else self._try(lock))
            if hold is None:
                if notice := gate_notice(self._caller):
                    raise Unavailable(f"{self._failure}. {notice}")
                return []
            holds.append(hold)
        return holds

    def _queue(self, lock: Lock) -> Generator[Step, Any, Any]:
        """Wait for `lock` and return the hold, or None after the timeout or if the call `gives_up`."""
        if self.gives_up is None:
            return (yield self._wait_for(skipping(lock, self._failure)))
        if (hold := (yield Acquire(lock, 0))) is not None or (yield self.gives_up):
            return hold
        return (yield self._wait_for(lock))  # the group has already refused the lock

    def _try(self, lock: Lock) -> Generator[Step, Any, Any]:
        """Acquire `lock` and return the hold, unless that means waiting for a run that the call should skip."""
        while (hold := (yield Acquire(lock, 0))) is None:
            delay = self._store.loop.local.requests.gate.remaining(self._store.clock())
            if delay and (yield partial(waits_after_restart, self._caller)):
                if not self._seconds_left():
                    return None
                yield Sleep(min(delay, _POLL_SECONDS, self._seconds_left()))
                continue
            info = yield lock.describe
            if not (info.holders or info.waiting or info.delay):
                # A new group briefly refuses even free locks.
                return (yield Acquire(skipping(lock, self._failure), _READY_SECONDS))
            if lock.shared and not (yield self._is_key_handled):
                return (yield self._wait_for(lock))  # a worker without `lock_per_key` is running another key
            return None
        return hold

    @property
    def _failure(self) -> str:
        return f"Job {shown_job(self._period.name)} was not started"

    def _wait_for(self, lock: Lock) -> Acquire:
        return Acquire(lock, -1 if self._deadline == FOREVER else self._seconds_left())

    def _seconds_left(self) -> float:
        return time_left(self._deadline, self._store.clock())

    def _is_key_handled(self) -> bool:
        """Return whether the job's lock was refused because of a run for this call's own key."""
        store = self._store
        period = self._period
        # The holder publishes its key with the lock, because it may not have written its record yet.
        if (info := self._caller.view.leader_info(job_lock(period.name))) and info.value == encode_value(period.key):
            return True
        holder = store.holder(period.name)
        if (run := read_run(period.path, *store.read(period.path, False))) is None:
            return False
        is_interrupted = holder is None and run.summary.state == RUNNING
        return run.summary.state == DONE or run.belongs_to(holder) or is_interrupted


def waits_after_restart(caller: Caller) -> bool:
    """Return whether a job waits while the group delays all grants. May block until the group responds.

    On one machine and on PostgreSQL, the delay starts with the first process after a restart. A daily script would be
    refused every time.
    """
    engine = caller.running_loop().engine
    if isinstance(engine, Remote):
        is_elastic = "ttl_max" in engine.connection.settings
    else:
        is_elastic = isinstance(engine, Replica) and engine.elastic is not None
    return not is_elastic and len(caller.status().members) <= 1
