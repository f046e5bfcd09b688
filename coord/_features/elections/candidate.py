"""The state machine of an election candidate, which campaigns, leads and steps down on the loop's thread.

The candidate follows its request for the election's lock, and starts no thread until its first hook is called. A
leadership term ends permanently when the lease expires, even if the session recovers.

The work stops before the lock is released. While a hook or the body of `run` or `lead` is running, the candidate keeps
the lock and does not campaign for another term. The user-facing calls are in
`coord._features.elections.election`.
"""

from __future__ import annotations

import logging
import os
import threading
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from typing import TYPE_CHECKING, Any, Literal, Protocol

from coord._client.lease import JEOPARDY
from coord._client.lease import SUSPENDED as LEASE_SUSPENDED
from coord._client.lock_request import GRANTED, WAITING
from coord._features.calls.caller import Caller, CallerVar
from coord._features.calls.losses import next_moment
from coord._features.calls.transferred import record_transfer
from coord._features.elections.leadership import SUSPENDED, Leadership, calls_of, is_clean_exit, may_work
from coord._features.elections.term import Term
from coord._features.elections.transfers.responder import CANNOT_CAMPAIGN, IS_STOPPING, Incumbent, answer_transfers
from coord._features.jobs.stacks import stack_of
from coord._features.locks.closing import check_acquire, keep_for_calls
from coord._features.locks.held_work import NotStarted, working_under
from coord._features.locks.hold import lapse, request_of, retire
from coord._features.locks.lock import lock_delay
from coord._features.reserved_names import warn_if_reserved
from coord._features.work import AsyncHook, WorkCall
from coord._features.work_failures import STUCK_REPEAT_SECONDS, record_failure, record_stuck
from coord._platform import forks, logs
from coord._platform.callbacks import check_ignored, is_async, name_of
from coord._platform.green_threads import is_gevent_patched
from coord._platform.statements import InterruptSafeCondition
from coord._platform.threads import BRIEF_WAIT_SECONDS, coroutine_awaited_by, needs_caller
from coord._records.names import election_lock
from coord._records.work import Work
from coord.errors import CoordError, Moved, Unavailable

if TYPE_CHECKING:
    from coord._client.lease import Lease
    from coord._client.lock_request import LockRequest
    from coord._client.loop import Loop
    from coord._platform.threads import Dispatcher

_log = logs.Log("coord.locks")

ElectedHook = Callable[[Leadership], object]
RevokedHook = Callable[[Leadership, str], object]

#: Why a term ended, besides `SUSPENDED` and the reasons for which any hold is lost.
RESIGNED, CLOSED, FAILED = "resigned", "closed", "failed"

#: Exit status of a process that ends because its leader's work did not stop; EX_SOFTWARE.
_EXIT_STATUS = 70
#: Seconds that a candidate waits after a rejection, such as a full queue, before it campaigns again.
_REFUSED_SECONDS = 1.0
#: Seconds for which a hook may keep the later hooks waiting before this is logged.
_BLOCKING_SECONDS = 5.0
#: Seconds that `on_stuck="abort"` takes at most to record the failure and to flush the log.
LOG_FLUSH_SECONDS = 1.0
#: The part of that time that the record may take. The log is being written meanwhile.
_ABORT_RECORD_SECONDS = 0.8
#: Seconds between checks whether the `leader_only` calls of an ended term have returned.
_CALLS_SECONDS = 0.05
#: The maximum duration of one wait in seconds, and the value that means no limit.
_WAIT_SECONDS_MAX, FOREVER = 1e6, float("inf")

#: Guards `ELECTIONS`.
registering = forks.ForkGuard()


class ElectionHandle(Protocol):
    """The part of an `Election` that its `Candidate` uses."""

    name: str
    priority: int
    failures: int


#: The handles that are campaigning or leading, by election name.
ELECTIONS: CallerVar[dict[str, list[ElectionHandle]]] = CallerVar(dict, per_run=True)


class Candidate:
    """The state machine behind an `Election` handle."""

    #: The verbs used to log the start and the end of a term.
    _start_verb, _end_verb = "elected leader of", "leads"
    _log_level = logging.INFO
    #: The noun used for the holder when logging that its work did not stop.
    _noun = "leader"
    _answers_transfers = True

    def __init__(
        self,
        handle: ElectionHandle,
        caller: Caller,
        *,
        value: bytes,
        stop_timeout: float,
        on_stuck: Literal["log", "abort"] | Callable[[Leadership], object],
        lock_delay: float | None,
        ttl: float | None,
    ) -> None:
        """Create a candidate. While the candidate campaigns or leads, `handle` is listed in `ELECTIONS`."""
        self.name = handle.name
        self._handle = handle
        self._caller = caller
        self._value = value
        self._stop_timeout = stop_timeout
        self._on_stuck = on_stuck
        self._lock_delay = lock_delay
        self._ttl = ttl
        self.elected_hooks: list[ElectedHook] = []
        self.revoked_hooks: list[RevokedHook] = []
        self.jeopardy_hooks: list[ElectedHook] = []
        #: `volunteer` was called, so `leader_only` does not start its own campaign.
        self.volunteered = False
        self._reset()

    def _reset(self) -> None:
        """Initialize the state that a forked child does not inherit."""
        self._loop: Loop | None = None
        #: Guards all attributes below. The loop's thread makes the decisions, while other threads make requests and
        #: wait.
        self.condition = InterruptSafeCondition()
        #: The callback that the session calls when its lease changes.
        self._watcher = partial(self._run_locked, self._lease_changed)
        self.wanted = False
        #: Identifies the call of `run` or `lead` that is in progress, if any.
        self.occupied: object = None
        #: Whether that call campaigns again after its term has ended.
        self.call_repeats = False
        self.term: Term | None = None
        #: The `next_moment` at which the last term ended.
        self.term_ended_at = -FOREVER
        #: The candidate is backing off before it campaigns again.
        self._backing_off = False
        #: The group's latest rejection, and the error that stopped the member.
        self.refusal: CoordError | None = None
        #: The last refusal that was logged since this candidate was last elected.
        self._logged = ""
        self.error: CoordError | None = None
        self._has_warned_about_return = False
        #: The threads that are currently running hooks.
        self._working: list[int] = []
        self._executors: dict[str, Dispatcher] = {}

    # ----------------------------------------------------------------------------------------------------------------
    # Common to all threads.

    def leadership(self) -> Leadership | None:
        """Return the current leadership, or None if this candidate does not lead."""
        term = self.term
        if term is None or not term.elected or not may_work(term.leadership):
            return None
        return term.leadership

    @property
    def is_served(self) -> bool:
        """Whether the campaign is background work. `run` and `lead` are calls, so they work in any process."""
        return bool(self.elected_hooks) and not self.occupied

    @property
    def _is_paused(self) -> bool:
        return self.is_served and not self._caller.serving.active

    def serving_changed(self) -> None:
        term = self.term if self._is_paused else None
        if term is not None and term.elected and not term.ending:
            term.is_paused = True
            self._attached_loop.later(self._stop_timeout, partial(self._warn_if_calls_remain, term))
        self._run_locked(self._withdraw, term, RESIGNED, "")

    def _warn_if_calls_remain(self, term: Term) -> None:
        if self._awaits_calls(term) and not term.is_stopped:
            _log.warning(
                "%s has stopped serving, but a leader_only call of election %r is still running, so no other process "
                "can lead. Return from the function when `leadership.stopping` is set.",
                self._attached_loop.name,
                self.name,
            )

    def unserved(self) -> list[Work]:
        if not self.wanted or not self.is_served:
            return []
        lock = self._caller.view.lock(election_lock(self.name))
        owners = {each.owner for each in lock.holders} | {each.owner for each in lock.queue}
        return [] if owners - {self._caller.owner} else [Work("election", self.name)]

    def add_elected_hook(self, hook: ElectedHook, *, in_this_term: bool) -> None:
        self.elected_hooks.append(hook)
        if (loop := self._loop) is not None and self.wanted and os.getpid() == self._caller.pid:
            loop.post(partial(self._run_locked, self._hook_added, in_this_term))

    def forget_parent(self) -> None:
        """Drop the parent's state in a forked child, but keep the settings and hooks."""
        if (term := self.term) is not None:
            term.inherited = True
            if is_gevent_patched():
                term.leadership.stopping.set()  # the greenlets of its work continue in the child
        self._reset()

    def want(self) -> None:
        warn_if_reserved(self._caller, "election", self.name)
        self.wanted = True
        with registering.lock:
            handles = ELECTIONS.get(self._caller).setdefault(self.name, [])
            if self._handle not in handles:
                handles.append(self._handle)
        # After the registration, so that a concurrent stop either closes this candidate or is noticed here.
        if (loop := self._caller.loop) is not None and loop.is_closing:
            check_acquire(self._caller, election_lock(self.name))

    def attach(self, loop: Loop) -> None:
        if self._loop not in (None, loop) and not self._leave_old_loop():
            loop.later(_REFUSED_SECONDS, partial(self.attach, loop))
            return
        self._loop = loop
        # If the first hook crashes the process, the metrics must already know that this election needs a leader.
        loop.engine.counters.changed(urgent=True)
        loop.post(partial(self._caller.serving.add, self, loop))
        loop.post(partial(self._run_locked, self._advance))

    def _leave_old_loop(self) -> bool:
        """Drop the state of the previous run after a restart. Return False if the last term's work is still running."""
        with self.condition:
            if self.term is not None:
                return False
            self.error = self.refusal = None
            self._backing_off, self._executors = False, {}
            return True

    def wait_for(self, loop: Loop, condition: Callable[[], bool], seconds: float) -> bool:
        with self.condition:
            loop.wait_for(self.condition, condition, None if seconds == FOREVER else min(seconds, _WAIT_SECONDS_MAX))
            return condition()

    def await_answer(self, loop: Loop, seconds: float) -> None:
        """Wait until the group has either elected or queued this candidate."""

        def answered() -> bool | None:
            term = self.term
            if term is None:
                # No request has been sent yet. Keep waiting, unless the candidate is backing off or will never send
                # one.
                return self._backing_off or not self.wanted or self._is_paused or self.error is not None or None
            return term.elected or request_of(term.leadership).state == WAITING or None

        with suppress(Unavailable):
            loop.when(answered, loop.clock() + seconds)

    def give_up(self, reason: str, successor: str) -> bool:
        """Resign. Returns whether the work has stopped and the lock was released within `stop_timeout`."""
        loop, term = self.begin_resignation(reason, successor)
        return loop is None or term is None or self._wait_for_term_end(loop, term, self._stop_timeout)

    def begin_resignation(self, reason: str, successor: str) -> tuple[Loop | None, Term | None]:
        """Resign without waiting for the leader's work to stop."""
        if os.getpid() != self._caller.pid:
            # Raises ForkedError: the candidate belongs to the parent.
            self._caller.running_loop()
        with self.condition:
            self.wanted = False
            term, loop = self.term, self._loop
            if term is not None and term.elected:
                # Set immediately, so that the leader starts no new work.
                term.leadership.stopping.set()
            if loop is None:
                self._unregister()
            self.condition.notify_all()
        if loop is not None:
            loop.post(partial(self._run_locked, self._withdraw, term, reason, successor))
        return loop, term

    def let_calls_end(self) -> None:
        """Before a stop, keep the lock for the running `leader_only` calls."""
        term = self.term
        if term is not None and not term.finished and not term.expired:
            term.is_stopped = True
            keep_for_calls(self._caller, term.leadership, calls_of(term.leadership))

    def _wait_for_term_end(self, loop: Loop, term: Term, timeout: float) -> bool:
        """Block until the term has fully ended. Return False on timeout.

        Return False immediately if called from the leader's own work, which would otherwise wait for itself.
        """
        if self._is_called_by_work(term):
            return False
        if self.wait_for(loop, lambda: self.term is not term, timeout):
            return True
        if not term.finished:
            self._log_stuck(term, f"did not stop within {timeout:g} s, so the lock is kept", loop.name)
            self._list_as_stuck(term, "the leader resigned")
        return False

    def has_stopped(self, term: Term | None, timeout: float, waited: float = 0.0) -> bool:
        """Wait until the leader's work has stopped, apart from `leader_only` calls. Return False on timeout.

        waited: the seconds that the caller has already waited for other work, for the log.
        """
        loop = self._loop
        if term is None or loop is None or not term.elected:
            return True

        def has_stopped() -> bool:
            return term.finished or (term.is_stopped and bool(term.ending) and not term.tasks)

        if self._is_called_by_work(term) or loop.engine.failure is not None:
            # Do not wait if this thread is doing the work, or if the member has stopped and the lock is lost anyway.
            return term.finished
        if self.wait_for(loop, has_stopped, max(0.0, timeout)):
            return True
        self._log_stuck(term, f"did not stop within {round(waited + timeout, 2):g} s, so the lock is kept", loop.name)
        return False

    def leave_body(self, loop: Loop, term: Term) -> None:
        """Record that the body of `run` or `lead` has ended. Idempotent."""
        with self.condition:
            term.body = None
        if term.counts_body:
            loop.post(partial(self._run_locked, self._body_done, term))

    def _body_done(self, term: Term) -> None:
        if term.counts_body:
            term.counts_body = False
            self._task_done(term)

    def end_term_soon(self, loop: Loop, term: Term) -> None:
        """Mark the term as stopping now, and ask the background loop to end it.

        The mark keeps `Election.run` from reusing the term in the meantime.
        """
        term.leadership.stopping.set()
        loop.post(partial(self._run_locked, self._end_interrupted_term, term))

    def _is_called_by_work(self, term: Term) -> bool:
        """Return whether waiting for the term's work would deadlock, because that work needs the calling thread."""
        body = term.body
        if body is not None and (body.needs_this_thread() or needs_caller(body.thread.ident)):
            return True
        return any(thread == threading.get_ident() or needs_caller(thread) for thread in self._working[:])

    def _log_stuck(self, term: Term, what: str, member: str) -> None:
        _log.error("%s: the work of %s %r %s.\n%s", member, self._noun, self.name, what, self._stacks_of(term))

    def _stacks_of(self, term: Term) -> str:
        body = term.body
        threads = self._working if body is None else [*self._working, body.thread.ident]
        stacks = [stack_of(thread, coroutine_awaited_by(thread)) for thread in threads if thread is not None]
        if calls := calls_of(term.leadership).copy():
            stacks.append("A leader_only function has not returned.")
            stacks += dict.fromkeys(stack_of(thread, call) for call, thread in calls.items())
        return "\n".join(stacks)

    def _run_locked(self, act: Callable[..., None], *arguments: Any, timeout: float = BRIEF_WAIT_SECONDS) -> None:
        """Call `act` with the condition held. Runs on the loop's thread.

        If the condition is busy, retry later, because a signal handler may have interrupted its holder and be waiting
        for this thread.
        """
        loop = self._loop
        if loop is None or (arguments and isinstance(arguments[0], Term) and arguments[0].inherited):
            return  # under gevent, the parent's loop and hooks continue in a forked child until they end
        if self.condition.acquire(timeout=timeout):
            try:
                act(*arguments)
            finally:
                self.condition.release()
        elif loop.engine.failure is not None:
            # The loop has stopped and runs no more timers.
            loop.dispatcher.run(partial(self._run_locked, act, *arguments, timeout=-1))
        else:
            # Retries do not block, because several blocking retries would starve the loop.
            loop.later(BRIEF_WAIT_SECONDS, partial(self._run_locked, act, *arguments, timeout=0))

    # ----------------------------------------------------------------------------------------------------------------
    # On the loop's thread: campaigning.

    def _advance(self) -> None:
        """Campaign if `wanted` is set, and clean up otherwise. Does nothing while a term is in progress."""
        with self.condition:
            if self.term is not None:
                return
            if not self.wanted:
                self._unregister()
            elif not self._backing_off and self.error is None and not self._is_paused:
                self.term = self._new_term()
            term = self.term
        if term is not None:
            self._attached_loop.engine.requests.acquire(request_of(term.leadership))

    def _new_term(self) -> Term:
        term, loop = Term(), self._attached_loop
        term.leadership = self._new_leadership(
            self._caller,
            loop,
            self.name,
            partial(self._run_locked, self._on_response, term),
            partial(self._run_locked, self._expire, term),
            self._release,
            priority=self._handle.priority,
            delay=lock_delay(self._lock_delay, False, loop, self._ttl),
            ttl=self._ttl,
            value=self._value,
        )
        return term

    def _new_leadership(self, *arguments: Any, **keywords: Any) -> Leadership:
        return Leadership(*arguments, name=election_lock(self.name), **keywords)

    def _release(self) -> None:
        """Resign in response to a call of `Leadership.release`."""
        self.give_up(RESIGNED, "")

    def _on_response(self, term: Term, request: LockRequest) -> None:
        """Handle the response to the lock request, which was either granted or rejected."""
        if request.outcome != GRANTED:
            self._refused(term, request.error)
            return
        with self.condition:
            if term is not self.term or not self.wanted:
                # A caller has resigned meanwhile, and `_withdraw` has not run yet.
                withdrawn = True
            else:
                withdrawn, term.elected = False, True
            self.condition.notify_all()
        if withdrawn:
            self._abandon(term)
            return
        replica, self._logged = self._attached_loop.engine, ""
        replica.own.watchers.append(self._watcher)
        arguments = self._attached_loop.name, self._start_verb, self.name, request.token
        _log.log(self._log_level, "%s: %s %r, token %d", *arguments, election=self.name, token=request.token)
        if self._answers_transfers:
            step_down = partial(self._run_locked, self._step_down, term)
            incumbent = Incumbent(request, partial(self._why_not_transferable, term), step_down)
            term.stop_answering = answer_transfers(self._caller, self._attached_loop, incumbent)
        self._begin_work(term)
        if request.lease is not None:
            self._lease_changed(request.lease, request.lease.state(replica.now))

    def _begin_work(self, term: Term) -> None:
        if self.elected_hooks:
            self._run_hooks(term, "", self._call_elected)

    def _hook_added(self, in_this_term: bool) -> None:
        if self._is_paused:
            self.serving_changed()
        elif in_this_term and (term := self.term) is not None and term.elected and not term.ending:
            self._watch_hook(term)
            self._begin_work(term)

    def _refused(self, term: Term, error: CoordError | None) -> None:
        loop = self._attached_loop
        with self.condition:
            if term is not self.term:
                return
            self.term, self.refusal = None, error
            if loop.engine.failure is not None:
                self.error = loop.engine.failure
            self.condition.notify_all()
        if self.error is None:
            if str(error) != self._logged:
                self._logged = str(error)
                _log.warning(
                    "%s: the campaign for election %r was refused and will be retried: %s", loop.name, self.name, error
                )
            self._back_off(_REFUSED_SECONDS)
        self._advance()

    def _withdraw(self, term: Term | None, reason: str, successor: str) -> None:
        """Handle a resignation by ending the term, or the campaign if the term has not started."""
        if term is not None and term is self.term:
            if term.elected:
                if not term.ending:
                    term.successor = successor
                self._end_term(term, reason)
            elif not self.wanted or self._is_paused:
                self._abandon(term)
        self._advance()

    def _abandon(self, term: Term) -> None:
        """Discard a term that has not started, and withdraw its lock request."""
        self._attached_loop.engine.requests.abandon(request_of(term.leadership))
        retire(term.leadership)
        with self.condition:
            term.finished = True
            if self.term is term:
                self.term = None
            self.condition.notify_all()
        self._advance()

    def _back_off(self, seconds: float) -> None:
        self._backing_off = True
        self._attached_loop.later(seconds, partial(self._run_locked, self._end_backoff))

    def _end_backoff(self) -> None:
        self._backing_off = False
        if isinstance(self.refusal, Moved):
            self.refusal = None  # the move may have been undone
        self._advance()

    def _unregister(self) -> None:
        """Remove this candidate from its coordinator's list, because it is neither campaigning nor leading."""
        loop, seconds = self._loop, -1.0 if self._loop is None else BRIEF_WAIT_SECONDS
        lock = registering.lock
        if not lock.acquire(timeout=seconds):
            # See `_run_locked`.
            assert loop is not None
            loop.later(BRIEF_WAIT_SECONDS, partial(self._run_locked, self._advance, timeout=0))
            return
        try:
            elections = ELECTIONS.get(self._caller)
            handles = elections.get(self.name, [])
            if self._handle in handles:
                handles.remove(self._handle)
            # An empty list signals to `leader_only` that this process volunteered for the election and then resigned.
            if not handles and not self.volunteered:
                elections.pop(self.name, None)
        finally:
            lock.release()
        self._caller.serving.discard(self)
        executors, self._executors = self._executors, {}
        for executor in executors.values():
            executor.close()

    @property
    def _attached_loop(self) -> Loop:
        assert self._loop is not None, "not started"
        return self._loop

    # ----------------------------------------------------------------------------------------------------------------
    # On the loop's thread: leading.

    def _lease_changed(self, lease: Lease, state: str) -> None:
        term = self.term
        if term is None or not term.elected or term.expired or lease is not request_of(term.leadership).lease:
            return
        if state == LEASE_SUSPENDED:
            self._expire(term, SUSPENDED)
        elif state == JEOPARDY and self.jeopardy_hooks and not term.ending:
            self._run_hooks(term, " in jeopardy", self._call_jeopardy)

    def _why_not_transferable(self, term: Term) -> str:
        if term.ending or not self.wanted:
            return IS_STOPPING
        return CANNOT_CAMPAIGN if self.occupied and not self.call_repeats else ""

    def _step_down(self, term: Term, successor: str) -> None:
        """End the term at an operator's request. The candidate campaigns again afterwards."""
        if term.ending:
            return
        term.successor = successor
        term.is_transferred = True
        record_transfer(self._caller, self.name)
        self._end_term(term, RESIGNED)
        if not term.finished:
            self._monitor_stop(term)  # unlike a resignation, a transfer has no caller that would notice stuck work

    def _end_interrupted_term(self, term: Term) -> None:
        """End a term whose work was interrupted by an actual or apparent loss of leadership."""
        if term is self.term:
            if term.leadership.held():
                self._end_term(term, FAILED)
            else:
                self._attached_loop.engine.requests.end_if_run_out(
                    request_of(term.leadership), self._attached_loop.clock()
                )
                self._expire(term, SUSPENDED)

    def _expire(self, term: Term, reason: str) -> None:
        """End a term whose lease has expired. Another candidate may lead from now on."""
        if term.expired or term.finished:
            return
        term.expired = True
        lapse(term.leadership, SUSPENDED)
        self._end_term(term, reason)
        if not term.tasks:
            self._finish(term)  # a transfer may be waiting for `leader_only` calls
        if not term.finished:
            self._monitor_stop(term)

    def _end_term(self, term: Term, reason: str) -> None:
        """Signal the leader's work to stop. `_finish` runs once the work has stopped."""
        with self.condition:
            if term.ending:
                return
            self.term_ended_at = next_moment()
            term.ending = reason
            term.leadership.stopping.set()
            self.condition.notify_all()
        if self.revoked_hooks:
            self._run_hooks(term, "", self._call_revoked)
        if not term.tasks:
            self._finish(term)

    def _task_done(self, term: Term) -> None:
        with self.condition:
            term.tasks -= 1
            stopped = not term.tasks and bool(term.ending)
        if stopped:
            self._finish(term)

    def _finish(self, term: Term) -> None:
        """Release the lock after all work has stopped."""
        if self._awaits_calls(term):
            retire(term.leadership)  # tells the `leader_only` calls to stop, and cancels the async ones
            self.condition.notify_all()
            self._attached_loop.later(_CALLS_SECONDS, partial(self._run_locked, self._finish, term))
            return
        with self.condition:
            if term.finished:
                return
            term.finished = True
            self.condition.notify_all()
        term.stop_answering()
        leadership, requests = term.leadership, self._attached_loop.engine.requests
        retire(leadership)
        if term.expired:
            # If only the lease expired, the session may have recovered and still hold the lock.
            requests.lapse(request_of(leadership))
            self._on_released(term)
        else:
            requests.release(
                request_of(leadership), lambda reply: self._run_locked(self._on_released, term), term.successor
            )

    def _awaits_calls(self, term: Term) -> bool:
        """Return whether the lock must be kept for running `leader_only` calls."""
        if not calls_of(term.leadership) or term.expired or term.finished:
            return False
        return term.is_stopped or (self.wanted and (term.is_transferred or term.is_paused))

    def _on_released(self, term: Term) -> None:
        """Clean up after the lock was released or lost, and campaign again if `wanted` is set."""
        loop = self._attached_loop
        watchers = loop.engine.own.watchers
        if self._watcher in watchers:
            watchers.remove(self._watcher)
        # As in the line for the start, the token keeps the rate limit from hiding a term's end.
        arguments = loop.name, self._end_verb, self.name, term.ending, request_of(term.leadership).token
        message = "%s: no longer %s %r: %s (token %d)"
        _log.log(self._log_level, message, *arguments, election=self.name, reason=term.ending)
        with self.condition:
            if self.term is not term:
                return
            self.term = None
            if loop.engine.failure is not None:
                self.error = loop.engine.failure
            self.condition.notify_all()
        if term.failed:
            self._back_off(loop.engine.options.session_ttl)
        self._advance()

    # ----------------------------------------------------------------------------------------------------------------
    # Hooks, and work that does not stop.

    def _run_hooks(self, term: Term, order: str, call: Callable[[Term], None]) -> None:
        with self.condition:
            term.tasks += 1
            if order not in self._executors:
                self._executors[order] = self._attached_loop.executor(f"election {self.name}{order}")
            executor = self._executors[order]
        executor.run(partial(self._work, term, call))

    def _work(self, term: Term, call: Callable[[Term], None]) -> None:
        """Run `call` as one of the term's tasks. Runs on the hook thread."""
        thread, working, loop = threading.get_ident(), self._working, self._attached_loop
        with self.condition:
            working.append(thread)
        try:
            call(term)
        finally:
            with self.condition:
                working.remove(thread)
            loop.post(partial(self._run_locked, self._task_done, term))

    def _call_elected(self, term: Term) -> None:
        """Call the `on_elected` hooks that this term has not called yet, until one fails or the term is over."""
        loop = self._attached_loop
        started = loop.clock()
        check = partial(check_may_work, term.leadership)

        def failed(error: BaseException) -> None:
            term.failed = True
            loop.post(partial(self._run_locked, self._end_term, term, FAILED))
            self._record_failure(term, error, ran=loop.clock() - started, retry=loop.engine.options.session_ttl)

        while term.called < len(self.elected_hooks) and not term.failed:
            with self.condition:
                if not term.leadership.stopping.is_set() and not term.leadership.held():
                    # The loop has not noticed yet. The lease may recover, so end the term to get a new one.
                    self.end_term_soon(self._attached_loop, term)
                if term.ending or term.leadership.stopping.is_set():
                    term.skipped = not term.called
                    return
                term.hook = hook = self.elected_hooks[term.called]
                term.called += 1
            self._watch_hook(term)
            try:
                with working_under(term.leadership):
                    self._call_hook(hook, check, failed, term.leadership)
            except NotStarted:
                term.called -= 1
            finally:
                term.hook = None
        self._warn_if_loop_ended(term)

    def _warn_if_loop_ended(self, term: Term) -> None:
        """Warn if the hooks have returned early, although the options only make sense for a hook that keeps running."""
        expects_loop = self._on_stuck == "abort" and self.volunteered and self.is_served and not self.revoked_hooks
        if expects_loop and not term.failed and may_work(term.leadership) and not self._has_warned_about_return:
            self._has_warned_about_return = True
            _log.warning(
                "%s: the on_elected hook of election %r returned before `stopping` was set. This process stays the "
                "leader, so no standby takes over. If the hook is a main loop, pass it to Election.run(), which "
                "resigns when the loop ends. If the hook only starts the work, stop that work in an on_revoked hook.",
                self._attached_loop.name,
                self.name,
            )

    def _recorded_as(self) -> tuple[Work, str]:
        """Return the work and the shard item under which failures are recorded."""
        return Work("election", self.name), ""

    def _record_failure(self, term: Term, error: BaseException, *, ran: float, retry: float) -> None:
        work, item = self._recorded_as()
        record_failure(self._caller, self._attached_loop, work, term.leadership, error, ran=ran, retry=retry, item=item)

    def _watch_hook(self, term: Term) -> None:
        if term.hook is not None and term.called < len(self.elected_hooks):
            self._attached_loop.later(_BLOCKING_SECONDS, partial(self._warn_if_blocking, term, term.called))

    def _warn_if_blocking(self, term: Term, called: int) -> None:
        if (hook := term.hook) is not None and term.called == called and not term.ending:
            _log.warning(
                "%s: the hook %s of election %r has been running for over %g s, so these hooks have not started: %s. "
                "Hooks run one after another. To run several loops, give each loop its own election.",
                *(self._attached_loop.name, name_of(hook), self.name, _BLOCKING_SECONDS),
                ", ".join(map(name_of, self.elected_hooks[called:])),
            )

    def _call_revoked(self, term: Term) -> None:
        def failed(error: BaseException) -> None:
            if not term.failed:  # a failed cleanup must not replace the record of its cause
                self._record_failure(term, error, ran=0.0, retry=0.0)

        if not term.skipped:
            for hook in self.revoked_hooks:
                self._call_hook(hook, lambda: None, failed, term.leadership, term.ending)

    def _call_jeopardy(self, term: Term) -> None:
        def check() -> None:
            if term.ending:
                raise NotStarted

        with suppress(NotStarted):
            for hook in self.jeopardy_hooks:
                # The group is not responding, so a failure cannot be recorded.
                if not self._call_hook(hook, check, lambda error: None, term.leadership):
                    return

    def _call_hook(
        self,
        hook: Callable[..., object],
        check: Callable[[], None],
        failed: Callable[[BaseException], None],
        leadership: Leadership,
        *arguments: Any,
    ) -> bool:
        """Call `hook`, unless `check` raises NotStarted. If the hook raises, call `failed` and return False."""
        name = self._attached_loop.name
        has_failed = False

        def report(error: BaseException) -> None:
            nonlocal has_failed
            if not is_clean_exit(error, leadership):
                has_failed = True
                _log.failure(error, "%s: a hook of election %r raised an exception", name, self.name)
            elif hook in self.revoked_hooks and not isinstance(hook, AsyncHook):
                _log.warning("%s: sys.exit() in on_revoked of election %r does not end the process.", name, self.name)
            elif isinstance(hook, AsyncHook) and is_async(hook.function):
                self.warn_about_exit()

        call = WorkCall(self._caller, Work("election", self.name), check, report)
        try:
            call.run_hook(hook, "an election hook", leadership, *arguments)
        except (KeyboardInterrupt, NotStarted):
            raise
        except BaseException as error:
            if isinstance(error, SystemExit) and not has_failed:
                return True
            self._handle.failures += 1
            self._attached_loop.engine.counters.hook_failed(election_lock(self.name))
            failed(error)
            return False
        return True

    def warn_about_exit(self) -> None:
        """Report a SystemExit on the application's thread. It propagates, as it may come from a signal handler."""
        if (term := self.term) is not None and term.is_transferred:
            _log.warning(
                "%s: sys.exit() ends this process during a transfer of election %r. Return to stay a candidate.",
                self._attached_loop.name,
                self.name,
            )

    def _monitor_stop(self, term: Term) -> None:
        """Check that the leader's work stops in time, because another candidate may now be elected."""
        loop = self._attached_loop
        if loop.engine.failure is None:
            loop.later(self._stop_timeout, partial(self._monitor_on_thread, term, 0.0))
        elif (self._working or term.body) and not self._is_called_by_work(term):
            # The member is stopping and runs no more timers, so start waiting now on another thread.
            self._monitor_on_thread(term, self._stop_timeout)

    def _monitor_on_thread(self, term: Term, timeout: float) -> None:
        """Wait for the work on a dedicated thread, because the hook thread may hang and the loop must not block."""
        if not term.finished:
            self._run_on_new_thread(partial(self._wait_for_stop, term, timeout))

    def _run_on_new_thread(self, function: Callable[[], None]) -> None:
        executor = self._attached_loop.executor(f"election {self.name} stopping")
        executor.run(function)
        executor.close()

    def _wait_for_stop(self, term: Term, timeout: float) -> None:
        if not self.wait_for(self._attached_loop, lambda: term.finished, timeout):
            self._check_stopped(term)

    def _check_stopped(self, term: Term) -> None:
        loop, on_stuck = self._attached_loop, self._on_stuck
        if term.is_stuck:
            return  # the term was transferred, and then also lost
        term.is_stuck = True
        event = "a transfer was requested" if term.is_transferred else "the leadership was lost"
        action = f', so on_stuck="abort" ends the process with status {_EXIT_STATUS}' if on_stuck == "abort" else ""
        self._log_stuck(term, f"is still running {self._stop_timeout:g} s after {event}{action}", loop.name)
        if on_stuck == "abort":
            self._abort(term, event)
        elif callable(on_stuck):
            loop.dispatcher.run(lambda: _call_stuck(on_stuck, term.leadership))
        self._list_as_stuck(term, event)

    def _abort(self, term: Term, event: str) -> None:
        loop = self._attached_loop
        deadline = loop.clock() + LOG_FLUSH_SECONDS
        try:
            event += ", so the process aborted"
            self._record_stuck(term, event, is_new=not term.is_listed_as_stuck, timeout=_ABORT_RECORD_SECONDS)
        finally:
            logs.flush(max(0.0, deadline - loop.clock()))
            os._exit(_EXIT_STATUS)

    def _list_as_stuck(self, term: Term, event: str) -> None:
        """Keep the work in the list of problems until it stops. Never blocks."""
        if term.elected and not term.is_listed_as_stuck:
            term.is_listed_as_stuck = True
            self._attached_loop.post(partial(self._keep_listed, term, event, is_new=True))

    def _keep_listed(self, term: Term, event: str, *, is_new: bool) -> None:
        if not term.finished and not term.inherited:
            self._attached_loop.later(STUCK_REPEAT_SECONDS, partial(self._keep_listed, term, event, is_new=False))
            self._run_on_new_thread(partial(self._record_stuck, term, event, is_new=is_new))

    def _record_stuck(self, term: Term, event: str, *, is_new: bool, timeout: float = FOREVER) -> None:
        loop = self._attached_loop
        if loop.engine.failure is not None or loop.engine.own.leaving:
            return  # a write would fail, or start the coordinator again
        work, item = self._recorded_as()
        text = f"The work did not stop within {self._stop_timeout:g} s after {event}"
        stacks = self._stacks_of(term)
        record_stuck(self._caller, loop, work, term.leadership, text, stacks, item=item, is_new=is_new, timeout=timeout)


def check_may_work(leadership: Leadership) -> None:
    """Raise NotStarted if no new work may start in this term."""
    if not may_work(leadership):
        raise NotStarted


def _call_stuck(on_stuck: Callable[[Leadership], object], leadership: Leadership) -> None:
    try:
        check_ignored(on_stuck(leadership), "on_stuck")
    except Exception as error:
        _log.failure(error, "the on_stuck callback of election %r raised an exception", leadership.name)
