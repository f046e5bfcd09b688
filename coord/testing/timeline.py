"""Virtual time, in which events run one after another and the clock jumps from each event to the next."""

import heapq
from collections.abc import Callable
from typing import Any


class Timeline:
    """A heap of events. Events with the same time run in the order in which they were scheduled."""

    def __init__(self) -> None:
        self.now = 0.0
        #: The number of events that have run.
        self.count = 0
        self._planned = 0
        self._heap: list[tuple[float, int, Callable[..., None], tuple[Any, ...]]] = []

    def at(self, time: float, action: Callable[..., None], *arguments: Any) -> None:
        """Schedule `action(*arguments)` at `time`, or now if that time has passed."""
        self._planned += 1
        heapq.heappush(self._heap, (max(time, self.now), self._planned, action, arguments))

    def after(self, delay: float, action: Callable[..., None], *arguments: Any) -> None:
        self.at(self.now + delay, action, *arguments)

    def step(self, until: float) -> bool:
        """Run the next event if it is due by `until`. Return False if there is no such event."""
        if not self._heap or self._heap[0][0] > until:
            self.now = max(self.now, until)
            return False
        self.now, _, action, arguments = heapq.heappop(self._heap)
        self.count += 1
        action(*arguments)
        return True

    def run(self, until: float, most: int) -> bool:
        """Run all events that are due by `until`. Return False if the total number of events exceeds `most`."""
        while self.step(until):
            if self.count > most:
                return False
        return True
