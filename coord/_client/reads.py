"""Holds this member's linearizable reads until the local state is up to date (Raft paper, section 8).

All reads that arrive in one loop iteration share one ReadIndex request, which `coord._consensus.raft.read_index`
answers.
"""

from collections import deque
from collections.abc import Callable, Sequence
from typing import Any


class Read:
    """A request to be notified once the local state includes all writes committed before the request."""

    __slots__ = ("abandoned", "done")

    def __init__(self, done: Callable[[Any], None]) -> None:
        #: Called once, on the loop's thread, with None or an exception.
        self.done = done
        self.abandoned = False


class Confirmation(Read):
    """A leader's check that a quorum still follows it.

    The result is delivered immediately instead of at the end of the loop iteration. The check is never retried: if the
    Raft core cannot confirm leadership, the result is REFUSED.
    """

    __slots__ = ()


#: The result of a Confirmation when the core could not confirm leadership.
REFUSED = sentinel("REFUSED")


class Reads:
    """Pending reads. Each read is queued, waiting for its read index, or waiting for that index to be applied."""

    def __init__(self) -> None:
        self.queued: list[Read] = []
        self._in_flight: dict[int, list[Read]] = {}
        #: (log index, reads). The indexes never decrease, because a later request never gets a lower index.
        self.ready: deque[tuple[int, list[Read]]] = deque()
        self._number = 0
        self._not_before = 0.0

    def __len__(self) -> int:
        """Return the number of waiting callers."""
        waiting = [self.queued, *self._in_flight.values(), *(reads for _, reads in self.ready)]
        return sum(type(read) is not Confirmation for reads in waiting for read in reads)

    def add(self, reads: Sequence[Read]) -> None:
        self.queued += reads

    def start_request(self, now: float) -> int | None:
        """Start a ReadIndex request for all queued reads, and return its number. Return None if there are no reads, or
        if the last request was refused too recently."""
        if not self.queued or now < self._not_before:
            return None
        self._number += 1
        self._in_flight[self._number] = [read for read in self.queued if not read.abandoned]
        self.queued = []
        return self._number

    def due(self) -> float:
        """Return when the next ReadIndex request is due, or infinity if no reads are queued."""
        return self._not_before if self.queued else float("inf")

    def answered(self, numbers: Sequence[int], index: int) -> None:
        """Record that the reads in the given ReadIndex requests can be served once log index `index` is applied."""
        for number in numbers:
            self.ready.append((index, self._in_flight.pop(number, [])))

    def refused(self, numbers: Sequence[int], again_at: float) -> list[Confirmation]:
        """Requeue the reads of rejected ReadIndex requests, to be retried at `again_at` or later.

        Leadership checks are not retried, and are returned instead.
        """
        confirmations = []
        for number in numbers:
            for read in self._in_flight.pop(number, []):
                if isinstance(read, Confirmation):
                    confirmations.append(read)
                else:
                    self.queued.append(read)
        self._not_before = again_at
        return confirmations

    def applied(self, index: int) -> list[Read]:
        """Remove and return the reads that can be served now that log index `index` has been applied."""
        taken: list[Read] = []
        while self.ready and self.ready[0][0] <= index:
            taken += self.ready.popleft()[1]
        return taken

    def prune(self) -> None:
        """Drop abandoned reads, which would otherwise accumulate while there is no leader."""
        self.queued = [read for read in self.queued if not read.abandoned]

    def drop(self) -> list[Read]:
        """Remove and return all reads."""
        taken = [*self.queued, *(read for in_flight in self._in_flight.values() for read in in_flight)]
        taken += [read for _, ready in self.ready for read in ready]
        self.queued, self._in_flight = [], {}
        self.ready.clear()
        return taken
