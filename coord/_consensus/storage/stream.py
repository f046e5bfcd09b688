"""Tracks the last log position and the hard state while `Persist` records are written.

Each storage uses a `StreamEnd` to validate writes before they reach the disk, and to build the checkpoint that starts
the next segment.
"""

from coord._consensus.raft.messages import HardState, Persist


class StreamEnd:
    """The log position and hard state after the most recent write.

    The assertions in this class catch bugs that would otherwise look like corruption at the next start.
    """

    def __init__(self) -> None:
        self.seq = 0
        self.last_index = 0
        self.hard_state = HardState()
        #: The highest commit index seen.
        self.commit = 0
        # (index before the run, term) for each run of entries with the same term. Indexes and terms are increasing.
        self._runs: list[tuple[int, int]] = [(0, 0)]

    @property
    def position(self) -> tuple[int, int]:
        """Index and term of the last entry."""
        return self.last_index, self._runs[-1][1]

    def term_at(self, index: int) -> int | None:
        """Return the term of the entry at `index`, or None if the stream does not have it."""
        return next((term for before, term in reversed(self._runs) if before < index <= self.last_index), None)

    def reset(self, position: tuple[int, int]) -> None:
        self.last_index = position[0]
        self._runs = [position]

    def extend(self, first: int, last: int, term: int) -> None:
        run_term = self._runs[-1][1]
        assert first == self.last_index + 1, f"entry {first} cannot follow entry {self.last_index}"
        assert term >= run_term, f"entry {first} has term {term}, which is lower than the previous term {run_term}"
        if term != run_term:
            self._runs.append((first - 1, term))
        self.last_index = last

    def truncate(self, index: int) -> None:
        assert self._runs[0][0] < index <= self.last_index + 1, (
            f"cannot truncate from index {index}; the log ends at {self.last_index}"
        )
        self.last_index = index - 1
        while len(self._runs) > 1 and self._runs[-1][0] >= self.last_index:
            self._runs.pop()

    def compact(self, index: int) -> None:
        """Discard the term history up to `index`. Those entries will never be truncated."""
        while len(self._runs) > 1 and self._runs[1][0] <= index:
            del self._runs[0]

    def follow(self, persist: Persist) -> None:
        assert persist.seq > self.seq, f"write {persist.seq} is out of order; the previous write was {self.seq}"
        self.seq = persist.seq
        if persist.reset is not None:
            self.reset((persist.reset.index, persist.reset.term))
        if persist.truncate_from is not None:
            self.truncate(persist.truncate_from)
        for batch in persist.batches:
            self.extend(batch.first, batch.last, batch.term)
        # The commit index must not exceed the last entry in the stream (pitfall 43).
        commit = persist.commit if persist.commit < self.last_index else self.last_index
        if commit > self.commit:
            self.commit = commit
        after = persist.hard_state
        if after is not None:
            before = self.hard_state
            # Pitfall 3: a vote never changes within a term.
            kept = after.term > before.term or (after.term == before.term and before.vote in ("", after.vote))
            assert kept, f"the hard state {after} cannot follow {before}"
            self.hard_state = after
