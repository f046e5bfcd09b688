"""Requests a lock for as long as it is wanted, and takes each resulting `Term` through its states.

Elections, the items of shard sets and their planners each own a `Campaign`. Other threads record what they want and
wait, and the loop's thread makes all transitions.

A term ends permanently when the lease expires, even if the session recovers. The work stops before the lock is
released, and the next term is not requested while a task of the previous one is running.

Any thread can end a term with `request_resignation`, or with `request_new_term` if the campaign continues. The loop's
thread then takes one of three paths:

    _cancel_request   The lock has not been granted, so the request is withdrawn.
    step_down         The lock is held. It is released when the tasks and the `leader_only` calls have ended.
    _lose_term        The lease or the hold has ended. After the tasks, `HoldState.lapse` frees any remaining hold.
"""

import math
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from functools import partial
from typing import Any, NamedTuple, Protocol

from coord._client.lease import JEOPARDY, Lease
from coord._client.lease import SUSPENDED as LEASE_SUSPENDED
from coord._client.lock_request import GRANTED, HELD, OVER, WAITING, LockRequest
from coord._client.loop import Loop
from coord._concurrency.strands import Procedure
from coord._concurrency.threads import BRIEF_WAIT_SECONDS, copy_error, strand_id
from coord._consensus.machine.commands import PRIORITY_MAX
from coord._features.elections.leadership import SUSPENDED, Leadership, calls_of, may_work
from coord._features.elections.stuck import StuckWork
from coord._features.elections.term import Cause, Event, State, Term, wait_until
from coord._features.locks.hold_state import CALLS_SECONDS, request_of, state_of
from coord._features.running.seen import next_moment
from coord._logs.logs import Log
from coord._platform.green_threads import is_gevent_patched
from coord._platform.scopes import Scope
from coord._platform.statements import InterruptSafeCondition
from coord.errors import CoordError, Moved, Unavailable

_log = Log("coord.locks")

#: Seconds that a campaign waits after a rejection, such as a full queue.
_REFUSED_SECONDS = 1.0
#: Seconds between two checks whether a former leader must give up its place at the head of the queue.
_BOOST_SECONDS = 1.0
#: Stands for the body of `run` or `lead` in `Term.tasks`.
_BODY = "body"

#: Wraps a procedure, so that it runs as a task of a term.
type Task = Callable[[Procedure[None]], Procedure[None]]


class Wording(NamedTuple):
    """How the start and the end of a term are logged."""

    level: int
    start_verb: str = "elected leader of"
    end_verb: str = "leads"


class Owner(Protocol):
    """Supplies the lock and the work of a campaign. All methods run on the loop's thread, and must not block."""

    def new_leadership(
        self, loop: Loop, notify: Callable[[LockRequest], None], ended: Callable[[str], None]
    ) -> Leadership:
        """Create the hold of the next term. See `Leadership` for the arguments."""

    def may_campaign(self) -> bool:
        """Return False to pause the campaign. Call `Campaign.reconsider` after a change. Any thread may call this."""
        return True

    def on_elected(self, term: Term) -> None:
        """Start the work."""

    def on_jeopardy(self, term: Term) -> None:
        """Handle an unacknowledged renewal while the term is LEADING."""
        return None

    def on_stopping(self, term: Term) -> None:
        """Handle a term that has left LEADING. This is the last chance to add a task."""
        return None

    def awaits_calls(self, term: Term) -> bool:
        """Return whether a DRAINING term must keep its lock for the running `leader_only` calls."""
        return False

    def on_activity_changed(self) -> None:
        """Handle a request that has just been sent, or a campaign that sends none for now."""
        return None

    def on_work_ended(self, term: Term) -> None:
        """Handle a term that is about to give up its lock."""
        return None

    def on_unwanted(self) -> None:
        """Clean up, because the lock is neither held nor wanted. Must be idempotent."""
        return None


class Campaign:
    """A series of terms under one lock."""

    def __init__(self, owner: Owner, name: str, stuck: StuckWork, wording: Wording, loop: Loop | None = None) -> None:
        """Create a campaign. Without `loop`, it sends nothing until `attach`."""
        self._owner = owner
        self._name = name
        self._stuck = stuck
        self._wording = wording
        self._reset(loop)

    def _reset(self, loop: Loop | None) -> None:
        self.loop = loop
        #: Guards the attributes below, and the term.
        self.condition = InterruptSafeCondition()
        self.is_wanted = False
        self.has_requested = False
        self.term: Term | None = None
        #: The latest lost term, which may keep the lock for its `leader_only` calls. See `HoldState.lapse`.
        self.lost_term: Term | None = None
        #: The `next_moment` at which a term last left LEADING.
        self.term_ended_at = -math.inf
        #: The group's latest rejection.
        self.refusal: CoordError | None = None
        self._logged_refusal = ""
        #: The error that stopped the member.
        self._error: CoordError | None = None
        self._is_backing_off = False
        self._watcher = partial(self.run_locked, self._on_lease_changed)

    def forget_parent(self) -> None:
        """Drop the parent's state in a forked child."""
        if (term := self.term) is not None:
            term.apply(Event.FORKED)
            if is_gevent_patched():
                term.leadership.stopping.set()  # the greenlets of its work continue in the child
        self._reset(None)

    def attach(self, loop: Loop) -> bool:
        """Use `loop` from now on. Return False if the work of a term from before a restart is still running."""
        if self.loop not in (None, loop):
            with self.condition:
                if self.term is not None:
                    return False
                self.lost_term = None
                self._error = None
                self.refusal = None
                self._is_backing_off = False
        self.loop = loop
        return True

    # ----------------------------------------------------------------------------------------------------------------
    # Requests and waits, for any thread.

    def leadership(self) -> Leadership | None:
        """Return the current leadership if new work may start under it, and None otherwise."""
        term = self.term
        if term is None or term.state is not State.LEADING or not may_work(term.leadership):
            return None
        return term.leadership

    def set_wanted(self, is_wanted: bool) -> None:
        """Record whether the lock is wanted. A request follows at the next `reconsider`."""
        self.is_wanted = is_wanted

    def request_resignation(self, cause: Cause, successor: str = "") -> Term | None:
        """Stop wanting the lock, without waiting. Return the term that will end."""
        with self.condition:
            self.is_wanted = False
            term = self.term
            loop = self.loop
            if term is not None and term.state is not State.CAMPAIGNING:
                term.leadership.stopping.set()  # immediately, so that the leader starts no new work
            if loop is None:
                self._owner.on_unwanted()
            self.condition.notify_all()
        if loop is not None:
            loop.post(partial(self.run_locked, self._step_down_or_cancel, term, cause, successor))
        return term

    def request_new_term(self, term: Term, *, has_failed: bool = False) -> None:
        """End a term whose work cannot continue, and campaign again. With `has_failed`, wait `session_ttl` first."""
        term.has_failed |= has_failed
        term.leadership.stopping.set()  # immediately, so that `Election.run` does not reuse the term
        term.loop.post(partial(self.run_locked, self._step_down_or_lose, term))

    def is_answered(self, grants_by: float = -math.inf) -> bool:
        """Return whether the group has granted or queued the request, or no request is about to be sent.

        A queued request does not count if the group is about to grant its first locks. That is the case while a new
        group has no epoch, or if its gate opens before the time `grants_by`.
        """
        if (term := self.term) is None:
            return not self.is_active
        if term.state is not State.CAMPAIGNING:
            return True
        is_queued = request_of(term.leadership).state == WAITING
        return is_queued and not term.loop.local.requests.expects_first_grants(term.loop.clock(), grants_by)

    def await_answer(self, loop: Loop, seconds: float, grants_by: float = -math.inf) -> None:
        """Wait until `is_answered`, for at most `seconds`."""
        with suppress(Unavailable):
            loop.when(lambda: self.is_answered(grants_by) or None, loop.clock() + seconds)

    def enter_body(self, loop: Loop, body: Scope, seconds: float) -> Term | None:
        """Wait for a term, and make the body of `run` or `lead` one of its tasks.

        Returns None on timeout or after a resignation. Raises Moved, or the error that stopped the member.
        """

        def final_error() -> CoordError | None:
            return self._error or (self.refusal if isinstance(self.refusal, Moved) else None)

        def is_decided() -> bool:
            term = self.term
            leads = term is not None and term.state is State.LEADING and not term.leadership.stopping.is_set()
            return leads or not self.is_wanted or final_error() is not None

        with self.condition:
            if not wait_until(loop, self.condition, is_decided, seconds) or not self.is_wanted:
                return None
            if (error := final_error()) is not None:
                raise copy_error(error)
            if (term := self.term) is not None:
                term.body = body
                term.tasks.add(_BODY)
            return term

    def leave_body(self, term: Term) -> None:
        """Undo `enter_body`, even if that was interrupted. Idempotent."""
        with self.condition:
            term.body = None
        if _BODY in term.tasks:
            term.loop.post(partial(self.run_locked, self._on_task_ended, term, _BODY))

    @contextmanager
    def as_task(self, term: Term, task: object) -> Iterator[None]:
        """Make the block a task of `term`. Never blocks, so the block must check `stopping` before it starts work."""
        thread = strand_id()
        term.tasks.add(task)
        term.threads.append(thread)
        try:
            yield
        finally:
            term.threads.remove(thread)
            term.loop.post(partial(self.run_locked, self._on_task_ended, term, task))

    # ----------------------------------------------------------------------------------------------------------------
    # On the loop's thread. The methods after `run_locked` must be called through it, or from a method of `Owner`.

    def apply_wanted(self, is_wanted: bool) -> None:
        """Request or give up the lock, for an owner that makes this decision on the loop's thread."""
        if is_wanted != self.is_wanted:
            self.is_wanted = is_wanted
            self.run_locked(self._step_down_or_cancel, None if is_wanted else self.term, Cause.RESIGNATION, "")

    def run_locked(self, act: Callable[..., None], *arguments: Any, timeout: float = BRIEF_WAIT_SECONDS) -> None:
        """Call `act` with the condition held, and wake the waiting threads.

        If the condition is busy, retry later, because a signal handler may have interrupted its holder and be waiting
        for this thread.
        """
        loop = self.loop
        if loop is None or (arguments and isinstance(arguments[0], Term) and arguments[0].state is State.INHERITED):
            return  # under gevent, the parent's loop and hooks continue in a forked child until they end
        if self.condition.acquire(timeout=timeout):
            try:
                act(*arguments)
            finally:
                self.condition.notify_all()
                self.condition.release()
        elif loop.local.failure is not None:
            # The loop has stopped and runs no more timers.
            loop.dispatcher.run(partial(self.run_locked, act, *arguments, timeout=-1))
        else:
            # Retries do not block, because several blocking retries would starve the loop.
            loop.later(BRIEF_WAIT_SECONDS, partial(self.run_locked, act, *arguments, timeout=0))

    def new_task(self, term: Term) -> Task:
        """Add a task that the term waits for. Exactly one of its procedures must be run, on any thread."""
        task = object()
        term.tasks.add(task)

        def wrap(procedure: Procedure[None]) -> Procedure[None]:
            with self.as_task(term, task):
                yield from procedure

        return wrap

    def reconsider(self, successor: str = "") -> None:
        """Request the lock if it is wanted, or give it up if `Owner.may_campaign` has become false."""
        is_paused = self.is_wanted and not self._owner.may_campaign()
        self._step_down_or_cancel(self.term if is_paused else None, Cause.PAUSE, successor)

    def _step_down_or_cancel(self, term: Term | None, cause: Cause, successor: str) -> None:
        """End `term`, if any, and then `_advance`. A request keeps its place in the queue if it is wanted again."""
        if term is not None and term.state is not State.CAMPAIGNING:
            self.step_down(term, cause, successor)
        elif term is not None and not (self.is_wanted and self._owner.may_campaign()):
            self._cancel_request(term)
        self._advance()

    # -- between terms

    @property
    def is_active(self) -> bool:
        """Whether the lock is wanted, and nothing delays the campaign. Any thread may read this."""
        return self.is_wanted and not self._is_backing_off and self._error is None and self._owner.may_campaign()

    def _advance(self, boost: int = 0) -> None:
        """Request the next term or clean up, unless a term is in progress. `boost` is added to the priority."""
        if self.term is not None or (loop := self.loop) is None:
            return
        if not self.is_wanted:
            self._owner.on_unwanted()
        elif self.is_active:
            term = Term(loop, self.condition)
            notify = partial(self.run_locked, self._on_response, term)
            term.leadership = self._owner.new_leadership(loop, notify, partial(self.run_locked, self._lose_term, term))
            self.term = term
            self.has_requested = True
            request = request_of(term.leadership)
            request.priority = min(request.priority + boost, PRIORITY_MAX)
            loop.local.requests.acquire(request)
        self._owner.on_activity_changed()

    def _forget_term(self, term: Term, backoff: float = 0.0, boost: int = 0) -> None:
        """Forget an ENDED term, and campaign again after `backoff` seconds."""
        self.term = None
        self._error = term.loop.local.failure
        if backoff:
            self._is_backing_off = True
            term.loop.later(backoff, partial(self.run_locked, self._end_backoff))
        self._advance(boost)

    def _end_backoff(self) -> None:
        self._is_backing_off = False
        if isinstance(self.refusal, Moved):
            self.refusal = None  # the move may have been undone
        self._advance()

    # -- leaving CAMPAIGNING

    def _on_response(self, term: Term, request: LockRequest) -> None:
        loop = term.loop
        if request.outcome != GRANTED:
            self._on_refused(term, request.error)
        elif not self.is_wanted:
            self._cancel_request(term)  # a caller has resigned, and `_step_down_or_cancel` has not run yet
        elif term.succeeds_lapse_at is not None:
            loop.engine.check_outage(term.succeeds_lapse_at, partial(self.run_locked, self._on_outage_checked, term))
        elif term.apply(Event.GRANTED):
            self._logged_refusal = ""
            loop.local.own.watchers.append(self._watcher)
            _log.log(
                self._wording.level,
                "%s: %s %r, token %d",
                loop.name,
                self._wording.start_verb,
                self._name,
                request.token,
                election=self._name,
                token=request.token,
            )
            self._owner.on_elected(term)
            if request.lease is not None:
                self._on_lease_changed(request.lease, request.lease.state(loop.engine.now))

    def _on_outage_checked(self, term: Term, was_outage: bool) -> None:
        """Start a term that was granted ahead of the other candidates, or pass the lock on to them."""
        term.succeeds_lapse_at = None
        if was_outage and term.loop.local.failure is None:
            self._on_response(term, request_of(term.leadership))
        else:
            self._cancel_request(term)

    def _on_refused(self, term: Term, error: CoordError | None) -> None:
        if not term.apply(Event.WITHDRAWN):
            return
        self.refusal = error
        if term.loop.local.failure is None and str(error) != self._logged_refusal:
            self._logged_refusal = str(error)
            message = "%s: the campaign for election %r was refused and will be retried: %s"
            _log.warning(message, term.loop.name, self._name, error)
        self._forget_term(term, _REFUSED_SECONDS)

    def _cancel_request(self, term: Term) -> None:
        if term.apply(Event.WITHDRAWN):
            term.loop.local.requests.abandon(request_of(term.leadership))
            state_of(term.leadership).retire()
            self._forget_term(term)

    # -- leaving LEADING

    def _on_lease_changed(self, lease: Lease, state: str) -> None:
        term = self.term
        if term is None or not term.keeps_lock or lease is not request_of(term.leadership).lease:
            return
        if state == LEASE_SUSPENDED:
            self._lose_term(term, SUSPENDED)
        elif state == JEOPARDY and term.state is State.LEADING:
            self._owner.on_jeopardy(term)

    def _step_down_or_lose(self, term: Term) -> None:
        if term.leadership.held():
            self.step_down(term, Cause.FAILURE)
        elif term.may_have_tasks:
            term.loop.local.requests.end_if_run_out(request_of(term.leadership), term.loop.clock())
            self._lose_term(term, SUSPENDED)

    def step_down(self, term: Term, cause: Cause, successor: str = "") -> None:
        """Signal the work to stop, and then release the lock to the owner `successor`, if that is waiting."""
        if term.state is not State.LEADING:
            return
        term.cause = cause
        term.successor = successor
        self._signal_work(term, Event.STEP_DOWN, cause.reason)
        self._check_tasks(term)
        if cause is Cause.TRANSFER:
            self._stuck.monitor(term)
        elif calls_of(term.leadership):
            self._stuck.monitor_calls(term)

    def _lose_term(self, term: Term, reason: str) -> None:
        if not term.keeps_lock:
            self._cancel_request(term)  # `run_locked` may have delayed the grant until after the loss
            return
        self.lost_term = term
        state_of(term.leadership).lose(SUSPENDED)
        if term.state is State.LEADING:
            if reason == SUSPENDED and _was_healthy(term):
                term.lapsed_at = state_of(term.leadership).lease.valid_until
            self._signal_work(term, Event.EXPIRED, reason)
        else:
            term.apply(Event.EXPIRED)
        self._check_tasks(term)
        self._stuck.monitor(term)

    def _signal_work(self, term: Term, event: Event, reason: str) -> None:
        # The moment and the reason are set first, because other threads read the state without the condition.
        self.term_ended_at = next_moment()
        term.reason = reason
        term.stopping_since = term.loop.clock()
        term.apply(event)
        term.leadership.stopping.set()
        self._owner.on_stopping(term)

    # -- giving up the lock

    def _on_task_ended(self, term: Term, task: object) -> None:
        term.tasks.discard(task)
        self._check_tasks(term)

    def _check_tasks(self, term: Term) -> None:
        if term.tasks or not term.apply(Event.TASKS_ENDED):
            return
        state_of(term.leadership).retire()  # sets `lost`, which cancels the async `leader_only` calls
        if term.state is State.DRAINING:
            self._check_calls(term)
            return
        self._owner.on_work_ended(term)
        # If only the lease expired, the session may have recovered and still hold the lock.
        request = request_of(term.leadership)
        if term.lapsed_at is not None and request.state == HELD and self.is_active and not term.has_failed:
            self._queue_first(term, request)
        else:
            state_of(term.leadership).lapse(calls_of(term.leadership))
            self._log_and_forget(term)

    def _queue_first(self, term: Term, request: LockRequest) -> None:
        """Queue ahead of the candidates with the same priority, and only then give up the lock.

        After an outage, the group treats every session as alive for another `session_ttl`. It would elect a candidate
        whose host is still away, and then wait for that session and the lock-delay. Whether the whole group was
        unavailable, or only this process was partitioned, is unknown until the grant. See `_on_outage_checked`.
        """
        self._log_and_forget(term, boost=1)
        state_of(term.leadership).lapse(calls_of(term.leadership))
        if self.term is not None:
            self.term.succeeds_lapse_at = term.lapsed_at
            self._end_boost(self.term, request)

    def _end_boost(self, term: Term, former: LockRequest) -> None:
        """Queue again with the ordinary priority, if the `former` hold has not passed to the request of `term`."""
        if term.state is not State.CAMPAIGNING:
            return
        if former.state == OVER and request_of(term.leadership).state == WAITING:
            self._cancel_request(term)
        else:
            term.loop.later(_BOOST_SECONDS, partial(self.run_locked, self._end_boost, term, former))

    def _check_calls(self, term: Term) -> None:
        if term.state is State.DRAINING and calls_of(term.leadership) and self._owner.awaits_calls(term):
            term.loop.later(CALLS_SECONDS, partial(self.run_locked, self._check_calls, term))
        elif term.apply(Event.CALLS_ENDED):
            self._owner.on_work_ended(term)
            done = partial(self.run_locked, self._on_released, term)
            term.loop.local.requests.release(request_of(term.leadership), done, term.successor)

    def _on_released(self, term: Term, reply: object) -> None:
        if term.apply(Event.RELEASED):
            self._log_and_forget(term)

    def _log_and_forget(self, term: Term, boost: int = 0) -> None:
        engine = term.loop.engine
        with suppress(ValueError):
            engine.own.watchers.remove(self._watcher)
        # The token makes each term's message unique, so that the log's rate limit does not hide it.
        _log.log(
            self._wording.level,
            "%s: no longer %s %r: %s (token %d)",
            term.loop.name,
            self._wording.end_verb,
            self._name,
            term.reason,
            request_of(term.leadership).token,
            election=self._name,
            reason=term.reason,
        )
        self._forget_term(term, engine.options.session_ttl if term.has_failed else 0.0, boost)


def _was_healthy(term: Term) -> bool:
    """Return whether the lease has run out although this process was running and healthy. Runs on the loop's thread."""
    engine = term.loop.engine
    return not state_of(term.leadership).lease.late and engine.now < engine.own.beat_by
