"""Requests from other threads to the loop thread: calls (`Loop.call`) and conditions (`Loop.when`)."""

from collections.abc import Callable
from typing import Any

from coord._concurrency.threads import Waiter
from coord.errors import CoordError

#: Seconds that a caller allows its own process's background thread to respond, even if its timeout is shorter. Without
#: this, `timeout=0` would expire before the thread could report what it already knows.
RESPONSE_SECONDS = 0.5

#: A function that returns None until the condition is true, and the waiter to wake at that point.
type Condition = tuple[Callable[[], Any], Waiter]


class LoopCall:
    """A function call for the loop thread to run. The call is skipped if its caller has already timed out."""

    def __init__(self, function: Callable[[], Any], waiter: Waiter) -> None:
        #: Whichever thread pops the function decides: the loop's thread runs it, the caller cancels it.
        self._pending = [function]
        self._waiter = waiter

    def run(self) -> None:
        if (function := self._claim()) is not None:
            try:
                self._waiter.done((function(), None))
            except Exception as error:
                self._waiter.done((None, error))

    def wait(self, timeout: float) -> bool:
        """Wait for the function to run, and return whether it did. A timeout cancels the call unless it has started."""
        if self._waiter.wait(max(timeout, RESPONSE_SECONDS)):
            return True
        return self._claim() is None and self._waiter.wait(RESPONSE_SECONDS)

    def result(self) -> Any:
        """Return the function's result, or raise its exception."""
        result, error = self._waiter.answer
        if error is not None:
            raise error
        return result

    def _claim(self) -> Callable[[], Any] | None:
        try:
            return self._pending.pop()
        except IndexError:
            return None


class ConditionWaiters:
    def __init__(self) -> None:
        #: The conditions that are not true yet. Only the loop's thread uses this list.
        self.awaited: list[Condition] = []

    def add(self, condition: Condition) -> None:
        self.awaited.append(condition)

    def discard(self, condition: Condition) -> None:
        self.awaited = [entry for entry in self.awaited if entry is not condition]

    def check(self) -> None:
        """Wake each caller whose condition is now true."""
        waiting = []
        for entry in self.awaited:
            value = entry[0]()
            if value is not None:
                entry[1].done(value)
            else:
                waiting.append(entry)
        self.awaited = waiting

    def end(self, error: CoordError) -> None:
        """Wake all waiting callers and pass them `error`."""
        awaited, self.awaited = self.awaited, []
        for _, waiter in awaited:
            waiter.done(error)
