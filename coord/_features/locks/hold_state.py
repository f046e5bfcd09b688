"""The private state of a `Hold`. Reading it has no effect, so coord's own code uses it instead of the public object.

A hold is valid as long as its session's lease and, if it has a TTL, its own lease. The calling thread compares these
with the clock, so a hold expires on time even if no message arrives and no other thread runs.
"""

import math
import os
from collections import deque
from collections.abc import Callable, Sized
from concurrent.futures import Future
from contextlib import suppress
from enum import Enum
from functools import partial
from typing import Any, Protocol

from coord._client.lease import LAPSED, REVOKED, TTL, HoldLease, Lease
from coord._client.lock_request import HELD, OVER, LockRequest
from coord._client.loop import Loop
from coord._concurrency.observed_events import Flag
from coord._concurrency.threads import BRIEF_WAIT_SECONDS
from coord._consensus.machine.cluster_clock import NANOSECONDS
from coord._consensus.names import shown_lock
from coord._features.calls.caller import Caller
from coord._features.running.consequences import BLOCK, Seen
from coord._features.running.seen import HoldLosses, next_moment
from coord._features.usage.callbacks import check_ignored
from coord._logs.logs import Log
from coord._settings.option_advice import how_to_raise
from coord.errors import CoordError, ForkedError, LockLost

_log = Log("coord.locks")

#: The message for each loss reason that callbacks receive.
_LOSS_MESSAGES = {
    "expired": "its session expired, because no renewal reached the group in time or the session was ended manually",
    "superseded": "another process started under this member's name and took over its session",
    "closed": "its coordinator was stopped",
    "stopped": "its coordinator has stopped",
    "lapsed": "the group did not respond within session_grace, so the session was abandoned",
    "gone": "the group no longer lists this process as the holder",
    "suspended": "its lease ran out, because the group did not acknowledge a renewal",
    REVOKED: "an operator or the time_limit of its job revoked it",
    TTL: "its ttl ran out before the group acknowledged a renew() call",
}
#: The reasons for which a hold ends with its coordinator.
_STOP_REASONS = ("closed", "stopped")
#: Replaces the messages that blame the group, if this process has stopped renewing.
_UNHEALTHY = "the health check failed or session.beat() was missed, so its session was not renewed"
_OVERDUE = "its lease was invalid for half of the lock-delay, so its work had to stop"
#: The maximum duration of a TTL timer, in seconds. Timers cannot be cancelled, and keep a released hold in memory.
_TIMER_SECONDS = 5.0
#: Seconds between two checks of whether the calls that keep a lock have ended.
CALLS_SECONDS = 0.05


class Phase(Enum):
    """The states of a hold. It ends only once, and the only later change is from KEPT to LOST."""

    #: The lock has not been granted yet.
    REQUESTED = "requested"
    #: The lock was granted. It is held whenever the leases are valid, which may recover after an outage.
    GRANTED = "granted"
    #: The application has released the lock, or a candidate has ended its term.
    RELEASED = "released"
    #: The request was withdrawn or the lock was released in the background, as after a timeout or an interrupt.
    GIVEN_UP = "given up"
    #: The coordinator is stopping. The application sees a loss, but the lock is kept until its block has ended.
    KEPT = "kept"
    #: The hold has ended against the application's will, so another process may have the lock.
    LOST = "lost"


class HoldState:
    """One acquisition of a lock, from its request to its end. Any thread may call the methods, which never block."""

    #: The exception raised after the hold is lost.
    lost_error: type[CoordError] = LockLost
    #: False for a leadership or a shard, which belongs to its campaign even in a `with` statement.
    is_plain_lock = True

    # The following defaults are in the class, because each assignment in `__init__` slows every lock.

    #: Why the lock was lost. See `Hold.on_lost` for the possible reasons.
    reason = ""
    #: The `next_moment` of the loss.
    lost_at = -math.inf
    #: A weak reference to the thread or task that has called `acquire`. None for a `with` block.
    user: Callable[[], object] | None = None
    #: The `coord._features.locks.reentry.Retained` of a hold that is re-entrant, or that a transaction may keep.
    uses: Any = None
    _loss_message = ""
    #: The due time of the current TTL timer. Timers that were set for another time do nothing.
    _timer_due = math.inf
    #: `stopping` was set by `ask_to_stop`, so the hold is not overdue.
    _was_asked_to_stop = False
    #: Only `release_after_calls` or `lapse` may release the lock.
    _is_left_to_calls = False
    #: The executor calls that a cancellation has left running under this hold. Each is removed when it ends.
    left_calls: set[Future[Any]] | None = None

    def __init__(
        self,
        noun: str,
        caller: Caller,
        loop: Loop,
        notify: Callable[[LockRequest], None],
        name: str,
        ttl: float | None,
        arguments: dict[str, Any],
    ) -> None:
        """Prepare a request. `noun` names the hold in messages, and `arguments` are those of `LockRequest`."""
        self.noun = noun
        self.caller = caller
        self.loop = loop
        #: The name that the application knows. For a leadership, it differs from the name of the lock.
        self.name = name
        self.request = LockRequest(name, notify=notify, lost=self._on_lost, **arguments)
        self.request.on_overdue = self._on_overdue
        if ttl is not None:
            self.request.own_lease = HoldLease(ttl, loop.clock(), loop.engine.options)
            self.request.notify = partial(self._notify_with_ttl, notify)
        #: The flags behind the events `Hold.lost` and `Hold.stopping`. Unlike `was_lost`, the flag `lost` is also set
        #: for a leadership that was released.
        self.lost = Flag()
        self.stopping = Flag()
        self.losses = HoldLosses()
        self._pid = os.getpid()
        #: The phase after the end. The first `setdefault` wins. A mutex could block the loop's thread if a signal
        #: handler interrupted the thread that holds it.
        self._end: dict[str, list[Phase]] = {}
        self._callbacks: deque[Callable[[str], object]] = deque()

    # -- reading

    @property
    def phase(self) -> Phase:
        if self._end:
            return self._end["how"][0]
        return Phase.GRANTED if self.was_granted else Phase.REQUESTED

    @property
    def was_granted(self) -> bool:
        return self.request.lease is not None

    @property
    def has_ended(self) -> bool:
        return bool(self._end)

    @property
    def was_lost(self) -> bool:
        return self.phase in (Phase.KEPT, Phase.LOST)

    @property
    def must_stop(self) -> bool:
        """Whether the hold is lost, or is *overdue*: its lease was invalid for so long that `stopping` was set."""
        return self.stopping.is_set or self.lost.is_set

    @property
    def lease(self) -> Lease:
        """The session's lease. The lock must have been granted."""
        lease = self.request.lease
        assert lease is not None, "not granted"
        return lease

    def is_held(self) -> bool:
        request = self.request
        lease = request.lease
        now = self.loop.clock()
        if self._end or lease is None or not lease.is_valid(now):
            return False
        return (request.own_lease is None or now < request.until) and os.getpid() == self._pid

    def is_unprotected(self) -> bool:
        """Return whether another process may get the lock, although the application has not released it."""
        if self.phase in (Phase.RELEASED, Phase.GIVEN_UP):
            return False
        if self.was_lost and self.reason not in _STOP_REASONS:
            return True
        now = self.loop.clock()
        return bool(self.request.ended) or not self.lease.is_valid(now) or now >= self.request.until

    def awaits_block(self, loop: Loop) -> bool:
        """Return whether the session of `loop` must last for as long as the block of this hold is open."""
        return self.loop is loop and self.is_plain_lock and (not self._end or self.phase is Phase.KEPT)

    # -- messages

    @property
    def shown_name(self) -> str:
        return shown_lock(self.name) if self.is_plain_lock else repr(self.name)

    @property
    def subject(self) -> str:
        return f"{self.noun} {self.shown_name}"

    def check_process(self) -> None:
        if os.getpid() != self._pid:
            raise ForkedError(
                f"{self.subject} is held by process {self._pid}, not by its forked child {os.getpid()}; "
                "nothing was sent. Create and start a coordinator in the child after the fork."
            )

    def error(self) -> CoordError:
        """Return the exception that explains why the lock is not held."""
        if os.getpid() != self._pid:
            return self.lost_error(
                f"{self.subject} is held by process {self._pid}, not by its forked child {os.getpid()}"
            )
        return self.lost_error(f"{self.subject} is not held: {self.explain_end()}")

    def explain_end(self) -> str:
        if self.reason == "closed" and self.loop.running:
            return f"it was lost, because {self._loss_message}. The work under it must end"
        phase = self.phase
        if phase in (Phase.KEPT, Phase.LOST):
            return f"it was lost, because {self._loss_message}. Another process may hold it"
        if phase is Phase.RELEASED:
            return "it was already released"
        if phase in (Phase.GIVEN_UP, Phase.REQUESTED):
            return "it was never granted, or was withdrawn"
        if self.loop.clock() >= self.request.until:
            return f"{_LOSS_MESSAGES[TTL]}. Another process may hold it"
        if self._is_unhealthy():
            return f"{_UNHEALTHY}. Another process may hold it"
        return "its lease has run out, because the group did not acknowledge a renewal. Another process may hold it"

    def _is_unhealthy(self) -> bool:
        lease = self.request.lease
        return lease is not None and self.loop.local.own.withholds_renewals(lease, self.loop.clock())

    # -- ending

    def end_as(self, phase: Phase) -> bool:
        """Record how this acquisition ended. Return False if it had already ended."""
        own = [phase]
        return self._end.setdefault("how", own) is own

    def retire(self) -> None:
        """End the hold and set `lost`, just before its lock is released."""
        self.end_as(Phase.RELEASED)
        self.lost.set()

    def withdraw_or_release(self) -> None:
        """Withdraw the request in the background, or release the lock if it was already granted. Idempotent."""
        if self._pid != os.getpid():
            return  # the hold belongs to the parent process
        if self._is_left_to_calls:
            return
        self.end_as(Phase.GIVEN_UP)
        if self.was_lost:
            self._end["how"][0] = Phase.LOST
        else:  # a lost hold keeps its promises, because a job that exceeded its time limit may still be running
            self.request.promises.clear()
        if self.request.state != OVER:
            self.loop.post(partial(self.loop.local.requests.abandon, self.request))

    def leave_to_calls(self) -> bool:
        """End the hold for the application, but keep the lock until `release_after_calls`.

        Returns False, and does nothing, if the hold is lost, overdue, released or already left to calls.
        """
        if not self.stopping.is_set and self.end_as(Phase.RELEASED):
            self.ask_to_stop()
        elif self.phase is not Phase.KEPT or self._is_left_to_calls:
            return False
        self._is_left_to_calls = True
        return True

    def release_after_calls(self) -> None:
        self._is_left_to_calls = False
        self.withdraw_or_release()

    def ask_to_stop(self) -> None:
        """Set `stopping` for the threads that the work has left running. The lock is not at risk."""
        if not self.stopping.is_set:
            self._was_asked_to_stop = True
            self.stopping.set()

    def release_if_kept(self) -> None:
        if self.phase is Phase.KEPT:
            self.withdraw_or_release()

    def lose(self, reason: str, message: str = "") -> None:
        """Mark the lock as lost, and run the `on_lost` callbacks.

        If the group still lists the hold, call `withdraw_or_release` to release the lock.
        """
        if self._end:
            return
        self.reason = reason
        self.lost_at = next_moment()
        if not message and reason in ("expired", "suspended", LAPSED) and self._is_unhealthy():
            message = _UNHEALTHY
        self._loss_message = message or _LOSS_MESSAGES.get(reason, reason)
        if not self.end_as(Phase.KEPT if reason in _STOP_REASONS else Phase.LOST):
            return
        log = _log.info if reason in _STOP_REASONS else _log.warning
        arguments = self.loop.name, self.subject, self._loss_message
        log("%s: lost %s: %s", *arguments, lock=self.name, token=self.request.token, reason=reason)
        self._signal_loss()
        self._call_back()

    def signal_stop(self) -> None:
        """Signal a loss to an open block, because its coordinator is stopping. The lock is kept for the block."""
        self.lose("closed")

    def lose_if_overdue(self) -> None:
        """Lose an overdue hold whose work has stopped. That work is unfinished, even if the lease has recovered."""
        if self.stopping.is_set and not self._was_asked_to_stop and not self._end and self._pid == os.getpid():
            self.lose(LAPSED, _OVERDUE)
            self._is_left_to_calls = True
            self.loop.post(self.lapse)

    def lose_if_cut_short(self) -> None:
        """Lose an overdue hold whose work has ended, if that work may have reacted to `stopping`."""
        if self.losses.seen & BLOCK.loses_hold:
            self.lose_if_overdue()

    def end_block(self) -> bool:
        """Return whether the block that is ending was protected to its end, and has not returned because of a signal.

        Call this before the block is unregistered, because a stop may close the session from then on.
        """
        request = self.request
        if self.uses is None or len(self.uses.entries) < 2:  # an outer block still relies on its promises
            request.promises.clear()
        self.lose_if_cut_short()
        if self.is_held():
            return True
        if self.phase is not Phase.KEPT or request.ended or self._pid != os.getpid():
            return False
        seen = self.losses.seen
        if self.lost.replacement or self.stopping.replacement:
            seen = seen | {Seen.ASSIGNED_EVENT}
        now = self.loop.clock()
        return not seen & BLOCK.voids_result_at_stop and self.lease.is_valid(now) and now < request.until

    # -- signals

    def add_callback(self, fn: Callable[[str], object]) -> None:
        """Call `fn(reason)` on the callback thread at the loss, or immediately if the lock is already lost."""
        self._callbacks.append(fn)
        if self.was_lost:
            self._call_back()

    def _call_back(self) -> None:
        with suppress(IndexError):
            while True:
                fn = self._callbacks.popleft()
                self.losses.seen.add(Seen.CALLBACK)
                self.loop.dispatcher.run(partial(_run_callback, fn, self.subject, self.reason))

    def _signal_loss(self) -> None:
        self.lost.set()
        self.stopping.set()

    # -- on the loop's thread

    def renew(self, ttl: float, done: Callable[[Any], None]) -> None:
        self.loop.local.requests.renew(self.request, ttl, self.loop.clock(), done)
        self._set_timer()

    def lapse(self, other_calls: Sized = (), since: float | None = None) -> None:
        """Give up a lost lock when its executor calls and `other_calls` have ended, or the lock-delay has passed.

        The group applies no lock-delay to a lock that is given up, so a successor would start beside those calls.
        """
        loop, request = self.loop, self.request
        since = loop.clock() if since is None else since
        is_delayed = loop.clock() < since + request.delay / NANOSECONDS
        if is_delayed and request.state == HELD and (other_calls or self.left_calls):
            loop.later(CALLS_SECONDS, partial(self.lapse, other_calls, since))
        else:
            loop.local.requests.lapse(request)

    def _on_lost(self, request: LockRequest, reason: str) -> None:
        self.lose(reason)

    def _on_overdue(self) -> None:
        if self._end:
            return
        run = self.losses.run
        is_only_recording = run is not None and run.has_returned
        if not is_only_recording and (self.stopping.is_watched or self.lost.is_watched or self._callbacks):
            if not self.stopping.is_watched:
                advice = "Check hold.stopping, because hold.lost and on_lost() can report the loss too late."
            elif self._is_unhealthy():
                advice = "The health check failed, or session.beat() was missed."
            else:
                advice = "To tolerate longer outages, raise the lock's lock_delay. "
                advice += how_to_raise("session_ttl", self.caller.options.session_ttl, "Alternatively")
            _log.warning(
                "%s: the work under lock %s must stop, because its lease has run out and another process may soon "
                "have the lock. %s",
                self.loop.name,
                self.shown_name,
                advice,
                lock=self.name,
            )
        self.stopping.set()

    def _notify_with_ttl(self, notify: Callable[[LockRequest], None], request: LockRequest) -> None:
        notify(request)
        self._set_timer()

    def _set_timer(self) -> None:
        """Set a timer that notifies the holder when the TTL expires."""
        now = self.loop.clock()
        request = self.request
        if request.state != OVER and not self._end and request.until < self._timer_due:
            self._timer_due = min(request.until, now + _TIMER_SECONDS)
            self.loop.later(max(BRIEF_WAIT_SECONDS, self._timer_due - now), partial(self._on_timer, self._timer_due))

    def _on_timer(self, due: float) -> None:
        if due == self._timer_due:
            self._timer_due = math.inf
            self.loop.local.requests.end_if_run_out(self.request, self.loop.clock())
            self._set_timer()


class HasState(Protocol):
    """A `Hold`, `Leadership` or `Shard`."""

    @property
    def _state(self) -> HoldState: ...


def state_of(hold: HasState) -> HoldState:
    return hold._state


def request_of(hold: HasState) -> LockRequest:
    return hold._state.request


def _run_callback(fn: Callable[[str], object], subject: str, reason: str) -> None:
    try:
        check_ignored(fn(reason), "on_lost")
    except Exception as error:
        _log.failure(error, "the on_lost callback of %s raised an exception", subject)
