"""Makes the callers in one process take turns to update a key or a register.

Of several concurrent attempts only one succeeds, so a crowd that does not queue spends its time on conflicts. The queue
only saves attempts, and correctness depends on revisions alone. It therefore takes no lock: a race or an interrupt
costs at most a conflict, or one wait of `STALL_SECONDS`.
"""

from collections import deque
from collections.abc import Callable, Hashable
from contextlib import suppress
from contextvars import ContextVar
from functools import partial
from typing import Any

from coord._client.loop import Loop
from coord._concurrency.threads import Waiter
from coord._features.calls.caller import Caller, CallerVar
from coord._features.calls.steps import ResponseWaiter, Steps, WaitStep, run
from coord._features.running import lost_terms
from coord.errors import CoordError, Unavailable

#: A queue of updates that has not advanced for this many seconds is bypassed, because its first caller may be stuck.
STALL_SECONDS = 1.0
#: A caller that has waited long gives way to later ones, unless it still has the time of this many updates.
_MARGIN = 3


class _Queue:
    def __init__(self, now: float) -> None:
        #: The first caller is updating, and the others wait.
        self.turns: list[Turn] = []
        self.progressed_at = now
        #: The seconds that the latest updates took. The shorter one counts, so that one slow update fails no other.
        self.durations = deque([0.0], maxlen=2)

    def remove(self, turn: Turn) -> None:
        with suppress(ValueError):
            self.turns.remove(turn)
        for first in self.turns[:1]:
            first.wake()


class _Queues(dict[Hashable, _Queue]):
    """A coordinator's queues that are not empty, by subject and event loop."""

    _check_at = float("-inf")

    def watch(self, loop: Loop) -> None:
        """Make the background thread drop stuck callers while any caller is waiting, and wake all at a stop."""
        if (now := loop.clock()) >= self._check_at:
            if self._wake_all not in loop.at_end:
                loop.at_end.append(self._wake_all)
            self._check_at = now + STALL_SECONDS
            loop.later(STALL_SECONDS, partial(self._drop_stuck, loop, self._check_at))

    def _wake_all(self) -> None:
        for queue in self.copy().values():
            for turn in queue.turns.copy():
                turn.wake()

    def _drop_stuck(self, loop: Loop, due: float) -> None:
        if due != self._check_at:
            return  # a later timer has replaced this one
        self._check_at, now = float("-inf"), loop.clock()
        for queue in self.copy().values():
            if len(first := queue.turns[:2]) == 2:
                self.watch(loop)
                if queue.progressed_at + STALL_SECONDS <= now:
                    queue.remove(first[0])


_QUEUES = CallerVar(_Queues, per_lifetime=True)
_current: ContextVar[Turn | None] = ContextVar("coord_update_turn", default=None)


class Turn:
    """The place of one update in its queue."""

    def __init__(self, caller: Caller, kind: str, name: str, deadline: float, event_loop: object = None) -> None:
        """Prepare a turn. The caller must call `leave` afterwards, even after an exception.

        kind: "key" or "register".
        event_loop: a task's event loop. Each has its own queue, because all its tasks are stuck while it is blocked.
        """
        self.subject = caller, kind, name
        self.deadline = deadline
        self._loop = caller.running_loop()
        self._queues, self._queue_key = _QUEUES.get(caller), (kind, name, event_loop)
        self._queue: _Queue | None = None
        self._waiters: list[ResponseWaiter] = []
        self._began_at: float | None = None
        self.has_waited = self.has_left = self._is_rejected = False

    def steps(self, new_waiter: Callable[[], ResponseWaiter]) -> Steps:
        """Wait until the earlier callers have finished, or are stuck. Raises Unavailable if they take too long."""
        loop, now = self._loop, self._loop.clock()
        self._queue = queue = self._queues.setdefault(self._queue_key, _Queue(now))
        queue.turns.append(self)
        half = (self.deadline - now) / 2  # the other half is for the write
        late_at = now + half
        while queue.turns[:1] != [self] and self in queue.turns:
            if not self.has_waited:
                self.has_waited, waiter = True, new_waiter()
                self._waiters.append(waiter)
                continue  # the earlier caller may have left without finding this waiter
            if now >= late_at and now - queue.progressed_at >= min(STALL_SECONDS, half):
                break
            if now >= self.deadline:
                raise self._crowded_out()
            self._queues.watch(loop)
            loop.check()
            seconds = (late_at if now < late_at else self.deadline) - now
            if type(waiter) is Waiter:
                is_woken = lost_terms.wait(loop, waiter, seconds)
            else:
                is_woken = yield WaitStep(waiter, seconds)
            now = loop.clock()
            loop.check()
            # In the order of arrival, every caller of an overloaded queue would start just before its deadline, and
            # fail. Those with more time go first.
            needed = _MARGIN * min(queue.durations.copy()) if queue.turns[1:] else 0.0
            if is_woken and now >= max(late_at, self.deadline - needed):
                raise self._crowded_out()
            if is_woken or lost_terms.is_trapped(loop):
                break
        self._began_at = now

    def wake(self) -> None:
        if self._waiters:
            with suppress(IndexError):  # another thread was faster
                self._waiters.pop().done(None)

    def report_progress(self) -> None:
        """Show the later callers that the queue is not stuck."""
        if (queue := self._queue) is not None:
            queue.progressed_at = self._loop.clock()

    def run[T](self, function: Callable[..., T], /, *arguments: Any, **keywords: Any) -> T:
        """Call `function`. Its updates of the same subject use this turn, instead of waiting for it."""
        outer = _current.get()
        try:
            _current.set(self)
            return function(*arguments, **keywords)
        except Exception as error:
            self._is_rejected = not isinstance(error, CoordError)
            raise
        finally:
            _current.set(outer)

    def leave(self) -> None:
        """Let the next caller start. Idempotent, and never blocks."""
        self.has_left = True
        if (queue := self._queue) is None:
            return
        if (began_at := self._began_at) is not None:
            self._began_at, now = None, self._loop.clock()
            queue.durations.append(now - began_at)
            if now < self.deadline:
                self.report_progress()
        queue.remove(self)
        # An update whose function has raised causes no conflict. While updates end like that, more run side by side.
        if self._is_rejected:
            self._is_rejected = False
            for second in queue.turns[1:2]:
                queue.remove(second)
                second.wake()
        if not queue.turns and self._queues.get(self._queue_key) is queue:
            self._queues.pop(self._queue_key, None)

    def _crowded_out(self) -> Unavailable:
        _, kind, name = self.subject
        return Unavailable(
            f"Could not update the {kind} {name!r} in time, because too many callers in this process are updating it. "
            "Nothing was changed. Try again with a longer timeout, or spread the updates over several names."
        )


def in_turn[T](caller: Caller, kind: str, name: str, deadline: float, update: Callable[[Turn], T]) -> T:
    """Wait for this thread's turn, and return the result of `update`."""
    # A task has already waited for its turn. A signal handler or a nested update would wait for its own thread.
    if (turn := _current.get()) is not None and not turn.has_left and turn.subject == (caller, kind, name):
        return update(turn)
    turn = Turn(caller, kind, name, deadline)
    try:
        turn.run(run, turn.steps(caller.running_loop().waiter))
        result = turn.run(update, turn)
        turn.leave()
    except BaseException:
        turn.leave()
        raise
    return result
