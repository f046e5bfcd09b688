"""An in-memory disk for simulated members, which can misdirect writes. The real storage code runs on top of this disk.

`SimDisk.view` tracks the data that is actually durable, so that checkers can compare it with what the storage reported.
`SimStorage` is `DiskStorage` without its thread. The simulation decides when each sync completes.
"""

import random
import threading
from bisect import bisect_right
from collections.abc import Callable, Sequence

from coord._consensus.raft.batch import Batch
from coord._consensus.raft.messages import HardState, Persist, SnapshotMeta
from coord._consensus.storage.base import Recovered
from coord._consensus.storage.directory import DataDirectory
from coord._consensus.storage.disk import DiskStorage, Group
from coord._consensus.storage.records import RECORD_HEADER_BYTES
from coord._consensus.storage.recovery import SEGMENT_PREFIX, is_segment_name
from coord.testing.memory_disk import SECTOR_BYTES, MemoryDisk, NameChange

#: Where a member keeps its data.
DATA = "/data"


class DurableState:
    """The term, vote and log stored on a disk."""

    def __init__(self) -> None:
        self.hard_state = HardState()
        self.commit = 0
        self.base, self.base_term = 0, 0
        self.batches: list[Batch] = []
        self._firsts: list[int] = []

    @property
    def last(self) -> int:
        return self.batches[-1].last if self.batches else self.base

    def apply(self, persist: Persist) -> None:
        if persist.reset is not None:
            self.reset(persist.reset.index, persist.reset.term)
        if persist.truncate_from is not None:
            assert self.base < persist.truncate_from <= self.last + 1, f"{persist.truncate_from} of {self.last}"
            self.keep(bisect_right(self._firsts, persist.truncate_from - 1))
        for batch in persist.batches:
            self.append(batch)
        if persist.hard_state is not None:
            self.hard_state = persist.hard_state
        self.commit = max(self.commit, persist.commit)

    def append(self, batch: Batch) -> None:
        assert batch.first == self.last + 1, f"{batch!r} does not follow the last index, {self.last}"
        self.batches.append(batch)
        self._firsts.append(batch.first)

    def reset(self, index: int, term: int) -> None:
        self.base, self.base_term = index, term
        self.batches, self._firsts = [], []

    def keep(self, count: int) -> None:
        """Keep only the first `count` batches."""
        del self.batches[count:], self._firsts[count:]

    def term_at(self, index: int) -> int | None:
        """Return the term of the entry at `index`, or None if the entry is missing or only in a snapshot."""
        if index == self.base:
            return self.base_term
        if not self.base < index <= self.last:
            return None
        return self.batches[bisect_right(self._firsts, index) - 1].term

    def holds(self, index: int, term: int) -> bool:
        """Return whether the entry exists. Entries below `base` are assumed to exist, because snapshots cover only
        committed data."""
        return index < self.base or self.term_at(index) == term


class SimDisk(MemoryDisk):
    """A `MemoryDisk` that can also simulate misdirected writes."""

    def __init__(self, capacity: int | None = None) -> None:
        super().__init__(capacity)
        self.view = DurableState()
        #: Writes given to the log that are not durable yet, oldest first.
        self.pending_writes: list[Persist] = []
        #: Why the data on this disk can no longer be trusted; "" if it can.
        self.corruption = ""
        #: A write was misdirected and no later record reveals it yet, so recovery would trust the log.
        self.has_hidden_corruption = False
        #: If set, the next write to the log goes to a wrong place, which this random stream chooses.
        self.misdirect: random.Random | None = None
        #: Segments written to since their last sync, and from which offset.
        self._written: dict[str, int] = {}
        self._misdirected = False
        #: The (file, offset) where the log's last commit started. The log marks all earlier data as durable.
        self.last_commit: tuple[str, int] = ("", 0)

    # For the storage.

    def write(self, handle: int, offset: int, buffers: Sequence[bytes | memoryview]) -> None:
        name = self._log_name(handle)
        if not name:
            super().write(handle, offset, buffers)
            return
        self._written.setdefault(name, offset)
        rng = self.misdirect
        if rng is not None and offset >= 2 * SECTOR_BYTES:
            self.misdirect, self._misdirected = None, True
            self.corruption, self.has_hidden_corruption = "a write was misdirected", True
            # Move it back by whole sectors, over earlier data.
            offset -= SECTOR_BYTES * (1 + rng.randrange(offset // SECTOR_BYTES))
        super().write(handle, offset, buffers)

    def write_synced(self, handle: int, offset: int, buffers: Sequence[bytes | memoryview]) -> None:
        super().write_synced(handle, offset, buffers)
        self._synced(handle)

    def sync(self, handle: int) -> None:
        super().sync(handle)
        self._synced(handle)

    def _synced(self, handle: int) -> None:
        name = self._log_name(handle)
        begun = self._written.pop(name, None)
        if begun is not None:
            self.last_commit = (name, begun)
            self.has_hidden_corruption, self._misdirected = self._misdirected, False

    def _log_name(self, handle: int) -> str:
        """Return the log segment name for `handle`, even while the file has a temporary name, or "" for other files."""
        file = self._handles.get(handle)
        for names in self._names.values():
            for name, known in names.items():
                if known is file and name.startswith(SEGMENT_PREFIX):
                    return name.removesuffix(".tmp")
        return ""

    def log_is_synced(self) -> bool:
        """Return whether all log data and file names are synced. Header-only marker records are ignored, because
        durability does not depend on them."""
        names: set[str] = set()
        files = {id(file): name for entries in self._names.values() for name, file in entries.items()}
        for change in self._pending:
            if isinstance(change, NameChange):
                names.update(name for name, file in change.entries.items() if file is not None)
            elif len(getattr(change, "data", b"")) != RECORD_HEADER_BYTES:
                names.add(files.get(id(change.file), ""))
        return not any(is_segment_name(name) for name in names)

    def settle(self, seq: int) -> None:
        """Apply the writes up to `seq` to `self.view`, because the storage has reported them as durable.

        Does nothing if the log has not actually been synced.
        """
        if self.log_is_synced():
            while self.pending_writes and self.pending_writes[0].seq <= seq:
                self.view.apply(self.pending_writes.pop(0))

    # For the simulation.

    def clear_failures(self) -> None:
        """Cancel all scheduled failures."""
        self._failures.clear()

    def lose(self, rng: random.Random, *, power: bool) -> SimDisk:
        """Simulate a process crash, or a power failure if `power` is set, and return the resulting disk."""
        if not power:
            self.restart()
            return self
        survivor = self.crash(rng, subset=rng.random() < 0.3)
        assert isinstance(survivor, SimDisk)
        survivor.view, survivor.pending_writes, survivor.corruption = self.view, self.pending_writes, self.corruption
        survivor.has_hidden_corruption, survivor.misdirect = self.has_hidden_corruption, self.misdirect
        survivor.last_commit = self.last_commit
        return survivor

    def compare(self, recovered: Recovered) -> str:
        """Check that the recovered state contains all durable writes. It may also contain writes that were in flight,
        but only in their original order and without gaps.

        On success, make the recovered state the new `view` and return "". Otherwise describe the mismatch.
        """
        found = DurableState()
        found.hard_state, found.commit = recovered.hard_state, recovered.commit
        snapshot = recovered.snapshot
        if snapshot is not None:
            found.reset(snapshot.index, snapshot.term)
        if recovered.batches and recovered.batches[0].first <= found.base:
            found.reset(recovered.batches[0].first - 1, 0)
        for batch in recovered.batches:
            found.append(batch)
        expected, description = self.view, []
        for persist in (None, *self.pending_writes):
            if persist is not None:
                expected.apply(persist)
            description.append(f"{expected.hard_state} to {expected.last}")
            if _same(found, expected, snapshot):
                if snapshot is not None and not found.holds(snapshot.index, snapshot.term):
                    found.reset(snapshot.index, snapshot.term)
                self.view, self.pending_writes = found, []
                return ""
        return f"kept {' or '.join(description)}; found {found.hard_state} to {found.last}, snapshot {snapshot}"


def _same(found: DurableState, expected: DurableState, snapshot: SnapshotMeta | None) -> bool:
    if found.hard_state != expected.hard_state:
        return False
    if snapshot is not None and not expected.holds(snapshot.index, snapshot.term):
        # The log ended before the snapshot or conflicted with it, so the snapshot has replaced it.
        return not found.batches
    last = max(expected.last, snapshot.index if snapshot is not None else 0)
    return found.last == last and all(expected.holds(batch.last, batch.term) for batch in found.batches)


class SimStorage(DiskStorage):
    """The real disk storage, with the simulation taking the place of its sync thread.

    The storage calls `request_sync` when writes are pending, and the simulation then calls `work`. If `inline` is set,
    writes complete immediately, so `work` only has to retry writes that failed because the disk was full.
    """

    def __init__(
        self,
        directory: DataDirectory,
        disk: SimDisk,
        *,
        mint: Callable[[], int],
        segment_bytes: int,
        inline: bool,
        request_sync: Callable[[], None],
    ) -> None:
        super().__init__(directory, mint=mint, fsync="inline" if inline else "thread", segment_bytes=segment_bytes)
        #: The result of `recover`.
        self.recovered: Recovered | None = None
        self._disk = disk
        self._request_sync = request_sync

    def recover(self) -> Recovered:
        self.recovered = super().recover()
        return self.recovered

    def _start_thread(self) -> None:
        # The thread is never started. Its presence makes `DiskStorage` queue its writes, which `work` then performs.
        self._thread = threading.Thread()

    def write(self, persist: Persist) -> None:
        if self.failure is None and not self._closed:
            self._disk.pending_writes.append(persist)
        super().write(persist)

    def sync(self) -> None:
        super().sync()
        if self.has_work:
            self._request_sync()

    def compact(self, index: int) -> None:
        super().compact(index)
        if self.has_work:
            self._request_sync()

    @property
    def has_work(self) -> bool:
        """Whether there is something for `work` to do."""
        return self.failure is None and (not self._inbox.empty() or self.full)

    def work(self) -> None:
        """Perform the queued writes, or retry the writes that failed because the disk was full."""
        if not self._inbox.empty():
            self._work()
        else:
            self.idle()

    def idle(self) -> None:
        """Run the housekeeping that the sync thread performs when it is idle."""
        if self.failure is None and self._thread is not None:
            try:
                self._idle()
            except OSError as error:
                self._fail(error)
                self._progress()

    def _write_group(self, group: Group, *, sync: bool = True) -> None:
        super()._write_group(group, sync=sync)
        if self.failure is None:
            self._disk.settle(self._durable)

    def close(self) -> None:
        thread, self._thread = self._thread, None
        while thread is not None and not self._inbox.empty():
            self._work()
        super().close()
