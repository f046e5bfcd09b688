"""Linearizable reads without a log entry (ReadIndex, dissertation 6.4), and the heartbeat rounds that confirm them.

A *round* is a number that increases within a leader's term and is never reused, because reuse would let an old response
confirm a new read (pitfall 31). Every append and heartbeat carries the latest round, and the response echoes it. Once a
quorum has acknowledged round r, this member is known to have been the leader when r was *sent*. This has three
consequences. Reads that arrived before that moment are confirmed. A quorum was reachable (check-quorum). With lease
reads, no other leader can be elected for the minimum election timeout after that moment (pitfalls 32 to 34).
"""

from bisect import bisect_right
from collections import deque

#: A local read's number, or (follower, its request number).
type Reader = int | tuple[str, int]

#: How many send times are kept.
_ROUNDS_KEPT = 1024


class Rounds:
    """The heartbeat rounds that the leader has started in its current term, with their send times."""

    def __init__(self) -> None:
        self.newest = 0
        #: A subset of the rounds in increasing order, and when each was sent.
        self._numbers: list[int] = []
        self._times: list[float] = []

    def begin(self, now: float) -> int:
        """Start a new round and return its number."""
        self.newest += 1
        self._numbers.append(self.newest)
        self._times.append(now)
        if len(self._numbers) > _ROUNDS_KEPT:
            # Drop every second round instead of the oldest ones. A busy leader may start many rounds before a response
            # arrives, and that response must still count, or check-quorum would depose a healthy leader.
            del self._numbers[1::2], self._times[1::2]
        return self.newest

    def sent_at(self, number: int) -> float | None:
        """Return the send time of the heartbeat round `number`, or None if that round was never started. The result may
        be slightly too early."""
        position = bisect_right(self._numbers, number)
        return self._times[position - 1] if position and number <= self.newest else None


class PendingReads:
    """The reads that are waiting for a quorum to acknowledge their heartbeat round, oldest first.

    Invariant: both the rounds and the indexes in `confirming` are in increasing order.
    """

    def __init__(self) -> None:
        #: Reads that arrived before an entry of this term committed, so their index is not known yet (pitfall 30).
        self._parked: list[Reader] = []
        #: Reads that the next round will confirm.
        self.gathering: list[Reader] = []
        #: (round, index, readers).
        self.confirming: deque[tuple[int, int, list[Reader]]] = deque()

    def add(self, reader: Reader, *, parked: bool) -> None:
        (self._parked if parked else self.gathering).append(reader)

    def unpark(self) -> None:
        self.gathering += self._parked
        self._parked = []

    def assign_round(self, round_number: int, index: int) -> None:
        """Assign the newly collected reads to round `round_number`, with `index` as their read index."""
        self.confirming.append((round_number, index, self.gathering))
        self.gathering = []

    def confirmed(self, round_number: int, commit: int) -> list[tuple[int, list[Reader]]]:
        """Remove the confirmed reads, and return them as (index, readers) pairs.

        `round_number` is the heartbeat round that a quorum has acknowledged.

        Reads with an index above `commit` stay pending. Another leader could drop those entries, and the reader would
        then wait forever.
        """
        taken = []
        while self.confirming and self.confirming[0][0] <= round_number and self.confirming[0][1] <= commit:
            _, index, readers = self.confirming.popleft()
            taken.append((index, readers))
        return taken

    def drop(self) -> list[Reader]:
        """Remove and return all pending reads, after the leader has stepped down."""
        readers = [*self._parked, *self.gathering]
        for _, _, confirming in self.confirming:
            readers += confirming
        self.__init__()  # type: ignore[misc]
        return readers


class ForwardedReads:
    """A follower's pending read requests to its leader. The requests are numbered, so that one response also covers all
    earlier requests.

    A read never joins a request that was already sent, because the leader may take the request as proof that this
    member was in its term after the read began.

    Numbering starts at a random value, because a response to a request from before a restart may still be in flight and
    must not be matched to a newer request (the follower's equivalent of pitfall 31).
    """

    def __init__(self, number: int) -> None:
        self.number = number
        self._gathering: list[int] = []
        self._requested: deque[tuple[int, list[int]]] = deque()
        self.requested_at = 0.0

    @property
    def waits(self) -> bool:
        """Whether any read is still waiting for a response."""
        return bool(self._requested or self._gathering)

    def add(self, read_id: int) -> None:
        self._gathering.append(read_id)

    def next_request(self, now: float, retry_after: float) -> int | None:
        """Return the number of the request to send now, or None if there is no new read and no response is overdue."""
        if self._gathering:
            self.number += 1
            self._requested.append((self.number, self._gathering))
            self._gathering = []
        elif not self._requested or now < self.requested_at + retry_after:
            return None
        self.requested_at = now
        return self.number

    def retry_at(self, retry_after: float) -> float:
        return self.requested_at + retry_after if self._requested else float("inf")

    def answered(self, number: int) -> list[int]:
        """Remove and return the reads covered by the response to request `number`."""
        taken: list[int] = []
        while self._requested and self._requested[0][0] <= number <= self.number:
            taken += self._requested.popleft()[1]
        return taken

    def drop(self) -> list[int]:
        readers = [read_id for _, requested in self._requested for read_id in requested] + self._gathering
        self._requested.clear()
        self._gathering = []
        return readers
