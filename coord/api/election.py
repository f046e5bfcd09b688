"""`coordinator.election(...)`: a candidate, as its user sees it, and functions that only a leader runs.

An election is an exclusive lock. The code here runs in callers' threads, which say what they want and wait for it; the
loop's thread decides what follows.

What must not live here: how a term of office begins and ends (`coord.api.candidate`), the objects that an election
gives its users (`coord.api.leadership`).
"""

from __future__ import annotations

import sys
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import TYPE_CHECKING, Any, Literal, TypeVar

from coord.api.callables import Decorated
from coord.api.caller import caller_of
from coord.api.candidate import (
    CLOSED,
    FOR_EVER,
    RESIGNED,
    Candidate,
    ElectedHook,
    RevokedHook,
    registering,
)
from coord.api.checks import check_name, check_number, check_ttl, patience
from coord.api.election_term import Term
from coord.api.hold import why_not_held
from coord.api.leadership import Leader, Leadership, Observation, encode, read
from coord.api.lock import ELECTION, check_delay, gate_notice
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
from coord.machine.commands import LOCK_NAME_BYTES_MAX, OWNER_BYTES_MAX
from coord.system.callbacks import check_result, check_sync
from coord.system.logs import Log
from coord.system.scopes import Scope
from coord.system.threads import fresh

if TYPE_CHECKING:
    from coord.api.caller import Caller, HandleMaker
    from coord.engine.loop import Loop

_log = Log("coord.locks")

T = TypeVar("T")

_PRIORITY_MAX = 1000
#: Seconds from the first call of a `leader_only` function during which its calls wait for the result of a campaign.
_FIRST_SECONDS = 5.0


class Election:
    """A candidate for one election. Two candidates in one process exclude each other. Usable by any thread.

    Hooks run one after the other on a thread of their own: those for `on_elected` when a term of office begins, and
    those for `on_revoked` when it has ended, each exactly once for each term. Both methods can be used as decorators. A
    hook may work for the whole term, as long as it stops soon after `leadership.stopping` is set. If a hook for
    `on_elected` raises, the term ends: another candidate may then lead, and this one stands again after `session_ttl`.
    Coroutine and generator functions are rejected with TypeError. A hook that returns a coroutine or generator fails.

    When the lock is lost, the term ends at once, whatever its work does; if the work still runs `stop_timeout` seconds
    later, `on_stuck` says what happens. After a resignation, the candidate keeps the lock until its work has stopped,
    however long that takes, so nobody else leads meanwhile; only the end of the session takes the lock away earlier.
    """

    def __init__(
        self,
        coordinator: HandleMaker | Caller,
        name: str,
        *,
        value: Any = None,
        priority: int = 0,
        stop_timeout: float = 20.0,
        on_stuck: Literal["log", "abort"] | Callable[[Leadership], object] = "log",
        lock_delay: float | None = None,
        ttl: float | None = None,
    ) -> None:
        """See `Coordinator.election`."""
        self.name = check_name(name, "election", LOCK_NAME_BYTES_MAX - len(ELECTION))
        check_number("priority", priority, -_PRIORITY_MAX, _PRIORITY_MAX)
        check_delay(lock_delay)
        check_ttl(ttl)
        check_stopping(stop_timeout, on_stuck)
        self.priority = priority
        #: How many hooks have raised.
        self.failures = 0
        self._caller = caller_of(coordinator)
        self._candidate = Candidate(
            self,
            self._caller,
            value=encode(value),
            stop_timeout=float(stop_timeout),
            on_stuck=on_stuck,
            lock_delay=lock_delay,
            ttl=ttl,
        )
        #: `close` was called.
        self._closed = False
        #: A thread is in `run` or `lead`.
        self._occupied = False
        #: The coordinator has closed this candidate because it stops. A restart opens it again.
        self._halted = False
        #: It stands again after each restart of the coordinator.
        self._lasting = False
        self._caller.register(self)

    # ----------------------------------------------------------------------------------------------------------------
    # Hooks.

    def on_elected(self, fn: ElectedHook) -> ElectedHook:
        """Call `fn(leadership)` at the beginning of each term, from the next one on. Returns `fn`."""
        check_sync(fn, "on_elected")
        self._candidate.elected_hooks.append(fn)
        return fn

    def on_revoked(self, fn: RevokedHook) -> RevokedHook:
        """Call `fn(leadership, reason)` at the end of each term, once its `on_elected` hooks have returned. Returns
        `fn`.

        Reasons: "resigned"; "closed"; "failed": a hook raised; "suspended": the lease ran out; or a reason of
        `Hold.on_lost`.
        """
        check_sync(fn, "on_revoked")
        self._candidate.revoked_hooks.append(fn)
        return fn

    def on_jeopardy(self, fn: ElectedHook) -> ElectedHook:
        """Call `fn(leadership)`, on another thread than the other hooks, when the group has acknowledged no renewal for
        some time. Nobody else can lead for another `leadership.remaining()` seconds. Returns `fn`."""
        check_sync(fn, "on_jeopardy")
        self._candidate.jeopardy_hooks.append(fn)
        return fn

    # ----------------------------------------------------------------------------------------------------------------
    # Standing for election.

    def volunteer(self) -> None:
        """Stand for election until `resign` or `close`; if the coordinator is not started yet, from its start on, and
        again after each restart. Idempotent. Does not block; ClosedError after `close`."""
        candidate = self._candidate
        if self._caller.loop is not None:
            self._caller.running_loop().check()
        with candidate.condition:
            self._check_open()
            candidate.volunteered = True
            if self._caller.loop is None:
                self._make_lasting()
            if candidate.wanted:
                return
            candidate.want()
        self._caller.when_started(candidate.attach, f"election {self.name!r}")

    def resign(self, to: str | None = None) -> bool:
        """Stop leading, and do not stand again until `volunteer` is called. `to`: the member whose candidate is to lead
        next, if it has one waiting.

        Blocks until the work has stopped and the lock is released, and then returns True. False after `stop_timeout`
        seconds: the work goes on, and the lock is kept until it stops or the session ends. If the work itself calls
        this, it returns False at once, and the lock is released when the work has returned.
        """
        if to is not None:
            to = check_name(to, "member", OWNER_BYTES_MAX)
        self._lasting = False
        return self._candidate.give_up(RESIGNED, to or "")

    def close(self) -> bool:
        """Resign for good; otherwise as `resign`. Idempotent. `run` then returns, but not before its function."""
        self._closed, self._lasting = True, False
        return self._candidate.give_up(CLOSED, "")

    def run(self, fn: Callable[..., T], *args: Any, **kwargs: Any) -> T | None:
        """Stand for election, and call `fn(leadership, *args, **kwargs)` in this thread when elected. If the leadership
        was lost before `fn` ended, stand again, whatever `fn` returned or raised.

        Returns what `fn` returned, or None if another thread closes or resigns the election while this one waits.
        Raises what `fn` raised, Moved, or the error that stopped the member. This candidate has resigned by then.
        `fn` should return soon after `leadership.stopping` is set. Blocks for as long as all that takes.
        TypeError if `fn` is a coroutine or generator function, or returns an awaitable or a generator.
        """
        check_sync(fn, "Election.run")
        loop = self._occupy()
        try:
            while (term := self._await_term(loop, FOR_EVER)) is not None:
                again, result = self._serve(loop, term, fn, args, kwargs)
                if not again:
                    return result
            return None
        finally:
            self._vacate(loop)

    @contextmanager
    def lead(self, timeout: float | None = -1) -> Iterator[Leadership]:
        """`with election.lead() as leadership`: enters when elected, resigns at the end.

        timeout: seconds to wait for that, and then LockTimeout; -1: for ever; None: `default_timeout`.

        Raises LeadershipLost at the end if the leadership was lost, unless the block itself has raised.
        """
        seconds = patience(timeout, self._caller.default_timeout)
        loop = self._occupy()
        try:
            term = self._await_term(loop, seconds)
            if term is None:
                raise self._not_elected(seconds)
            lost: CoordError | None = None
            try:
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
        finally:
            self._vacate(loop)

    # ----------------------------------------------------------------------------------------------------------------
    # Who leads.

    @property
    def is_leader(self) -> bool:
        """Whether this candidate leads now, by the clock. False from `resign` on, in a forked child, before the
        coordinator's start and after its end. Never blocks."""
        return self._candidate.leadership() is not None

    def leader(self) -> Leader | None:
        """Who leads, as far as this member knows; None if nobody does. May block for a turn of the background thread,
        or on a client until a member answers; Unavailable after `default_timeout`."""
        self._caller.running_loop().check()
        return read(self._caller.view.sighting(ELECTION + self.name))

    def observe(self, callback: Callable[[Leader | None], object] | None = None) -> Observation:
        """Observe who leads: first the present `Leader`, or None if nobody leads, then each change. Iterate over the
        result, or give a `callback`, which is called on the thread for callbacks. `close()` ends it. This process need
        not stand for election."""
        loop = self._caller.running_loop()
        loop.check()
        return Observation(loop, self._caller.view, ELECTION + self.name, callback, self._caller)

    def __repr__(self) -> str:
        closed = self._closed or self._halted
        idle = "stands" if self._candidate.wanted else "does not stand"
        state = "leads" if self.is_leader else "closed" if closed else idle
        return f"<coord.Election {self.name!r} of {self._caller.name!r}, {state}>"

    # ----------------------------------------------------------------------------------------------------------------
    # In callers' threads.

    def _make_lasting(self) -> None:
        self._lasting = True
        self._caller.register(self, keep=True)

    def _check_open(self) -> None:
        if self._closed or self._halted:
            raise ClosedError(f"election {self.name!r}: this candidate was closed; make another")

    def _occupy(self) -> Loop:
        loop = self._caller.running_loop()
        loop.check()
        with self._candidate.condition:
            self._check_open()
            if self._occupied:
                raise AlreadyHeld(f"election {self.name!r}: this candidate is in run() or lead() already; make another")
            self._occupied = True
            self._candidate.want()
        self._candidate.attach(loop)
        return loop

    def _vacate(self, loop: Loop) -> None:
        """`run` or `lead` ends, for whatever reason: resign, and leave nothing behind."""
        candidate = self._candidate
        with candidate.condition:
            self._occupied = False
            term = candidate.term
        if term is not None:
            candidate.leave_body(loop, term)
        candidate.renounce_all(RESIGNED, "")

    def _await_term(self, loop: Loop, seconds: float) -> Term | None:
        """Wait until this candidate is elected, and return its term; None if that takes too long, or if it was
        resigned. Raises Moved, or the error that stopped the member."""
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
                raise fresh(candidate.error)
            if isinstance(candidate.refusal, Moved) and candidate.wanted:
                raise fresh(candidate.refusal)
            term = candidate.term
            if not candidate.wanted or term is None:
                return None
            term.tasks += 1
            term.body = Scope(sys._getframe(1))
            return term

    def _not_elected(self, seconds: float) -> CoordError:
        if not self._candidate.wanted:
            return LockTimeout(f"election {self.name!r}: resigned or closed before it was won")
        refusal = self._caller.running_loop().engine.own.refusal or self._candidate.refusal
        why = f"; it was refused: {refusal}" if refusal is not None else ""
        if not why and (notice := gate_notice(self._caller)):
            why = f". {notice}"
        return LockTimeout(f"election {self.name!r} was not won within {seconds:g} s{why}")

    def _serve(
        self, loop: Loop, term: Term, fn: Callable[..., T], args: tuple[Any, ...], kwargs: dict[str, Any]
    ) -> tuple[bool, T | None]:
        """Call `fn` as the leader. Returns whether to stand again, and what `fn` returned."""
        try:
            try:
                result = check_result(fn(term.leadership, *args, **kwargs), "Election.run")
            except Exception as error:
                if not isinstance(error, LeadershipLost) and not self._ended_meanwhile(term):
                    self._finish_body(loop, term)
                    raise
                _log.warning("%s: leader of %r stopped: %r", loop.name, self.name, error)
                self._candidate.renounce_now(loop, term)
                return True, None
            if self._ended_meanwhile(term):
                self._candidate.renounce_now(loop, term)
                return True, None
            self._finish_body(loop, term)
            return False, result
        finally:
            self._candidate.leave_body(loop, term)

    def _ended_meanwhile(self, term: Term) -> bool:
        """Whether the function that `run` called has ended because the term did, and not the other way round."""
        return not term.leadership.held() or (bool(term.ending) and self._candidate.wanted)

    def _finish_body(self, loop: Loop, term: Term) -> None:
        """The body has done its work: resign, and wait for the release of the lock."""
        self._candidate.leave_body(loop, term)
        self._candidate.give_up(RESIGNED, "")

    def _carry_over(self, forked: bool) -> None:
        """A candidate that stood or led in the parent stands in a forked child too, except for `run` and `lead`, which
        are the parent's calls. After a restart, only a lasting candidate stands."""
        candidate = self._candidate
        stands = candidate.wanted and not self._occupied if forked else self._lasting
        if forked:
            candidate.forget_parent()
            self._occupied, self.failures = False, 0
        candidate.wanted = self._halted = False
        if stands:
            candidate.want()
            self._caller.when_started(candidate.attach, f"election {self.name!r}")

    def _begin_close(self) -> Term | None:
        self._halted = True
        return self._candidate.renounce_all(CLOSED, "")[1]


def check_stopping(stop_timeout: object, on_stuck: object) -> None:
    if not isinstance(stop_timeout, int | float) or isinstance(stop_timeout, bool) or not 0 <= stop_timeout <= 86_400:
        raise ConfigurationError(f"stop_timeout={stop_timeout!r}: expected seconds from 0 to 86400")
    if callable(on_stuck):
        check_sync(on_stuck, "on_stuck")
    elif on_stuck not in ("log", "abort"):
        raise ConfigurationError(f'on_stuck={on_stuck!r}: expected "log", "abort" or a function')


# ---------------------------------------------------------------------------------------------------------------------
# Functions for `Coordinator`.


def leader_only(
    caller: Caller, name: str, *, otherwise: str = "skip", lock_delay: float | None = None
) -> Callable[[Callable[..., T]], Callable[..., T | None]]:
    """See `Coordinator.leader_only`. A parameter named `leadership` is given the `Leadership`."""
    if otherwise not in ("skip", "raise"):
        raise ConfigurationError(f'otherwise={otherwise!r}: expected "skip" or "raise"')
    own = Election(caller, name, lock_delay=lock_delay)

    # The run of the coordinator in which the first call was made, and until when calls wait for the election.
    first: tuple[Loop | None, float] = None, 0.0

    def find() -> Leadership | None:
        nonlocal first
        caller.start_if_waiting()
        with registering.lock:
            known = caller.elections.get(own.name)
            handles = list(known or ())
        if known is None:
            own.volunteer()
            handles = [own]
        if caller.loop is not None and _leadership_of(handles) is None:
            loop = caller.running_loop()
            if known is None or first[0] is not loop:
                first = loop, loop.clock() + min(_FIRST_SECONDS, caller.default_timeout)
            # Wait for the result of a new campaign, or the first calls would be skipped in every process.
            for handle in handles:
                if (seconds := first[1] - loop.clock()) > 0:
                    handle._candidate.await_answer(loop, seconds)
        return _leadership_of(handles)

    def decorate(fn: Callable[..., T]) -> Callable[..., T | None]:
        decorated = Decorated(fn, "leader_only", ("leadership",), own.name)

        def call(*arguments: Any, **keywords: Any) -> Any:
            decorated.prepare(arguments, keywords)
            leadership = find()
            if leadership is not None:
                return decorated.call(arguments, keywords, leadership=leadership)
            if caller.loop is not None:
                caller.running_loop().check()
            if otherwise == "raise":
                raise NotHeld(f"{caller.name!r} does not lead {own.name!r}, so {decorated.label} was not called")
            return None

        wrapper: Callable[..., T | None] = decorated.wrap(call)
        return wrapper

    return decorate


def _leadership_of(handles: list[Election]) -> Leadership | None:
    return next((found for handle in handles if (found := handle._candidate.leadership()) is not None), None)


def on_leader(caller: Caller, fn: Callable[..., T]) -> Callable[..., T]:
    """See `Coordinator.on_leader`. All functions of a coordinator share one candidate, and are called in order."""
    check_sync(fn, "on_leader")
    with registering.lock:
        handles = [handle for handle in caller.elections.get(ON_LEADER, ()) if isinstance(handle, _Shared)]
    election = handles[0] if handles else _Shared(caller, ON_LEADER)
    election.on_elected(fn)
    election.volunteer()
    election._make_lasting()
    return fn


#: The election that `on_leader` stands for.
ON_LEADER = "leader"


class _Shared(Election):
    """The candidate that all functions of `on_leader` share."""


def is_campaigning(election: Election) -> bool:
    """Return whether the candidate wants to lead: it has not been resigned or closed since it last campaigned."""
    return election._candidate.wanted


def close_all(caller: Caller, timeout: float) -> bool:
    """Close every candidate: leaders stop their work, and then release their locks. Blocks until all work has stopped.
    False if some goes on after `timeout` seconds, or if such work calls this."""
    with registering.lock:
        elections = [election for handles in caller.elections.values() for election in handles]
    loop = caller.running_loop()
    deadline = loop.clock() + timeout
    closing = [(election, election._begin_close()) for election in elections]
    stopped = True
    for election, term in closing:
        stopped &= election._candidate.has_stopped(term, deadline - loop.clock())
    return stopped
