"""The executor calls that a cancellation or an exception has left running under a hold.

Neither stops the thread that a task was awaiting, so the hold must outlast the task. `coord.aio.executors` finds these
calls, and `coord.aio.awaited_tasks` adds an entry for each task that a leader or a job leaves. This module does not
import asyncio, because synchronous stops use it too.
"""

import threading
from collections.abc import Callable
from concurrent import futures
from contextlib import suppress
from functools import partial
from typing import Any

from coord._client.lock_request import HELD
from coord._client.stop_state import StopPhase
from coord._concurrency import strands
from coord._concurrency.strands import Procedure, Wait
from coord._consensus.machine.cluster_clock import NANOSECONDS
from coord._features.calls.caller import CallerVar
from coord._features.locks.hold import Hold
from coord._features.locks.hold_state import CALLS_SECONDS, HoldState, Phase, state_of

#: The call that each thread is running.
_running: dict[int, ExecutorCall] = {}
#: The holds whose async blocks have ended, but have left executor calls running. A stop waits for them.
LATE_HOLDS: CallerVar[set[Hold]] = CallerVar(set, per_lifetime=True)


class ExecutorCall:
    """One call of `run_in_executor` under the holds of `owners`."""

    #: A weak reference to the future through which tasks await the call.
    outcome: Callable[[], Any] | None = None

    def __init__(self, owners: list[LeftCalls]) -> None:
        self.owners = owners
        #: Done when the function has ended, or can no longer start.
        self.future: futures.Future[Any] = futures.Future()
        #: The function's thread if that is known, and otherwise the event loop's thread.
        self.thread = threading.get_ident()

    def run(self, function: Callable[..., Any], /, *arguments: Any) -> Any:
        """Call `function` on the executor's thread, unless the call was cancelled."""
        if not self.future.set_running_or_notify_cancel():
            return None
        self.thread = threading.get_ident()
        try:
            _running[self.thread] = self
            return function(*arguments)
        finally:
            _running.pop(self.thread, None)
            self.future.set_result(None)

    def leave(self) -> None:
        """Record that the wait for this call was cancelled."""
        if not self.future.cancel():
            for owner in self.owners:
                owner.add(self)


class LeftCalls:
    """The calls that one block or function has left running. Any thread may use it, and only the waits block."""

    #: A weak reference to the task of the block or function. `coord.aio.executors.track` sets it.
    task: Callable[[], object] | None = None
    #: Called on an executor's thread if its call starts to wait for the end of the hold.
    on_exempt: Callable[[ExecutorCall], None] | None = None
    _is_closed = False

    def __init__(self, hold: HoldState) -> None:
        self.hold = hold
        #: The calls that are still running. Iterate over a copy.
        self.calls: dict[ExecutorCall, None] = {}
        #: The unfinished calls that `task` has awaited, directly or through other tasks. Iterate over a copy.
        #: A call that may belong to a background task has a function, which returns at the end whether it was awaited.
        self.awaited_calls: dict[ExecutorCall, Callable[[], bool] | None] = {}
        self._at_end: list[Callable[[], object]] = []

    def add(self, call: ExecutorCall) -> None:
        if not self._is_closed:
            self.calls[call] = None
            self.hold.left_calls = running = self.hold.left_calls or set()
            running.add(call.future)
            call.future.add_done_callback(running.discard)
            call.future.add_done_callback(partial(self.discard, call))
            if self not in call.owners:  # `exempt_this_thread` has just run
                self.discard(call)

    def add_awaited(self) -> None:
        """Add the calls that the task has awaited, because the block or function is ending with an exception.

        A queued call counts too. Another task may still await it, so it will run.
        """
        for call, was_awaited in self.awaited_calls.copy().items():
            if self in call.owners and (was_awaited is None or was_awaited()):
                self.add(call)

    def take_over(self, other: LeftCalls) -> None:
        """Add the running calls of a block that has ended."""
        for call in other.calls.copy():
            call.owners.append(self)
            self.add(call)

    def discard(self, call: ExecutorCall, future: object = None) -> None:
        self.calls.pop(call, None)
        self._check_end()

    def close(self) -> None:
        """Accept no further calls, because the block or function has ended."""
        self._is_closed = True

    @property
    def keeps_hold(self) -> bool:
        return bool(self.calls) and not self.hold.has_ended

    def ask_to_stop(self) -> bool:
        """Set `stopping` if calls keep the hold, and return whether they do."""
        if keeps_hold := self.keeps_hold:
            if (run := self.hold.losses.run) is not None:
                run.close()  # the job's function has ended, so this signal cannot have cut it short
            self.hold.ask_to_stop()
        return keeps_hold

    def wait(self) -> None:
        """Block until the calls or the hold have ended."""
        strands.run(self.waiting())

    def waiting(self) -> Procedure[None]:
        """Wait until the calls or the hold have ended."""
        return self._until(lambda: not self.keeps_hold)

    def waiting_after_loss(self) -> Procedure[None]:
        """If the hold is lost, wait until the calls have ended, but for at most the lock-delay."""
        hold = self.hold
        if not self.calls or hold.phase is not Phase.LOST:
            return
        deadline = hold.loop.clock() + hold.request.delay / NANOSECONDS

        def is_over() -> bool:
            if hold.loop.stop_state.phase is not StopPhase.RUNNING and hold.request.state != HELD:
                return True  # the lock is gone and no term follows, so the wait would protect nothing
            return not self.calls or hold.loop.clock() >= deadline

        yield from self._until(is_over)
        hold.left_calls = None  # or `HoldState.lapse` would wait for another lock-delay

    def _until(self, is_over: Callable[[], bool]) -> Procedure[None]:
        if not is_over():
            wait = Wait(is_over, CALLS_SECONDS)
            for call in self.calls.copy():
                call.future.add_done_callback(wait.notify)
            yield wait

    def awaited[T](self, work: Procedure[T]) -> Procedure[T]:
        """Run `work`, and then `waiting`. If the work fails, first ask the calls to stop, as its failure would have."""
        try:
            return (yield from work)
        except BaseException:
            self.ask_to_stop()
            raise
        finally:
            yield from self.waiting()

    def then(self, act: Callable[[], object]) -> None:
        """Call `act` once, on any thread, when no call is left. No call may be added afterwards."""
        self._at_end.append(act)
        self._check_end()

    def _check_end(self) -> None:
        if not self.calls:
            with suppress(IndexError):
                self._at_end.pop()()


def release_late(hold: Hold, left: LeftCalls) -> bool:
    """Keep the lock of an ending block until the calls in `left` have returned, and return whether it is kept.

    Call this before the block is unregistered, because a stop may close the session from then on.
    """
    state = state_of(hold)
    if not left.calls:
        return False
    state.lose_if_overdue()
    if not state.leave_to_calls():
        delay_stop_if_lost(hold, left)
        return False
    late_holds = LATE_HOLDS.get(state.caller)
    late_holds.add(hold)

    def release() -> None:
        state.release_after_calls()
        late_holds.discard(hold)

    left.then(release)
    return True


def delay_stop_if_lost(hold: Hold, left: LeftCalls) -> None:
    """Make a stop wait while a lost hold keeps its lock for the calls in `left`, because a stop would release it."""
    if left.calls and left.hold.phase is Phase.LOST:
        late_holds = LATE_HOLDS.get(left.hold.caller)
        late_holds.add(hold)
        left.then(partial(late_holds.discard, hold))


def exempt_this_thread(is_ending: Callable[[HoldState], bool]) -> None:
    """Do not keep the selected holds for the current thread's call, because that call is waiting for their end."""
    if (call := _running.get(threading.get_ident())) is not None:
        exempt = [owner for owner in call.owners if is_ending(owner.hold)]
        call.owners = [owner for owner in call.owners if owner not in exempt]
        for owner in exempt:
            owner.discard(call)
            if owner.on_exempt is not None:
                owner.on_exempt(call)
