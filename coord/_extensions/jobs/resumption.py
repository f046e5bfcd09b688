"""Keeps the locks of a run, and acquires them again if an outage ends the session of a worker that survives.

The attempt still counts if its record is unchanged once the locks are held again, because no other worker has then
started that period. `RunLosses` decides whether the attempt may have skipped work instead.
"""

from collections import deque
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from enum import Enum, auto
from functools import partial
from typing import NoReturn

from coord._client.lease import LAPSED, REVOKED
from coord._client.lock_request import GRANTED, LockRequest
from coord._client.stop_state import StopPhase
from coord._consensus.machine.commands import PRIORITY_MAX
from coord._consensus.names import shown_job
from coord._extensions.jobs import rules
from coord._extensions.jobs.records import SURVIVOR_TTLS
from coord._extensions.jobs.store import CoordinatorStore
from coord._extensions.jobs.threads import start_thread
from coord._features.calls.caller import Caller, CallerVar
from coord._features.locks.hold import Hold
from coord._features.locks.hold_state import HoldState, request_of, state_of
from coord._features.locks.lock import Lock, new_request
from coord._features.running.seen import RunLosses
from coord._logs.logs import Log
from coord._records.job_keys import ended_paths
from coord._records.job_record import DONE, RunRecord
from coord.errors import Conflict, CoordError, LockLost, NotHeld, OutcomeUnknown, QueueFull, Unavailable

_log = Log("coord.jobs")

#: Returns new handles for the locks of a run, given their priority. They must be acquired in that order.
type NewLocks = Callable[[int], list[Lock]]

#: The longest pause between two attempts to resume a run or to record its result.
_PAUSE_SECONDS = 1.0
#: The records of this process's latest attempts that will not be resumed, so that its other calls need not wait.
_FORFEITED: CallerVar[deque[RunRecord]] = CallerVar(lambda: deque(maxlen=100), per_lifetime=True)


class RunState(Enum):
    #: The run's fenced commits use its latest holds.
    HOLDING = auto()
    #: The locks were lost, and have been requested again.
    REGAINING = auto()
    #: The attempt can no longer record anything.
    ENDED = auto()


class RunHolds:
    """The holds of one run. Any thread may call the methods, which do not block unless they say so."""

    def __init__(
        self, caller: Caller, store: CoordinatorStore, period: rules.Period, new_locks: NewLocks, holds: list[Hold]
    ) -> None:
        self._caller = caller
        self._store = store
        self._period = period
        self._new_locks = new_locks
        #: The latest holds, which may not be granted yet. `resume` passes this list to the store.
        self._latest = holds
        store.holds = holds
        #: The hold that the job's function receives.
        self.first = holds[-1]
        #: Whether an operator or the time limit has ended the run.
        self.is_revoked = False
        #: Whether `resume` has found that the group recorded the attempt's success, and only its response was lost.
        self.is_recorded = False
        #: Whether the function has ended with an exception.
        self.has_raised = False
        self._has_ended = False
        self._forfeited = _FORFEITED.get(caller)
        stop = store.loop.stop_state
        self.losses = RunLosses(
            store.loop,
            state_of(self.first).lease,
            lambda: stop.phase >= StopPhase.DRAINING,
            takes_hold=not period.is_resumable,
        )
        self._is_cancellable = False
        self._record = RunRecord({})
        self._on_revoked: Callable[[], None] = lambda: None
        self._changed = store.loop.event()

    @property
    def state(self) -> RunState:
        latest = self._latest
        # A hold also ends without `_on_lost` if the function releases it, or if it is lost before `watch`.
        if self._has_ended or (any(state_of(hold).has_ended for hold in latest) and latest is self._latest):
            return RunState.ENDED
        return RunState.HOLDING if latest is self._store.holds else RunState.REGAINING

    @property
    def hold(self) -> Hold:
        """The exclusive hold under which the run last started or resumed."""
        return self._store.holds[-1]

    @property
    def current(self) -> HoldState:
        return state_of(self.hold)

    @property
    def may_resume(self) -> bool:
        return not self._has_ended and self.losses.allows_new_hold

    def watch(self, record: RunRecord, on_revoked: Callable[[], None]) -> None:
        """Start to handle losses. The attempt has stored `record`. `on_revoked` is called on a thread of its own."""
        self._record = record
        self._on_revoked = on_revoked
        state_of(self.first).losses.run = self.losses
        self._watch_latest()

    @contextmanager
    def cancellable(self) -> Iterator[None]:
        """Mark a block whose task is cancelled when `stopping` of the first hold is set."""
        self._is_cancellable = True
        try:
            yield
        finally:
            self._is_cancellable = False
            if state_of(self.first).lost.is_set:
                self.losses.record_loss()
            if state_of(self.first).must_stop and self.losses.may_be_unfinished(self._store.clock()):
                self._forfeit()
                state_of(self.first).lose_if_overdue()

    def check(self) -> None:
        """Raise LockLost unless the attempt may record its result now."""
        if not self.losses.allows_new_hold and self.hold is not self.first:
            self.release_in_background()
            self.first.check()
        for hold in reversed(self._store.holds):
            hold.check()

    def may_be_unfinished(self) -> bool:
        """Return whether the function may have returned early. Blocks for at most the length of a lease."""
        loop = self._store.loop
        with suppress(CoordError):  # a coordinator that stops also ends the lease
            self.losses.await_verdict(loop)
        return self.losses.may_be_unfinished(loop.clock())

    def reject_unfinished(self) -> NoReturn:
        """End the attempt without a result, and raise LockLost."""
        self._forfeit()
        if state_of(self.first).has_ended:
            self.first.check()  # its error has the reason
        state_of(self.first).lose_if_overdue()
        raise LockLost(
            f"The run of job {shown_job(self._period.name)} for {self._period.label} does not count. Its "
            "function saw a lost lock, leadership or session during an outage, a pause, a transfer or a shutdown, so "
            "it may have returned early. It can run again if it has attempts left."
        )

    def pause(self) -> None:
        """Block until the holds may have changed, for at most a second."""
        self._changed.wait(_PAUSE_SECONDS)
        self._changed.clear()

    def revoke(self) -> None:
        """Mark the holds as revoked. Call `release_in_background` to release the locks."""
        self.is_revoked = True
        self._forfeit()
        _mark_lost(self._latest, REVOKED)

    def release_in_background(self) -> None:
        """Release the locks in the background. Idempotent."""
        self._forfeit()
        for hold in reversed(self._latest):
            state_of(hold).withdraw_or_release()

    def release(self) -> None:
        """Release the locks, and block until the group has confirmed that."""
        if self.state is not RunState.HOLDING:
            self.release_in_background()
            return
        self._has_ended = True
        try:
            for hold in reversed(self._latest):
                hold.release()
        except CoordError as error:
            if not isinstance(error, NotHeld):  # a loss has its own message
                _log.info(
                    "Could not confirm that the lock of job %s was released: %s", shown_job(self._period.name), error
                )
            self.release_in_background()

    def resume(self) -> None:
        """Try once to leave the state REGAINING. Blocks until the group responds, and may run on two threads."""
        if self.state is not RunState.REGAINING:
            return
        try:
            with suppress(Conflict, LockLost, OutcomeUnknown, QueueFull, Unavailable):
                self._resume(self._latest)
        except CoordError as error:
            self._refuse(f"the group refused a request: {error}")

    def _resume(self, holds: list[Hold]) -> None:
        period = self._period
        if not self.losses.allows_new_hold:
            self._refuse("its function may have noticed the loss")
            return
        store = CoordinatorStore(self._caller, loop=self._store.loop)
        store.holds = holds
        is_granted = all(hold.held() for hold in holds)
        stored, revision = store.read(period.path, True)
        record = RunRecord(stored)
        if not record.is_unchanged_since(self._record):
            self.is_recorded = record.state == DONE and record.is_same_attempt(self._record)
            self._refuse("its record has changed")
        elif any(store.read(path, False)[1] > revision for path in ended_paths(hold.name for hold in holds)):
            self._refuse("an operator has ended its session or its hold")
        elif is_granted:
            # Listings count a record as running only if it is newer than the grant.
            store.commit(rules.resume(period, store.read, stored, revision), fenced=True)
            if holds is self._latest and self.state is RunState.REGAINING:
                self._store.holds = holds
                if self.has_raised:
                    return
                _log.warning(
                    "Job %s has its lock again, and the result of its run for %s counts. A return counts as a "
                    "success, even if the function stopped early for a reason that coord cannot see: the application's "
                    "own flag, a check on another thread, a config key, or an error that the function caught. Give "
                    "such a function a `hold` parameter and check that hold, so that an interrupted run is repeated.",
                    shown_job(period.name),
                    period.label,
                )

    def _refuse(self, reason: str) -> None:
        if self.state is RunState.REGAINING:
            self.release_in_background()
            if not self.is_recorded:
                period = self._period
                _log.warning(
                    "The run of job %s for %s does not count, as %s.", shown_job(period.name), period.label, reason
                )

    def _forfeit(self) -> None:
        """End the attempt without a result."""
        if not self._has_ended:
            self._forfeited.append(self._record)
        self._has_ended = True

    def _watch_latest(self) -> None:
        """Avoid `Hold.on_lost`, because the callback thread may hang for the same reason as the job."""
        for hold in self._latest:
            request_of(hold).lost = partial(self._on_lost, hold)

    # -- on the loop's thread

    def _on_lost(self, hold: Hold, request: LockRequest, reason: str) -> None:
        if self._has_ended or hold not in self._latest:
            state_of(hold).lose(reason)
            return
        # The state must change first, because other threads read it as soon as they see the loss.
        self.is_revoked = reason == REVOKED
        lost = self._latest
        if not self.losses.allows_new_hold or self._is_cancellable or not self._is_outage(hold, reason):
            self._forfeit()
        else:
            # The priority puts this run before the waiting calls of all releases.
            locks = self._new_locks(PRIORITY_MAX)
            self._latest = [new_request(lock, self._store.loop, self._on_answer) for lock in locks]
        _mark_lost(lost, reason)
        for other in lost:
            if other is not hold:
                state_of(other).withdraw_or_release()
        if self.is_revoked:
            start_thread(self._store.loop, f"job-cancel {self._period.name}", self._on_revoked)
        elif self._latest is not lost:
            self._watch_latest()
            self._request_next()
        self._changed.set()

    def _is_outage(self, hold: Hold, reason: str) -> bool:
        loop = self._store.loop
        now = loop.clock()
        # A process that fails its health check is meant to lose its jobs.
        is_healthy = now < loop.local.own.beat_by
        return reason in ("expired", LAPSED) and state_of(hold).lease.was_interrupted(now) and is_healthy

    def _request_next(self) -> None:
        loop = self._store.loop
        unanswered = [request for request in map(request_of, self._latest) if not request.notified]
        if self._has_ended:  # another thread may have given up only the previous holds
            self.release_in_background()
        elif unanswered:
            loop.post(partial(loop.local.requests.acquire, unanswered[0]))
        else:
            start_thread(loop, f"job-resume {self._period.name}", partial(self._keep_resuming, self._latest))

    def _on_answer(self, request: LockRequest) -> None:
        if request not in map(request_of, self._latest):
            return
        if request.outcome == GRANTED:
            self._request_next()
        else:
            self._refuse(f"its lock was refused: {request.error}")
            self._changed.set()

    # -- on a thread of its own

    def _keep_resuming(self, holds: list[Hold]) -> None:
        self.resume()
        while holds is self._latest and self.state is RunState.REGAINING:
            self.pause()
            self.resume()
        self._changed.set()


def _mark_lost(holds: list[Hold], reason: str) -> None:
    for hold in holds:
        if request_of(hold).notified:
            state_of(hold).lose(reason)


def awaits_survivor(caller: Caller, store: CoordinatorStore, period: rules.Period) -> bool:
    """Return whether a run must not start yet, because the worker of an interrupted run may be reconnecting."""
    engine = store.loop.engine
    recovered_at = engine.own.recovered_at
    if recovered_at is None or store.clock() >= recovered_at + SURVIVOR_TTLS * engine.options.session_ttl:
        return False
    forfeited = _FORFEITED.get(caller).copy()
    displaced = rules.displaced(period, store.read)
    return any(not any(record.is_unchanged_since(own) for own in forfeited) for record in displaced)
