"""Keeps the TTLs of `coordinator.locks(...)` from running out before its block starts.

The thread or task that waits for a later lock renews the earlier locks. The background loop does not, and the locks are
not acquired without a TTL, because a caller that hangs before its block must lose its locks too.
"""

import math
from collections.abc import Callable, Generator
from contextlib import closing
from functools import partial
from typing import Any

from coord._client.lock_request import ignore, refusal
from coord._client.loop import Loop
from coord._consensus.machine import replies
from coord._features.calls.steps import ResponseWaiter, Steps, WaitStep
from coord._features.locks.hold import Hold
from coord._features.locks.hold_state import HoldState, state_of
from coord._features.locks.lock import Acquisition, Lock, acquired_by
from coord.errors import CoordError

#: The share of a TTL that passes between two renewals. The rest is left for the group to acknowledge a renewal.
_INTERVAL = 1 / 3


class Ttls:
    """The holds with a TTL that one attempt of a statement has acquired."""

    def __init__(self) -> None:
        self._states: list[HoldState] = []
        #: When the next renewal is due, on the loop's clock.
        self.due = math.inf
        self._has_waited = False
        #: The names of the locks whose `restart_steps` the group has not acknowledged.
        self.unconfirmed: set[str] = set()

    def renewed_by(self, lock: Lock) -> Lock:
        """Make the acquisition of `lock` renew the earlier holds while it waits, and return `lock`."""
        return acquired_by(lock, partial(_RenewingAcquisition, self))

    def add(self, hold: Hold) -> None:
        """Renew `hold` from now on, unless it belongs to an outer block, whose TTL must keep running."""
        state = state_of(hold)
        lease = state.request.own_lease
        if lease is None or lease.ttl == math.inf or (state.uses is not None and len(state.uses.entries) > 1):
            return
        self._states.append(state)
        self._has_waited |= state.request.was_busy
        self.due = min(self.due, lease.until - (1 - _INTERVAL) * lease.ttl)
        self.renew_if_due(state.loop.clock())

    def renew_if_due(self, now: float) -> None:
        """Start a renewal of each hold if one is due. Never blocks."""
        if now < self.due:
            return
        self.due = math.inf
        for state in self._states:
            if not state.has_ended and now < state.request.until:
                self.due = min(self.due, now + _INTERVAL * _start_renewal(state, ignore))

    def restart_steps(self, new_waiter: Callable[[Loop], ResponseWaiter], seconds: float) -> Steps:
        """Restart every TTL just before the block, and wait up to `seconds` for the group.

        If all locks were granted promptly, nothing is sent, as for a single lock.
        """
        states = self._states
        if not states or not all(state.is_held() for state in states):
            return
        loop = states[0].loop
        now = loop.clock()
        leases = [state.request.own_lease for state in states]
        if not self._has_waited and all(lease is None or lease.is_fresh(now) for lease in leases):
            return
        waiters = [new_waiter(loop) for _ in states]
        for state, waiter in zip(states, waiters, strict=True):
            _start_renewal(state, waiter.done)
        for state, waiter in zip(states, waiters, strict=True):
            if waiter.answer is None:
                yield WaitStep(waiter, min(now + seconds, state.request.until) - loop.clock())
            answer = waiter.answer
            if answer is None or isinstance(answer, CoordError) or answer[0] == replies.NOT_HELD:
                self.unconfirmed.add(state.name)
                return
            if answer[0] != replies.OK:
                raise refusal(state.request, answer)


class _RenewingAcquisition(Acquisition):
    """An acquisition that interrupts its wait to renew the earlier holds. Its request keeps its place in the queue."""

    def __init__(self, ttls: Ttls, *arguments: Any) -> None:
        super().__init__(*arguments)
        self._ttls = ttls

    def _await_answer[W: ResponseWaiter](
        self, loop: Loop, hold: Hold, waiter: W, deadline: float, is_nested: Callable[[], bool] | None
    ) -> Generator[Any, Any, bool]:
        result = None
        with closing(super()._await_answer(loop, hold, waiter, deadline, is_nested)) as steps:
            while True:
                try:
                    step = steps.send(result)
                except StopIteration as end:
                    return bool(end.value)
                result = (yield from self._wait(loop, step)) if type(step) is WaitStep else (yield step)

    def _wait(self, loop: Loop, step: WaitStep[Any]) -> Generator[Any, Any, bool]:
        """Perform `step` in parts, each of which ends when a renewal is due."""
        ttls, ends_at = self._ttls, loop.clock() + step.seconds
        while ttls.due < ends_at:
            if (yield WaitStep(step.waiter, ttls.due - loop.clock())):
                return True
            ttls.renew_if_due(max(loop.clock(), ttls.due))  # a timer can fire slightly early
        return bool((yield WaitStep(step.waiter, ends_at - loop.clock())))


def _start_renewal(state: HoldState, done: Callable[[Any], None]) -> float:
    """Send a renewal with the hold's current TTL, and return that TTL."""
    lease = state.request.own_lease
    assert lease is not None
    state.loop.post(partial(state.renew, lease.ttl, done))
    return lease.ttl
