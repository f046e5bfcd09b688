"""A hold, which is what `acquire` returns: whether it stands, and how it ends. A leadership is a hold, too.

A hold stands as long as its session's lease, and its own if it has a ttl. The thread that asks compares them with the
clock, so a hold ends in time even if no message arrives and no other thread runs.

What must not live here: acquiring a hold (`coord.api.lock`), sending its release (`coord.engine.lock_requests`).
"""

from __future__ import annotations

import os
import sys
import threading
from collections import deque
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from types import TracebackType
from typing import TYPE_CHECKING, Any

from coord.api import blocks
from coord.api.caller import Caller, HandleMaker, caller_of
from coord.api.checks import FOR_EVER, check_ttl
from coord.engine.lease import TTL, HoldLease
from coord.engine.lock_requests import OVER, Request, refusal
from coord.errors import (
    AlreadyHeld,
    ConfigurationError,
    CoordError,
    ForkedError,
    LockLost,
    NotHeld,
    OutcomeUnknown,
)
from coord.machine import commands, replies
from coord.system.callbacks import check_ignored, check_sync
from coord.system.logs import Log
from coord.system.scopes import Scope
from coord.system.threads import BRIEFLY, fresh, is_awaited

if TYPE_CHECKING:
    from coord.engine.lease import Lease
    from coord.engine.loop import Loop

_log = Log("coord.locks")

#: How a hold has ended; "" while it is held, or still being acquired.
RELEASED, LOST, GIVEN_UP = "released", "lost", "given up"

#: Why a hold was lost, in words, by the reason that callbacks are given.
_WHY = {
    "expired": "its session expired: the group had not heard of this process for too long, or somebody ended it",
    "superseded": "another process has started under this member's name, and took over its session",
    "closed": "its member was stopped",
    "stopped": "its member has stopped",
    "lapsed": "the group has not answered for the whole grace, and its session was given up",
    "gone": "the group holds it for this process no more",
    "suspended": "its lease ran out, because the group acknowledged no renewal",
    TTL: "its ttl ran out before a call of renew() was acknowledged",
}
#: The longest timer for a ttl, in seconds. A timer cannot be cancelled, and keeps a released hold in memory.
_TIMER_SECONDS = 5.0


class Hold:
    """A lock that is held: what `acquire` returns. Usable by any thread; a `with` statement releases it at the end.

    It ends by itself when its session's lease does, and `held()` is false from that moment, whatever else hangs. That
    does not stop a write that a thread has already begun: send `token` along with each write, and let the resource
    refuse a token that is smaller than the newest it has seen.
    """

    #: The exception that is raised once it is lost, and the word for it in messages.
    _lost_error: type[CoordError] = LockLost
    _kind = "lock"

    def __init__(
        self,
        coordinator: HandleMaker | Caller,
        loop: Loop,
        notify: Callable[[Request], None],
        name: str,
        ttl: float | None = None,
        **arguments: Any,
    ) -> None:
        """Make a hold that is not requested yet. `ttl`: seconds. The other arguments are those of `Request`."""
        self._caller = caller_of(coordinator)
        self._loop = loop
        self._pid = os.getpid()
        self._request = Request(name, notify=notify, lost=self._was_lost, **arguments)
        if ttl is not None:
            self._request.own_lease = HoldLease(ttl, loop.clock(), loop.engine.options)
            self._request.notify = partial(self._notify_with_ttl, notify)
        #: When the timer is due that looks at its ttl; those that were set for another time do nothing.
        self._look_at = FOR_EVER
        #: How it has ended, once it has. The end comes only once, so the first `setdefault` decides; a lock would keep
        #: the loop's thread waiting while a signal handler has interrupted a caller that holds it.
        self._end: dict[str, list[str]] = {}
        self._reason = ""
        self._callbacks: deque[Callable[[str], object]] = deque()
        #: Set when the hold was lost; its release does not set it.
        self.lost: threading.Event = loop.event()

    @property
    def name(self) -> str:
        return self._request.name

    @property
    def shared(self) -> bool:
        return self._request.shared

    @property
    def slot(self) -> int:
        """The number of its slot among the lock's permits, from 0."""
        return self._request.slot

    @property
    def token(self) -> int:
        """The fencing token: greater than that of every earlier exclusive hold of this lock, and at most 2**63 - 1.
        Holders that share the lock have the same token. LockLost if it is not held."""
        self.check()
        return self._request.token

    @property
    def sequencer(self) -> str:
        """This hold as a text for other processes, which can check it with `Coordinator.check_sequencer`. LockLost if
        it is not held."""
        token, request, identity = self.token, self._request, self._loop.engine.identity
        mode = "s" if request.shared else "x"
        return f"v1:{identity.cluster_id}:{mode}:{token}:{request.session:x}:{request.id}:{request.name}"

    def held(self) -> bool:
        """Whether it is held now, by the clock. Never blocks."""
        lease, now = self._request.lease, self._loop.clock()
        stands = not self._ended and lease is not None and lease.stands(now) and now < self._request.until
        return stands and os.getpid() == self._pid

    def remaining(self) -> float:
        """Seconds for which it stays held even if the group does not answer any more; 0 if it is not held."""
        now = self._loop.clock()
        return max(0.0, min(self._lease().remaining(now), self._request.until - now)) if self.held() else 0.0

    def renew(self, ttl: float | None = None) -> None:
        """Let the hold last for `ttl` seconds from now, while its session stands; None: for the ttl that it has. The
        token stays. A shorter ttl counts at once, a longer one when the group has acknowledged it.

        Blocks for `default_timeout` at most, and not beyond the end of the ttl. LockLost if it is not held, or ends
        meanwhile. OutcomeUnknown if no answer came in time: `held()` and `remaining()` are still right, and the call
        may be repeated. ConfigurationError for an invalid ttl, or if there is none.
        """
        self._check_process()
        check_ttl(ttl)
        request, loop = self._request, self._loop
        seconds = ttl or (FOR_EVER if request.own_lease is None else request.own_lease.ttl)
        if seconds == FOR_EVER:
            raise ConfigurationError(
                f"{self._kind} {self.name!r} has no ttl, and lasts as long as its session; give one"
            )
        self.check()
        waiter = loop.waiter()
        loop.post(partial(self._renew, seconds, waiter.done))
        waiter.wait(min(self._caller.default_timeout, seconds, request.until - loop.clock()))
        answer = waiter.answer
        self.check()
        if answer is None:
            raise OutcomeUnknown(
                f"no answer came in time to the renewal of {self._kind} {self.name!r}, which is certain for "
                f"{self.remaining():.2f} s more; try again"
            )
        if isinstance(answer, CoordError):
            raise fresh(answer)
        if answer[0] == replies.NOT_HELD:
            raise self._lost_error(f"{self._kind} {self.name!r} was lost before it was renewed")
        if answer[0] != replies.OK:
            raise refusal(request, answer)

    def check(self, min_remaining: float = 0.0) -> None:
        """Raise LockLost unless it is held, and certain for at least `min_remaining` seconds more. Never blocks."""
        if not self.held():
            raise self._why_not_held()
        if self.remaining() < min_remaining:
            raise self._lost_error(
                f"{self._kind} {self.name!r} is certain for {self.remaining():.2f} s only, less than min_remaining="
                f"{min_remaining:g}: the group has acknowledged no renewal lately; begin nothing that takes longer"
            )

    def on_lost(self, fn: Callable[[str], object]) -> Callable[[str], object]:
        """Call `fn(reason)` when the hold is lost, or at once if it already is; never if it is released first.

        `fn` runs on the thread for callbacks, and its exceptions are logged. Returns `fn`. Reasons: "expired",
        "superseded", "lapsed", "closed", "stopped", "gone", "ttl"; for a leadership also "suspended". TypeError for a
        coroutine or generator function.
        """
        check_sync(fn, "on_lost")
        self._callbacks.append(fn)
        if self._ended == LOST:
            self._call_back()
        return fn

    def release(self) -> None:
        """Release the lock. Blocks until the group has confirmed that, for `default_timeout` at most.

        The hold ends with this call, and its release goes on in the background whatever this raises: NotHeld if it was
        released or lost before; OutcomeUnknown if no answer came in time.
        """
        self._check_process()
        if is_awaited():
            # A finalizer, which the garbage collector runs on a thread that must not wait.
            give_up(self)
            return
        waiter = self._loop.waiter()
        release = partial(self._loop.engine.requests.release, self._request)
        try:
            stood = self.held()
            if not self._has_now(RELEASED):
                raise NotHeld(f"{self._kind} {self.name!r} cannot be released: {self._what_became_of_it()}")
            self._loop.post(partial(release, waiter.done))
            waiter.wait(self._caller.default_timeout)
        except NotHeld:
            raise
        except BaseException:
            # KeyboardInterrupt, perhaps before the release was posted. Posting it twice does no harm.
            self._has_now(RELEASED)
            self._loop.post(partial(release, _nobody))
            raise
        answer = waiter.answer
        if answer is None:
            raise OutcomeUnknown(
                f"no answer within {self._caller.default_timeout:g} s to the release of {self._kind} "
                f"{self.name!r}; that goes on in the background, and the end of the session releases it at the latest"
            )
        if isinstance(answer, CoordError):
            raise fresh(answer)
        if answer[0] == replies.NOT_HELD and not stood:
            raise NotHeld(f"{self._kind} {self.name!r} was lost before it was released: its lease had run out")

    def downgrade(self) -> int:
        """Make an exclusive hold shared, without letting others take the lock in between; returns the new token. Other
        shared requests may then be granted. Blocks for `default_timeout` at most; OutcomeUnknown if no answer came,
        NotHeld if it is not held."""
        self._check_process()
        if self._request.permits != 1:
            raise ConfigurationError(
                f"lock {self.name!r} has permits={self._request.permits}; only one with 1 is shared"
            )
        if self._ended:
            raise NotHeld(f"{self._kind} {self.name!r} cannot be downgraded: {self._what_became_of_it()}")
        if self.shared:
            raise AlreadyHeld(f"{self._kind} {self.name!r} is held shared already; nothing was changed")
        answer = self._ask("downgrade", self._loop.engine.requests.downgrade)
        if answer is None:
            raise OutcomeUnknown(f"no answer came in time whether lock {self.name!r} is shared now; it is held still")
        if answer[0] != replies.GRANTED:
            raise NotHeld(f"{self._kind} {self.name!r} was lost before it was downgraded")
        token: int = answer[1]
        return token

    def __enter__(self) -> Hold:
        check_granted(self)
        blocks.add(blocks.Block(self, (self._caller, self._request.name), Scope(sys._getframe(1)), self), is_released)
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        try:
            # All blocks on this object have the same hold, so it does not matter which one ends.
            for block in blocks.of_handle(self)[-1:]:
                blocks.remove(block)
        finally:
            leave(self, error)

    def __repr__(self) -> str:
        mode = "shared" if self.shared else "exclusive"
        state = f"token {self._request.token}" if self.held() else self._ended or "not held"
        return f"<coord.{type(self).__name__} {self.name!r}, {mode}, {state}>"

    # -- within

    def _ask(self, what: str, begin: Callable[[Request, Callable[[Any], None]], None]) -> Any:
        """Have the loop's thread call `begin` with the request, and wait for the reply; None if none came in time."""
        waiter = self._loop.waiter()
        self._loop.post(partial(begin, self._request, waiter.done))
        if not waiter.wait(self._caller.default_timeout):
            _log.info("%s: no answer in time to the %s of %s %r", self._loop.name, what, self._kind, self.name)
        if isinstance(waiter.answer, CoordError):
            raise fresh(waiter.answer)
        return waiter.answer

    def _notify_with_ttl(self, notify: Callable[[Request], None], request: Request) -> None:
        notify(request)
        self._set_timer()

    def _renew(self, ttl: float, done: Callable[[Any], None]) -> None:
        self._loop.engine.requests.renew(self._request, ttl, self._loop.clock(), done)
        self._set_timer()

    def _set_timer(self) -> None:
        """On the loop's thread: see to it that the holder is told when its ttl runs out."""
        now, request = self._loop.clock(), self._request
        if request.state != OVER and not self._ended and request.until < self._look_at:
            self._look_at = min(request.until, now + _TIMER_SECONDS)
            self._loop.later(max(BRIEFLY, self._look_at - now), partial(self._look, self._look_at))

    def _look(self, due: float) -> None:
        if due == self._look_at:
            self._look_at = FOR_EVER
            self._loop.engine.requests.end_if_run_out(self._request, self._loop.clock())
            self._set_timer()

    def _was_lost(self, request: Request, reason: str) -> None:
        """On the loop's thread."""
        if self._ended:
            return
        self._reason = reason
        if not self._has_now(LOST):
            return
        say = _log.info if reason in ("closed", "stopped") else _log.warning
        said = self._loop.name, self._kind, self.name, _WHY.get(reason, reason)
        say("%s: lost %s %r: %s", *said, lock=self.name, token=request.token, reason=reason)
        self.lost.set()
        self._call_back()

    def _call_back(self) -> None:
        with suppress(IndexError):
            while True:
                fn = self._callbacks.popleft()
                self._loop.dispatcher.run(partial(_tell, fn, self._kind, self.name, self._reason))

    @property
    def _ended(self) -> str:
        """How it has ended; "" while it is held, or still being acquired."""
        end = self._end
        return end["how"][0] if end else ""

    def _has_now(self, ended: str) -> bool:
        """Note how it ends. False: it had ended before."""
        own = [ended]
        return self._end.setdefault("how", own) is own

    def _lease(self) -> Lease:
        lease = self._request.lease
        assert lease is not None, "not granted"
        return lease

    def _check_process(self) -> None:
        if os.getpid() != self._pid:
            raise ForkedError(
                f"{self._kind} {self.name!r} is held by process {self._pid}, not by its forked child {os.getpid()}; "
                "nothing was sent. Make and start a coordinator in the child, after the fork"
            )

    def _why_not_held(self) -> CoordError:
        if os.getpid() != self._pid:
            return self._lost_error(
                f"{self._kind} {self.name!r} is held by process {self._pid}, not by its forked child {os.getpid()}"
            )
        return self._lost_error(f"{self._kind} {self.name!r} is not held: {self._what_became_of_it()}")

    def _what_became_of_it(self) -> str:
        if self._ended == LOST:
            return f"it was lost, {_WHY.get(self._reason, self._reason)}. Somebody else may hold it"
        if self._ended == RELEASED:
            return "it was released before"
        if self._ended == GIVEN_UP or self._request.lease is None:
            return "it was never granted, or given up"
        if self._loop.clock() >= self._request.until:
            return f"{_WHY[TTL]}. Somebody else may hold it"
        return "its lease has run out, because the group has acknowledged no renewal. Somebody else may hold it"


# ---------------------------------------------------------------------------------------------------------------------
# For the modules that acquire holds, and give them up.


def request_of(hold: Hold) -> Request:
    return hold._request


def lease_of(hold: Hold) -> Lease:
    """The lease of its session. Only for a hold that was granted."""
    return hold._lease()


def end_of(hold: Hold) -> str:
    """How it has ended: RELEASED, LOST or GIVEN_UP; "" while it is held, or still being acquired."""
    return hold._ended


def is_released(hold: Hold | None) -> bool:
    return hold is not None and hold._ended == RELEASED


def reason_of(hold: Hold) -> str:
    """Why it was lost: one of the reasons of `Hold.on_lost`."""
    return hold._reason


def why_not_held(hold: Hold) -> CoordError:
    return hold._why_not_held()


def requirement(hold: Hold) -> commands.Command:
    """The condition for a transaction that is to happen only while `hold` is held. LockLost if it is not held now."""
    request = hold._request
    return commands.compare_hold(request.name, request.session, request.id, hold.token)


def give_up(hold: Hold) -> None:
    """Nobody uses this hold: withdraw its request, or release it, in the background. Harmless to repeat."""
    hold._has_now(GIVEN_UP)
    if hold._request.state != OVER:
        hold._loop.post(partial(hold._loop.engine.requests.abandon, hold._request))


def lapse(hold: Hold, reason: str) -> None:
    """End a hold whose lease ran out, even if the group does not know that yet."""
    Hold._was_lost(hold, hold._request, reason)


def retire(hold: Hold) -> None:
    """End a hold that is about to be released."""
    hold._has_now(RELEASED)
    hold.lost.set()


def check_granted(hold: Hold) -> None:
    """Before a `with` block starts: give the hold up and raise LockLost unless it is held."""
    hold._check_process()
    if not hold.held():
        error = hold._why_not_held()
        give_up(hold)
        raise error


def leave(hold: Hold, error: BaseException | None) -> None:
    """End a `with` block: release the hold. LockLost if it was lost, unless the block has raised `error`."""
    held = False
    try:
        held = hold.held()
        if hold._ended == LOST:
            raise hold._why_not_held()
        if not hold._ended:
            hold.release()
    except CoordError as problem:
        if error is not None:
            _log.warning("%s %r: %s", hold._kind, hold.name, problem)
            return
        if held or not isinstance(problem, NotHeld | OutcomeUnknown):
            raise
        raise hold._lost_error(
            f"{hold._kind} {hold.name!r} was not held any more at the end of its block: {problem}"
        ) from problem
    except BaseException:
        # KeyboardInterrupt, before the release was begun.
        give_up(hold)
        raise


def _tell(fn: Callable[[str], object], kind: str, name: str, reason: str) -> None:
    try:
        check_ignored(fn(reason), "on_lost")
    except Exception:
        _log.exception("the callback for the loss of %s %r raised", kind, name)


def _nobody(reply: object) -> None:
    """Ignore the reply: no caller waits for it."""
