"""Acquires the lock of a call that is skipped if the lock is busy, as with `on_busy="skip"`.

A skip tells the application that another caller is doing the work. `Lock.acquire` also returns None if the group does
not respond in time, or grants no locks yet. The acquisition in this module raises Unavailable in those cases.
"""

from collections.abc import Callable, Generator
from functools import partial
from typing import Any

from coord._client.lock_request import WAITING, LockRequest
from coord._client.loop import Loop
from coord._features.calls.caller import caller_of
from coord._features.calls.steps import ResponseWaiter, Steps, WaitStep
from coord._features.locks.hold import Hold
from coord._features.locks.hold_state import request_of, state_of
from coord._features.locks.lock import Acquisition, Lock, acquired_by
from coord._features.locks.reentry import Retained
from coord._features.locks.timeouts import gate_notice
from coord.errors import CoordError, Unavailable

#: Seconds that a new group may need before it grants locks.
_READY_SECONDS = 1.0
#: Seconds between two checks of whether the group has started to grant locks.
_POLL_SECONDS = 0.1
#: The timeout of a query that a queued request makes, in seconds. The caller cannot notice a grant during that query.
_QUERY_SECONDS = 1.0


def skipping(lock: Lock, failure: str) -> Lock:
    """Make `acquire` return None only if the group has answered that the lock is taken, and return `lock`.

    failure: the start of the error message if the group grants no locks, such as "work was not called".
    """
    return acquired_by(lock, partial(SkippingAcquisition, failure))


class SkippingAcquisition(Acquisition):
    """An acquisition that raises an error if it ends without the lock, unless the lock was taken."""

    def __init__(self, failure: str, *arguments: Any) -> None:
        super().__init__(*arguments)
        self._failure = failure
        #: Whether the group has reported a holder, an earlier request or a lock-delay at any time during the call.
        self.is_taken = False

    def steps[W: ResponseWaiter](
        self, new_waiter: Callable[[Loop], W], is_nested: Callable[[], bool] | None = None
    ) -> Generator[WaitStep[W] | Callable[[], Any], Any]:
        yield from super().steps(new_waiter, is_nested)
        if self._is_unexplained() and not self._waits:
            # The denial names no holder. Its cause is a lock-delay, or a group that is not ready even for free locks.
            loop = caller_of(self._lock).running_loop()
            retries_end = loop.clock() + _READY_SECONDS
            while self._is_unexplained():
                pause = max(_POLL_SECONDS, loop.local.requests.gate.remaining(loop.clock()))
                yield partial(self._query, None, self.seconds)
                if self.is_taken or loop.clock() + pause > retries_end:
                    break
                yield partial(loop.back_off, pause)
                yield from super().steps(new_waiter, is_nested)
        if self._is_unexplained():
            raise self._unavailable()

    def steps_to_enter(self, retained: Retained) -> Steps:
        yield from super().steps_to_enter(retained)
        if self.hold is None and not state_of(retained.hold).has_ended:
            raise self._unavailable()  # the lease of the thread's own hold has run out

    def _await_answer[W: ResponseWaiter](
        self, loop: Loop, hold: Hold, waiter: W, deadline: float, is_nested: Callable[[], bool] | None
    ) -> Generator[Any, Any, bool]:
        # If a request is queued while the group grants no locks, no later reply reports that it has lost to a rival.
        request = request_of(hold)
        while self._waits and not self.waits_forever and not (self.is_taken or request.was_busy):
            if deadline - loop.clock() <= _POLL_SECONDS or (yield WaitStep(waiter, _POLL_SECONDS)):
                break
            is_due = request.state == WAITING and not loop.local.requests.gate.remaining(loop.clock())
            if is_due and not request.was_busy and (left := deadline - loop.clock()) > 0:
                yield partial(self._query, request, min(left, _QUERY_SECONDS))
        return (yield from super()._await_answer(loop, hold, waiter, deadline, is_nested))

    def _is_granted(self, loop: Loop, request: LockRequest, is_answered: bool) -> bool:
        self.is_taken |= request.was_busy
        return super()._is_granted(loop, request, is_answered)

    def _is_unexplained(self) -> bool:
        return self.hold is None and not self.is_taken

    def _query(self, request: LockRequest | None, seconds: float) -> None:
        """Set `is_taken` from the lock's state, unless the group has granted the lock to `request`."""
        lock = self._lock
        try:
            facts = caller_of(lock).view.lock(lock.name, seconds)
        except Unavailable:
            if request is None:
                raise
            return  # a queued request outlasts an outage
        own = None if request is None else (request.session, request.id)
        if facts.ready and all((holder.session, holder.request) != own for holder in facts.holders):
            self.is_taken = bool(facts.holders or facts.queue or facts.pins or facts.delays_left(lock.shared))

    def _unavailable(self) -> CoordError:
        caller = caller_of(self._lock)
        if caller.is_deferred:
            return caller.still_starting()
        if notice := gate_notice(caller):
            return Unavailable(f"{self._failure}. {notice}")
        return caller.no_answer(True, self.seconds)
