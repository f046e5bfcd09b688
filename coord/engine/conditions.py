"""The conditions that callers of `coord.engine.loop.Loop.when` wait for.

What must not live here: the waiting itself.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable
from typing import Any

from coord.errors import CoordError
from coord.system.threads import Waiter

#: A function that returns None until the condition is true, and who waits for that.
Condition = tuple[Callable[[], Any], Waiter]


class Conditions:
    def __init__(self) -> None:
        #: Only the loop's thread touches these.
        self.awaited: list[Condition] = []
        #: Any thread adds those that it has given up.
        self.abandoned: deque[Condition] = deque()

    def add(self, condition: Condition) -> None:
        self.awaited.append(condition)

    def look(self) -> None:
        """Wake the callers whose condition has come true."""
        gone = [self.abandoned.popleft() for _ in range(len(self.abandoned))]
        waiting = []
        for entry in self.awaited:
            value = entry[0]()
            if value is not None:
                entry[1].done(value)
            elif entry not in gone:
                waiting.append(entry)
        self.awaited = waiting

    def end(self, error: CoordError) -> None:
        """Wake all callers, with `error`."""
        awaited, self.awaited = self.awaited, []
        for _, waiter in awaited:
            waiter.done(error)
