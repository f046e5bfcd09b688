"""`coordinator.election(...)`: the user's handle on a candidate, and the decorators for leader-only functions.

An election is an exclusive lock. This code runs on callers' threads, which record the desired state and wait for it.
`coord._features.elections.candidate` starts and ends terms on the loop's thread.
"""

from __future__ import annotations

import sys
import threading
from collections.abc import Callable, Generator
from contextlib import contextmanager
from datetime import timedelta
from typing import Any, Literal, TypeVar

from coord._client.loop import Loop
from coord._consensus.machine.commands import OWNER_BYTES_MAX
from coord._durations import in_seconds
from coord._features.callables import Decorated, ignoring_arguments
from coord._features.calls.caller import Caller, HasCaller, caller_of
from coord._features.calls.losses import CURRENT_RUN, call_for, report_loss
from coord._features.checks import check_name, check_number, check_ttl, timeout_seconds
from coord._features.elections.candidate import (
    CLOSED,
    ELECTIONS,
    FOREVER,
    LOG_FLUSH_SECONDS,
    RESIGNED,
    Candidate,
    registering,
)
from coord._features.elections.leadership import Leader, Leadership, Observation, calls_of, encode, on_read, read
from coord._features.elections.term import Term
from coord._features.locks.held_work import working_under
from coord._features.locks.hold import why_not_held
from coord._features.locks.lock import check_delay, default_delay, gate_notice
from coord._features.signatures import LeaderDecorator
from coord._platform.callbacks import check_result, check_sync
from coord._platform.interrupts import interrupt_in
from coord._platform.logs import Log
from coord._platform.scopes import Scope
from coord._platform.statements import contextmanager_with_backstop
from coord._platform.threads import copy_error
from coord._records.names import ELECTION_NAME_BYTES_MAX, election_lock
from coord.errors import (
    AlreadyHeld,
    ClosedError,
    ConfigurationError,
    CoordError,
    LeadershipLost,
    LockTimeout,
    Moved,
    NotHeld,
)

_log = Log("coord.locks")

T = TypeVar("T")
LeaderHook = TypeVar("LeaderHook", bound=Callable[[Leadership], object] | Callable[[], object])
EndHook = TypeVar("EndHook", bound=Callable[[Leadership, str], object] | Callable[[], object])

_PRIORITY_MAX = 1000
#: Seconds from the first call of a `leader_only` function during which its calls wait for the result of a campaign.
_FIRST_SECONDS = 5.0


class Election:
    """A thread-safe candidate for one election. Two candidates exclude each other, even within one process.

    Hooks run sequentially on a dedicated thread. The `on_elected` hooks run when a leadership term starts and the
    `on_revoked` hooks after it ends, each at most once per term. Both methods can be used as decorators. A hook may run
    for the whole term, as long as it returns soon after `leadership.stopping` is set. No `on_elected` hook starts after
    that. A candidate with such hooks campaigns only in a process that serves, or during `run` and `lead`. A hook
    without parameters is called without arguments.

    If an `on_elected` hook raises an exception, the term ends. Another candidate can then take over, and this candidate
    campaigns again after `session_ttl`. Coroutine and generator functions are rejected with TypeError, and a hook that
    returns a coroutine or generator fails.

    If the lock is lost, the term ends immediately, even if the leader's work is still running. If that work has not
    stopped `stop_timeout` seconds later, the `on_stuck` action is taken. After resigning, the candidate keeps the lock
    until its work has stopped or its session ends, so no other candidate leads in the meantime.
    """

    def __init__(
        self,
        coordinator: HasCaller | Caller,
        name: str,
        *,
        value: Any = None,
        priority: int = 0,
        stop_timeout: float | timedelta = 20.0,
        on_stuck: Literal["log", "abort"] | Callable[[Leadership], object] = "log",
        lock_delay: float | timedelta | None = None,
        ttl: float | timedelta | None = None,
    ) -> None:
        """Create a candidate. See `Coordinator.election` for the arguments."""
        self.name = check_name(name, "election", ELECTION_NAME_BYTES_MAX)
        check_number("priority", priority, -_PRIORITY_MAX, _PRIORITY_MAX)
        lock_delay, ttl = check_delay(lock_delay), check_ttl(ttl)
        stop_timeout = check_stopping(stop_timeout, on_stuck)
        self.priority = priority
        #: The number of hook calls that raised an exception.
        self.failures = 0
        self._caller = caller_of(coordinator)
        if on_stuck == "abort":
            warn_if_abort_is_late(self._caller, f"Election {self.name!r}", stop_timeout, lock_delay, ttl)
        self._candidate = Candidate(
            self,
            self._caller,
            value=encode(value),
            stop_timeout=stop_timeout,
            on_stuck=on_stuck,
            lock_delay=lock_delay,
            ttl=ttl,
        )
        #: `close` was called.
        self._closed = False
        #: The coordinator closed this candidate during shutdown. A restart reopens it.
        self._closed_by_stop = False
        #: The candidate campaigns again after each restart of the coordinator.
        self._survives_restart = False
        #: The calls of `coord.aio.Election.run` in progress. Each enters `lead` repeatedly.
        self._async_runs = 0
        self._caller.register(self)

    # ----------------------------------------------------------------------------------------------------------------
    # Hooks.

    def on_elected(self, fn: LeaderHook) -> LeaderHook:
        """Call `fn(leadership)` at the start of each future term. Returns `fn`."""
        check_sync(fn, "on_elected")
        self._candidate.add_elected_hook(ignoring_arguments(fn), in_this_term=False)
        return fn

    def on_revoked(self, fn: EndHook) -> EndHook:
        """Call `fn(leadership, reason)` at the end of each term, once its `on_elected` hooks have returned. Returns
        `fn`.

        `reason` is "resigned" (also for a transfer), "closed", "failed" (a hook raised an exception), "suspended" (the
        lease expired), or one of the reasons of `Hold.on_lost`.
        """
        check_sync(fn, "on_revoked")
        report_loss()  # `fn` will be called on another thread if the lease runs out
        self._candidate.revoked_hooks.append(ignoring_arguments(fn))
        return fn

    def on_jeopardy(self, fn: LeaderHook) -> LeaderHook:
        """Call `fn(leadership)` when the group has not acknowledged a session renewal for some time. Returns `fn`.

        No other candidate can lead for another `leadership.remaining()` seconds. `fn` runs on a different thread from
        the other hooks.
        """
        check_sync(fn, "on_jeopardy")
        report_loss()  # as in `on_revoked`
        self._candidate.jeopardy_hooks.append(ignoring_arguments(fn))
        return fn

    # ----------------------------------------------------------------------------------------------------------------
    # Campaigning.

    def volunteer(self) -> None:
        """Campaign until `resign` or `close` is called. Idempotent, and does not block.

        If the coordinator has not started yet, the candidate campaigns once it starts, and again after each restart.
        Raises ClosedError after `close`.
        """
        candidate = self._candidate
        if self._caller.loop is not None:
            self._caller.running_loop().check()
        with candidate.condition:
            self._check_open()
            candidate.volunteered = True
            if self._caller.loop is None:
                self._keep_across_restarts()
            if candidate.wanted:
                return
            candidate.want()
        self._caller.when_started(candidate.attach, f"election {self.name!r}", served=candidate.is_served)

    def resign(self, to: str | None = None) -> bool:
        """Stop leading, and do not campaign again until `volunteer` is called.

        to: the name of the member that should lead next, if it has a waiting candidate.

        Blocks until the leader's work has stopped and the lock is released, then returns True. Returns False if the
        work is still running after `stop_timeout` seconds. The lock is then kept until the work stops or the session
        ends. When called from the work itself, returns False immediately, and the lock is released when the work
        returns.
        """
        if to is not None:
            to = check_name(to, "member", OWNER_BYTES_MAX)
        self._survives_restart = False
        return self._candidate.give_up(RESIGNED, to or "")

    def close(self) -> bool:
        """Resign permanently (see `resign`). Idempotent. A pending `run` call returns after its function has ended."""
        self._closed, self._survives_restart = True, False
        return self._candidate.give_up(CLOSED, "")

    def run(self, fn: Callable[..., T], *args: Any, **kwargs: Any) -> T | None:
        """Campaign, and call `fn(leadership, *args, **kwargs)` on this thread once elected. Blocks until `fn` ends.

        `fn` should return soon after `leadership.stopping` is set. If leadership was lost or transferred before `fn`
        ended, its result or exception is discarded and the candidate campaigns again.

        Returns the result of `fn`, or None if another thread calls `close` or `resign` while this thread waits. Raises
        the exception from `fn`, Moved, or the error that stopped the member. In all cases the candidate has resigned.
        Raises TypeError if `fn` is a coroutine or generator function, or returns an awaitable or a generator.
        """
        check_sync(fn, "Election.run")
        self._caller.await_start(-1)
        with self._occupy(repeats=True) as loop:
            while (term := self._await_term(loop, FOREVER)) is not None:
                again, result = self._serve(loop, term, fn, args, kwargs)
                if not again:
                    return result
            return None

    @contextmanager_with_backstop
    def lead(self, timeout: float | timedelta | None = -1) -> Generator[Leadership, None, None]:
        """Return a context manager that waits to be elected on entry, and resigns on exit.

        Use it as `with election.lead() as leadership`.

        timeout: how many seconds to wait before raising LockTimeout. -1 waits forever, and None uses `default_timeout`.

        Raises LeadershipLost on entry or exit if leadership was lost, unless the block raised its own exception.
        """
        seconds = timeout_seconds(timeout, self._caller.default_timeout)
        # With `timeout=0`, the call waits for one response within the default timeout.
        started, left = self._caller.try_start(seconds) if seconds else (True, 0.0)
        if not started:
            raise LockTimeout(f"election {self.name!r} was not won in time. {self._caller.still_starting()}")
        with self._occupy(repeats=self._async_runs > 0) as loop:
            term = self._await_term(loop, left or 0.0)
            if term is None:
                raise self._not_elected(seconds)
            lost: CoordError | None = None
            try:
                term.leadership.check()  # this process may have been paused since it was elected
                yield term.leadership
            except Exception:
                self._finish_body(loop, term)
                raise
            else:
                if not term.leadership.held():
                    lost = why_not_held(term.leadership)
                self._finish_body(loop, term)
            finally:
                self._candidate.leave_body(loop, term)
            if lost is not None:
                raise lost

    # ----------------------------------------------------------------------------------------------------------------
    # The current leader.

    @property
    def is_leader(self) -> bool:
        """Whether this candidate is the leader now, checked against the lease and the local clock. Never blocks.

        False after `resign`, in a forked child, and while the coordinator is not running.
        """
        return _shown_leadership([self]) is not None

    def leader(self) -> Leader | None:
        """Return the current leader according to this member's copy of the state, or None if there is no leader.

        May block for one iteration of the background loop or, on a client, until a member responds. Raises Unavailable
        after `default_timeout`.
        """
        self._caller.running_loop().check()
        leader = read(self._caller.view.leader_info(election_lock(self.name)))
        self._report_ended_terms()
        return leader

    def observe(self, callback: Callable[[Leader | None], object] | None = None) -> Observation:
        """Report the current `Leader` (None if there is no leader), and then each change.

        Iterate over the result, or pass a `callback`, which runs on the callback thread. Call `close()` on the result
        to stop. This process does not have to be a candidate.
        """
        loop = self._caller.running_loop()
        loop.check()
        if callback is not None:
            report_loss()  # as in `on_revoked`
        observation = Observation(loop, self._caller.view, election_lock(self.name), callback, self._caller)
        on_read(observation, self._report_ended_terms)
        return observation

    def __repr__(self) -> str:
        closed = self._closed or self._closed_by_stop
        idle = "campaigning" if self._candidate.wanted else "not campaigning"
        state = "leads" if leadership_of([self]) else "closed" if closed else idle
        return f"<coord.Election {self.name!r} of {self._caller.name!r}, {state}>"

    # ----------------------------------------------------------------------------------------------------------------
    # In callers' threads.

    def _report_ended_terms(self) -> None:
        """Report this process's terms that ended during the caller's run, because the current leader reveals them."""
        if CURRENT_RUN.get() is None:
            return
        with registering.lock:
            handles = [self, *ELECTIONS.get(self._caller).get(self.name, ())]
        for handle in handles:
            if isinstance(handle, Election):
                report_loss(handle._candidate.term_ended_at)

    def _keep_across_restarts(self) -> None:
        self._survives_restart = True
        self._caller.register(self, keep=True)

    def _check_open(self) -> None:
        if self._closed or self._closed_by_stop:
            raise ClosedError(f"This candidate for election {self.name!r} was closed. Create a new candidate.")

    @contextmanager_with_backstop
    def _occupy(self, *, repeats: bool) -> Generator[Loop, None, None]:
        """Campaign for one call of `run` or `lead`, and resign when that call ends for any reason."""
        loop, candidate, call = self._caller.running_loop(), self._candidate, object()
        loop.check()
        try:
            try:
                with candidate.condition:
                    self._check_open()
                    if candidate.occupied:
                        raise AlreadyHeld(
                            f"This candidate for election {self.name!r} is already in run() or lead(). Use another "
                            "candidate."
                        )
                    candidate.call_repeats = repeats
                    candidate.occupied = call
                    candidate.want()
                candidate.attach(loop)
                yield loop
            finally:
                self._vacate(loop, call)
        except BaseException:
            self._vacate(loop, call)  # a signal handler may have interrupted the first attempt
            raise

    def _vacate(self, loop: Loop, call: object) -> None:
        """Resign if `call` occupies the candidate. Idempotent."""
        candidate = self._candidate
        if candidate.occupied is call:
            if (term := candidate.term) is not None:
                candidate.leave_body(loop, term)
            candidate.begin_resignation(RESIGNED, "")
            candidate.occupied = None

    def _await_term(self, loop: Loop, seconds: float) -> Term | None:
        """Wait until this candidate is elected, and return its term. Return None on timeout or after a resignation.

        Raises Moved, or the error that stopped the member.
        """
        candidate = self._candidate

        def known() -> bool:
            term = candidate.term
            elected = term is not None and term.elected and not term.ending and not term.leadership.stopping.is_set()
            return (
                elected or not candidate.wanted or candidate.error is not None or isinstance(candidate.refusal, Moved)
            )

        if not seconds and loop.engine.own.refusal is None:
            # As for a lock, `timeout=0` does not wait in the queue, but does wait for the group's response.
            candidate.await_answer(loop, self._caller.default_timeout)
        with candidate.condition:
            if not candidate.wait_for(loop, known, seconds):
                return None
            if candidate.error is not None and candidate.wanted:
                raise copy_error(candidate.error)
            if isinstance(candidate.refusal, Moved) and candidate.wanted:
                raise copy_error(candidate.refusal)
            term = candidate.term
            if not candidate.wanted or term is None:
                return None
            # A signal handler cannot run between these stores.
            term.body, term.counts_body, term.tasks = Scope(sys._getframe(1)), True, term.tasks + 1
            return term

    def _not_elected(self, seconds: float) -> CoordError:
        if not self._candidate.wanted:
            return LockTimeout(f"The candidate for election {self.name!r} resigned or was closed before being elected.")
        refusal = self._caller.running_loop().engine.own.refusal or self._candidate.refusal
        why = f". The campaign was refused: {refusal}" if refusal is not None else ""
        if not why and (notice := gate_notice(self._caller)):
            why = f". {notice}"
        return LockTimeout(f"election {self.name!r} was not won within {seconds:g} s{why}")

    def _serve(
        self, loop: Loop, term: Term, fn: Callable[..., T], args: tuple[Any, ...], kwargs: dict[str, Any]
    ) -> tuple[bool, T | None]:
        """Call `fn` as the leader. Return whether to campaign again, and the result of `fn`."""
        try:
            try:
                with working_under(term.leadership):
                    term.leadership.check()  # this process may have been paused since it was elected
                    result = check_result(fn(term.leadership, *args, **kwargs), "Election.run")
            except SystemExit:
                self._candidate.warn_about_exit()
                raise
            except Exception as error:
                if interrupt_in(error) or not (isinstance(error, LeadershipLost) or self._ended_meanwhile(term)):
                    self._finish_body(loop, term)
                    raise
                _log.warning("%s: the leader's function for election %r stopped with %r", loop.name, self.name, error)
                self._candidate.end_term_soon(loop, term)
                return True, None
            if self._ended_meanwhile(term):
                self._candidate.end_term_soon(loop, term)
                return True, None
            self._finish_body(loop, term)
            return False, result
        finally:
            self._candidate.leave_body(loop, term)

    def _ended_meanwhile(self, term: Term) -> bool:
        """Return whether the term ended while the function passed to `run` was still running."""
        return not term.leadership.held() or (bool(term.ending) and self._candidate.wanted)

    def _finish_body(self, loop: Loop, term: Term) -> None:
        """Resign after the body of `run` or `lead` has finished, and wait until the lock is released."""
        self._candidate.leave_body(loop, term)
        self._candidate.give_up(RESIGNED, "")

    def _ends_at_stop(self) -> bool:
        return self._candidate.wanted and not self._survives_restart

    def _carry_over(self, forked: bool) -> None:
        """Resume campaigning after a fork or a restart.

        A candidate that campaigned or led in the parent also campaigns in a forked child, unless it was in `run` or
        `lead`, because those calls belong to the parent. After a restart, a candidate campaigns only if
        `_survives_restart` is set.
        """
        candidate = self._candidate
        campaigns = candidate.wanted and not candidate.occupied if forked else self._survives_restart
        if forked:
            candidate.forget_parent()
            self.failures = 0
        candidate.wanted = self._closed_by_stop = False
        if campaigns:
            candidate.want()
            self._caller.when_started(candidate.attach, f"election {self.name!r}", served=candidate.is_served)

    def _begin_close(self) -> tuple[Candidate, Term | None]:
        self._closed_by_stop = True
        self._candidate.let_calls_end()
        return self._candidate, self._candidate.begin_resignation(CLOSED, "")[1]


def check_stopping(stop_timeout: float | timedelta, on_stuck: object) -> float:
    """Validate both arguments, and return `stop_timeout` in seconds."""
    stop_timeout = in_seconds(stop_timeout, "stop_timeout")
    if not isinstance(stop_timeout, int | float) or isinstance(stop_timeout, bool) or not 0 <= stop_timeout <= 86_400:
        raise ConfigurationError(f"stop_timeout={stop_timeout!r} is invalid. Pass a number of seconds from 0 to 86400.")
    if callable(on_stuck):
        check_sync(on_stuck, "on_stuck")
    elif on_stuck not in ("log", "abort"):
        raise ConfigurationError(f'on_stuck={on_stuck!r} is invalid. Pass "log", "abort" or a function.')
    return float(stop_timeout)


def warn_if_abort_is_late(
    caller: Caller, subject: str, stop_timeout: float, lock_delay: float | None, ttl: float | None = None
) -> None:
    """Warn if `on_stuck="abort"` can fire after the lock-delay, which is all that holds back a successor."""
    delay = default_delay(caller.options, ttl) if lock_delay is None else lock_delay
    if stop_timeout + LOG_FLUSH_SECONDS > delay:
        safe = f"stop_timeout={delay / 2:g}" if delay >= 2 * LOG_FLUSH_SECONDS else "stop_timeout=5 and lock_delay=10"
        _log.warning(
            '%s has on_stuck="abort" with stop_timeout=%g, but a successor can start %g s after the lock is lost. '
            "Stuck work could then run in two processes. Pass %s.",
            subject,
            stop_timeout,
            delay,
            safe,
        )


# ---------------------------------------------------------------------------------------------------------------------
# Functions for `Coordinator`.


def leader_only(
    caller: Caller, name: str, *, otherwise: str = "skip", lock_delay: float | timedelta | None = None
) -> LeaderDecorator[Any]:
    """Implement `Coordinator.leader_only`."""
    if otherwise not in ("skip", "raise"):
        raise ConfigurationError(f'otherwise={otherwise!r} is invalid. Pass "skip" or "raise".')
    own = Election(caller, name, lock_delay=lock_delay)

    # The run of the coordinator in which the first call was made, and until when calls wait for the election.
    first: tuple[Loop | None, float] = None, 0.0

    def find() -> Leadership | None:
        nonlocal first
        caller.start_if_waiting()
        with registering.lock:
            known = ELECTIONS.get(caller).get(own.name)
            handles = [handle for handle in known or () if isinstance(handle, Election)]
        if known is None:
            own.volunteer()
            handles = [own]
        if caller.loop is not None and leadership_of(handles) is None:
            loop = caller.running_loop()
            if known is None or first[0] is not loop:
                first = loop, loop.clock() + min(_FIRST_SECONDS, caller.default_timeout)
            # Wait for the result of a new campaign, or the first calls would be skipped in every process.
            for handle in handles:
                if (seconds := first[1] - loop.clock()) > 0:
                    handle._candidate.await_answer(loop, seconds)
        return _shown_leadership(handles)

    def decorate(fn: Any) -> Any:
        decorated = Decorated(fn, "leader_only", ("leadership",), own.name)

        def call(*arguments: Any, **keywords: Any) -> Any:
            decorated.prepare(arguments, keywords)
            leadership = find()
            if leadership is not None:
                this_call = object()
                try:
                    calls_of(leadership)[this_call] = threading.get_ident()
                    if not leadership.stopping.is_set():
                        with working_under(leadership):
                            return decorated.call(arguments, keywords, leadership=leadership)
                finally:
                    calls_of(leadership).pop(this_call, None)
            if caller.loop is not None:
                caller.running_loop().check()
            if otherwise == "raise":
                raise NotHeld(
                    f"{caller.name!r} does not lead election {own.name!r}, so {decorated.label} was not called."
                )
            return None

        return decorated.wrap(call)

    return decorate


def leadership_of(handles: list[Election]) -> Leadership | None:
    """Return the current leadership of any of `handles`, without reporting a loss."""
    return next(filter(None, (call_for(None, handle._candidate.leadership) for handle in handles)), None)


def _shown_leadership(handles: list[Election]) -> Leadership | None:
    """Return `leadership_of(handles)` for a call whose result shows the application whether it leads."""
    if (leadership := leadership_of(handles)) is None:
        # A process that has not led during a run has lost nothing, and would get the same result without a fault.
        for handle in handles:
            term = handle._candidate.term
            is_about_to_end = term is not None and term.elected and not term.ending
            report_loss(FOREVER if is_about_to_end else handle._candidate.term_ended_at)
    return leadership


def on_leader(caller: Caller, fn: LeaderHook) -> LeaderHook:
    """Implement `Coordinator.on_leader`. A coordinator's functions share one candidate, and are called in order."""
    check_sync(fn, "on_leader")
    with registering.lock:
        known = ELECTIONS.get(caller).get(ON_LEADER, ())
        handles = [handle for handle in known if isinstance(handle, _OnLeaderElection)]
    election = handles[0] if handles else _OnLeaderElection(caller, ON_LEADER)
    # The first function may have won the election before the module has declared the second.
    election._candidate.add_elected_hook(ignoring_arguments(fn), in_this_term=True)
    election.volunteer()
    election._keep_across_restarts()
    return fn


#: The name of the election that `on_leader` uses.
ON_LEADER = "leader"


class _OnLeaderElection(Election):
    """The candidate shared by all `on_leader` functions."""


def is_campaigning(election: Election) -> bool:
    """Return whether the candidate has volunteered, and has not resigned or been closed since then."""
    return election._candidate.wanted


@contextmanager
def leading_repeatedly(election: Election) -> Generator[None, None, None]:
    """Let the `lead` blocks inside this block accept transfers, because the caller campaigns again after each."""
    election._async_runs += 1
    try:
        yield
    finally:
        election._async_runs -= 1


def is_being_transferred(election: Election) -> bool:
    term = election._candidate.term
    return term is not None and term.is_transferred and is_campaigning(election)


def begin_close_all(caller: Caller, *, keep_idle: bool) -> list[tuple[Candidate, Term | None]]:
    """Close the candidates without waiting for their work. Returns the closed candidates with their terms."""
    with registering.lock:
        elections = [each for handles in ELECTIONS.get(caller).values() for each in handles]
    return [
        each._begin_close()
        for each in elections
        if isinstance(each, Election) and not (keep_idle and _is_idle(each._candidate))
    ]


def _is_idle(candidate: Candidate) -> bool:
    """Return whether the candidate runs no work, and has no hook left to call in its current or coming term."""
    with candidate.condition:
        if candidate.occupied or candidate.revoked_hooks:
            return False
        term = candidate.term
        return not term.tasks if term is not None and term.elected else not candidate.elected_hooks
