"""This member's linearizable reads, from the call until the local state is new enough (Raft, section 8).

All reads that arrive in one turn share one question to the core. What must not live here: how the question is answered
(`coord.raft.read_index`), threads and waiting (`coord.engine.loop`).
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Sequence
from typing import Any


class Read:
    """A caller's request: tell me when the local state is as new as the group's was when I asked."""

    __slots__ = ("abandoned", "done")

    def __init__(self, done: Callable[[Any], None]) -> None:
        #: Called once, on the loop's thread, with None or an exception.
        self.done = done
        self.abandoned = False


class Confirmation(Read):
    """A leader's own question: does a quorum still follow me? It is answered at once, within the turn, and never asked
    again: if the core cannot tell, the answer is REFUSED."""

    __slots__ = ()


#: Tells a Confirmation that the core could not confirm the leadership.
REFUSED = object()


class Reads:
    """Each read is in one of three places: gathered, asked about, or known to need an index not yet applied."""

    def __init__(self) -> None:
        self.gathered: list[Read] = []
        self._asked: dict[int, list[Read]] = {}
        #: (log index, reads). Indexes never fall, because a later question gets no lower index.
        self.ready: deque[tuple[int, list[Read]]] = deque()
        self._number = 0
        self._not_before = 0.0

    def __len__(self) -> int:
        """How many callers wait."""
        waiting = [self.gathered, *self._asked.values(), *(reads for _, reads in self.ready)]
        return sum(type(read) is not Confirmation for reads in waiting for read in reads)

    def add(self, reads: Sequence[Read]) -> None:
        self.gathered += reads

    def ask(self, now: float) -> int | None:
        """Begin a question to the core for all gathered reads, and return its number. None: there are no reads, or the
        last question was refused too recently."""
        if not self.gathered or now < self._not_before:
            return None
        self._number += 1
        self._asked[self._number] = [read for read in self.gathered if not read.abandoned]
        self.gathered = []
        return self._number

    def due(self) -> float:
        """When there is something to ask; infinite when there is not."""
        return self._not_before if self.gathered else float("inf")

    def answered(self, numbers: Sequence[int], index: int) -> None:
        """The core has answered these questions: their reads need a state that includes log index `index`."""
        for number in numbers:
            self.ready.append((index, self._asked.pop(number, [])))

    def refused(self, numbers: Sequence[int], again_at: float) -> list[Confirmation]:
        """The core could not answer these questions. Their reads are asked again, not before `again_at`; confirmations
        are not, and are returned."""
        confirmations = []
        for number in numbers:
            for read in self._asked.pop(number, []):
                if isinstance(read, Confirmation):
                    confirmations.append(read)
                else:
                    self.gathered.append(read)
        self._not_before = again_at
        return confirmations

    def applied(self, index: int) -> list[Read]:
        """Remove and return the reads for which the state at log index `index` is new enough."""
        taken: list[Read] = []
        while self.ready and self.ready[0][0] <= index:
            taken += self.ready.popleft()[1]
        return taken

    def prune(self) -> None:
        """Forget the reads whose callers gave up. Needed while there is no leader to ask."""
        self.gathered = [read for read in self.gathered if not read.abandoned]

    def drop(self) -> list[Read]:
        """Remove and return all reads."""
        taken = [*self.gathered, *(read for asked in self._asked.values() for read in asked)]
        taken += [read for _, ready in self.ready for read in ready]
        self.gathered, self._asked = [], {}
        self.ready.clear()
        return taken
