"""The in-memory Raft log, which holds the batches after a base index and tracks how many of them are on disk."""

from bisect import bisect_right
from collections.abc import Sequence

from coord._consensus.raft.batch import Batch


class RaftLog:
    """A sequence of consecutive batches that covers the log indexes from `base + 1` to `last_index`. Terms never
    decrease.

    Invariant: persisted <= last_index.
    """

    def __init__(self, base: int, base_term: int | None, base_time: int, batches: Sequence[Batch] = ()) -> None:
        #: Log index before the first retained batch. If `base_term` is unknown (None), no append can match there.
        self.base = base
        self.base_term = base_term
        self.base_time = base_time
        #: Index, term and cluster time (nanoseconds) of the last entry. Cached because they are read frequently.
        self.last_index, self.last_term, self.last_time = base, base_term or 0, base_time
        self._batches: list[Batch] = []
        #: First index of each batch, for bisection.
        self._firsts: list[int] = []
        self.bytes = 0
        for batch in batches:
            self.append(batch)
        #: Log index up to which the current entries are known to be durable on this member's disk.
        self.persisted = self.last_index
        #: Incremented by each truncation and reset. A sync that started earlier does not cover entries appended later.
        self.epoch = 0

    @property
    def first_index(self) -> int:
        return self.base + 1

    def _update_last(self) -> None:
        """Update the cached index, term and time of the last entry."""
        if self._batches:
            last = self._batches[-1]
            self.last_index, self.last_term, self.last_time = last.last, last.term, last.time
        else:
            self.last_index, self.last_term, self.last_time = self.base, self.base_term or 0, self.base_time

    def term_at(self, index: int) -> int | None:
        """Return the term of the entry at `index`, or None if the entry is missing or compacted."""
        if index == self.base:
            return self.base_term
        if index == self.last_index:
            return self.last_term
        if not self.base < index <= self.last_index:
            return None
        return self._batches[self._position(index)].term

    def batch_at(self, index: int) -> Batch:
        """Return the batch that contains `index`."""
        assert self.base < index <= self.last_index, f"index {index} is outside {self.first_index}-{self.last_index}"
        return self._batches[self._position(index)]

    def ends_batch(self, index: int) -> bool:
        """Return whether `index` is the last index of a batch or the base index of the log."""
        if index in (self.last_index, self.base):
            return True
        return self.base < index < self.last_index and self.batch_at(index).last == index

    def append(self, batch: Batch) -> None:
        assert batch.first == self.last_index + 1, f"{batch!r} after {self.last_index}"
        assert batch.term >= self.last_term, f"{batch!r} cannot follow an entry of term {self.last_term}"
        self._batches.append(batch)
        self._firsts.append(batch.first)
        self.last_index, self.last_term, self.last_time = batch.last, batch.term, batch.time
        self.bytes += len(batch.data)

    def truncate_from(self, index: int) -> None:
        """Remove the entries from `index` onward. `index` must be the first index of a batch."""
        position = self._position(index)
        assert self._firsts[position] == index, f"cannot truncate at {index}, inside {self._batches[position]!r}"
        self.bytes -= sum(len(batch.data) for batch in self._batches[position:])
        del self._batches[position:], self._firsts[position:]
        self._update_last()
        self.persisted = min(self.persisted, index - 1)
        self.epoch += 1

    def between(self, low: int, high: int) -> list[Batch]:
        """Return the batches from index `low` to index `high`, which must both be batch boundaries."""
        if low > high:
            return []
        found = self._batches[bisect_right(self._firsts, low) - 1 : bisect_right(self._firsts, high)]
        assert found[0].first == low and found[-1].last == high, (
            f"range {low}-{high} splits {found[0]!r} or {found[-1]!r}"
        )
        return found

    def from_index(self, index: int, max_bytes: int) -> list[Batch]:
        """Return the batches starting at `index`, up to `max_bytes` in total. At least one batch is returned."""
        position = self._position(index)
        assert self._firsts[position] == index, f"index {index} is inside {self._batches[position]!r}"
        end, size = position, 0
        while end < len(self._batches):
            size += len(self._batches[end].data)
            if end > position and size > max_bytes:
                break
            end += 1
        return self._batches[position:end]

    def bytes_after(self, index: int) -> int:
        """Return the encoded size of all batches that start after `index`."""
        if index >= self.last_index:
            return 0
        position = bisect_right(self._firsts, index)
        return sum(len(batch.data) for batch in self._batches[position:])

    def newest_not_above(self, index: int, term: int) -> tuple[int, int]:
        """Return the (index, term) of the last entry that exceeds neither `index` nor `term`.

        If there is no such entry, return the base of the log.

        This lets the leader and follower skip a whole conflicting suffix in one step (Raft 5.3, pitfall 19). Only batch
        boundaries are considered, because logs that share an entry share its whole batch.
        """
        if index >= self.last_index:
            index = self.last_index
            if self.last_term <= term:
                return index, self.last_term
        while index > self.base:
            batch = self._batches[self._position(index)]
            if batch.term <= term and batch.last == index:
                return index, batch.term
            index = batch.first - 1
        return self.base, self.base_term or 0

    def compact(self, index: int) -> None:
        """Discard the batches that end at or before `index`."""
        count = bisect_right(self._firsts, index)
        if count and self._batches[count - 1].last > index:
            count -= 1
        if count == 0:
            return
        last = self._batches[count - 1]
        self.base, self.base_term, self.base_time = last.last, last.term, last.time
        self.bytes -= sum(len(batch.data) for batch in self._batches[:count])
        del self._batches[:count], self._firsts[:count]
        self._update_last()

    def reset(self, base: int, base_term: int, base_time: int) -> None:
        """Discard all batches, because a snapshot at `base` replaces them."""
        self.base, self.base_term, self.base_time = base, base_term, base_time
        self._batches, self._firsts, self.bytes = [], [], 0
        self._update_last()
        self.persisted = base
        self.epoch += 1

    def _position(self, index: int) -> int:
        return bisect_right(self._firsts, index) - 1
