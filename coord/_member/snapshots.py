"""Manages a replica's snapshots: taking, storing, serving and installing them.

A snapshot is taken at the first batch past each multiple of `snapshot_entries`. These log indexes are the same on every
member of every release, so members compare their state hashes there. In between, a snapshot is taken whenever the log
has grown by `snapshot_bytes`, or by the size of the config map if that is larger. Members agree on these indexes too,
unless one started from an unscheduled snapshot; it agrees again from the next multiple on. On a full disk, a
member also takes a snapshot after each log segment, which does not move that schedule.

Work that is slow with a large state runs on a background thread: encoding, disk I/O, reading a pulled snapshot, and
comparing it with the state that it replaces. That thread yields the GIL often, because it would otherwise block the
event loop for milliseconds at a time. Almost no work on the event loop thread grows with the size of the state.
"""

import contextlib
import time
from collections import deque
from collections.abc import Callable, Iterator
from dataclasses import dataclass, replace
from functools import partial

from coord._client.counters import Counters
from coord._consensus.machine.config_store import Frozen
from coord._consensus.machine.history import Difference
from coord._consensus.machine.records import KeyChange
from coord._consensus.machine.state_machine import Machine
from coord._consensus.machine.state_snapshot import MachineState, nothing, read_state
from coord._consensus.raft import snapshot_transfer as transfer
from coord._consensus.raft.batch import Batch
from coord._consensus.raft.core import Core
from coord._consensus.raft.messages import SnapshotMeta, StoreSnapshot
from coord._consensus.storage.base import SnapshotSink, Storage
from coord._consensus.storage.volatile import VolatileStorage
from coord._logs.logs import Log
from coord._platform.gil import yield_gil
from coord.errors import StorageError
from coord.options import Options

_log = Log("coord.wal")

#: Runs a function on another thread or immediately, then calls the returned callback on the event loop thread.
type Background = Callable[[Callable[[], Callable[[], None]]], None]


#: Changes delivered at a time (divided by the number of watches), the minimum per delivery, and the seconds between
#: deliveries. This lets watches keep up, and lets other work run in between.
_DELIVERY_CHANGES = 1024
_DELIVERY_CHANGES_MIN = 32
_DELIVERY_SECONDS = 0.02


#: A clean shutdown takes a final snapshot if at least `_LAST_ENTRIES` were applied since the previous one, and the
#: state has at most `_LAST_BYTES_PER_ENTRY` for each of them. Writing that many bytes takes half as long as reapplying
#: an entry. The snapshot is skipped if the state exceeds `_LAST_BYTES`.
_LAST_ENTRIES = 2000
_LAST_BYTES_PER_ENTRY = 400
_LAST_BYTES = 8 << 20
#: The final snapshot is abandoned after this long.
_LAST_SECONDS = 0.25
#: The time between two warnings that the member is working on a full disk.
_FULL_DISK_WARNING_SECONDS = 600.0


@dataclass(slots=True, eq=False, repr=False)
class _PulledSnapshot:
    """A downloaded and decoded snapshot. It also records how the snapshot differs from the local state."""

    meta: SnapshotMeta
    state: MachineState
    replaced: Frozen
    difference: Difference


class Snapshots:
    """Manages the snapshots of one replica. At most one snapshot is written and one is downloaded at a time."""

    def __init__(
        self,
        core: Core,
        options: Options,
        storage: Storage,
        machine: Machine,
        counters: Counters,
        background: Background,
        report: Callable[[SnapshotMeta], None],
    ) -> None:
        """Create the snapshot manager.

        `report` is called with the log index and state hash at each multiple of `snapshot_entries`, even if no snapshot
        is taken at that index.
        """
        self._core, self._name = core, core.name
        self._report = report
        self._every = options.snapshot_entries
        self._every_bytes = options.snapshot_bytes
        self._last_entries = max(_LAST_ENTRIES, options.history_revisions)
        self._chunk_bytes = options.snapshot_chunk_bytes
        self._storage = storage
        self._machine = machine
        self._counters = counters
        self._background = background
        self._last_index = 0
        #: The log index of the newest snapshot that this process has started to write.
        self.started_index = 0
        #: Bytes of the batches after `_last_index`, up to the log index `_counted`.
        self._log_bytes = self._counted = 0
        #: `applied` ignores a shorter log. This is `_every_bytes`, or 0 while the storage is waiting for a snapshot, so
        #: that a disk with free space costs no check for each batch.
        self._check_bytes = self._every_bytes
        #: The value of `Storage.snapshot_wanted` when a snapshot failed. A state that does not fit is tried only once.
        self._failed_wanted = 0
        self._warn_at = float("-inf")
        self._taking = False
        self._pulling: tuple[SnapshotMeta, SnapshotSink] | None = None
        self._ready: _PulledSnapshot | None = None
        #: Changes not yet delivered to watches: those from an installed snapshot, followed by any later ones.
        self._undelivered: deque[Difference | list[KeyChange]] = deque()
        self._deliver_at = float("inf")
        #: Rows of replaced states. They are kept while a snapshot is being written, because it may still use them.
        self._discarded: list[Frozen] = []
        storage.on_snapshot_wanted(self._check_next_batch)

    def recover(self, meta: SnapshotMeta) -> None:
        """Load the state from the member's own snapshot at startup. Raises StorageError like `restore`."""
        state = load(self._storage, meta, self._chunk_bytes)
        # The loaded state is not a change: a watch that starts now reads it anyway, and would receive it twice.
        state.store.compared = True
        self._machine.install(state)
        self._machine.take_changes()
        self._machine.take_session_events()
        self._restored(meta)

    def restore(self, meta: SnapshotMeta) -> None:
        """Replace the state with a stored snapshot. Raises StorageError, which is fatal for this member, if the
        snapshot is unreadable or invalid."""
        ready, self._ready = self._ready, None
        if ready is not None and ready.meta == meta:
            self._install(ready)
        else:
            self._machine.install(load(self._storage, meta, self._chunk_bytes))
        self._restored(meta)
        self._counters.snapshots_installed += 1
        self._storage.compact(meta.index)

    def _install(self, ready: _PulledSnapshot) -> None:
        earlier, present = bool(self._undelivered), self._machine.store
        replaced = ready.replaced
        if replaced.is_of(present):
            ready.difference.settle(present)
            ready.state.store.compared = True
            self._machine.install(ready.state)
            self._undelivered.append(ready.difference)
            self._deliver_at = float("-inf")
        else:
            # Another snapshot has replaced the state that this one was compared with, which happens when a member falls
            # behind while catching up. The comparison is repeated on the event loop thread, blocking other work.
            replaced = present.freeze()
            self._machine.install(ready.state)
        if not earlier:
            # Otherwise the previous snapshot's changes are still being delivered, and are read from these rows.
            self._discard(replaced)

    def _restored(self, meta: SnapshotMeta) -> None:
        self._machine.protocol = meta.membership.protocol
        self._last_index = self._counted = meta.index
        self._log_bytes = 0

    def changes(self, watches: int, now: float) -> list[KeyChange]:
        """Return the next changes to deliver to watches, oldest first. `watches` is the number of watches.

        The changes from an installed snapshot are returned in chunks, followed by any later changes. Use `due` to find
        out when to call this method again.
        """
        fresh = self._machine.take_changes()
        undelivered = self._undelivered
        if not undelivered:
            return fresh
        if fresh:
            undelivered.append(fresh)
        if now < self._deliver_at:
            return []
        most = max(_DELIVERY_CHANGES_MIN, _DELIVERY_CHANGES // watches)
        delivered: list[KeyChange] = []
        while undelivered and len(delivered) < most:
            first = undelivered[0]
            piece = first.take(most - len(delivered)) if isinstance(first, Difference) else first
            delivered += piece
            if not isinstance(first, Difference) or len(delivered) < most:
                undelivered.popleft()
        self._deliver_at = now + _DELIVERY_SECONDS if undelivered else float("inf")
        return delivered

    def drop_changes(self) -> bool:
        """Discard the pending changes when there are no watches. Return whether there were any."""
        if not self._undelivered:
            return self._machine.drop_changes()
        self._undelivered.clear()
        self._deliver_at = float("inf")
        self._machine.drop_changes()
        return True

    def due(self) -> float:
        """Return when more changes are due for delivery to watches."""
        return self._deliver_at

    @property
    def next_index(self) -> int:
        """The log index of the next regular snapshot. When replaying the log, the caller can skip `applied` for batches
        before this index."""
        return (self._last_index // self._every + 1) * self._every

    def applied(self, batch: Batch) -> None:
        """Take a snapshot if one is due, now that the state includes `batch`."""
        core = self._core
        if batch.first > self._counted + 1:
            self._log_bytes += sum(
                len(skipped.data) for skipped in core.log.between(self._counted + 1, batch.first - 1)
            )
        self._log_bytes += len(batch.data)
        self._counted = batch.last
        if batch.last // self._every != self._last_index // self._every:
            self._report(self._metadata(core, batch.last, batch.term))
        elif self._log_bytes < self._check_bytes or self._log_bytes < self._machine.store.state_bytes:
            return
        elif self._log_bytes < self._every_bytes:
            self._make_room(batch.last, batch.term)
            return
        self._last_index, self._log_bytes = batch.last, 0
        if not self._taking and not transfer.wanted(core):
            self._take(core, batch.last, batch.term)

    def make_room(self) -> None:
        """On a full disk, compact the log early. Call this periodically, because a full log applies no more batches."""
        if self._failed_wanted or self._storage.snapshot_wanted:
            self._make_room(self._core.applied, self._core.log.term_at(self._core.applied))

    def _check_next_batch(self) -> None:
        """Make the next call of `applied` check for a full disk. Any thread may call this."""
        self._check_bytes = 0

    def _make_room(self, last: int, term: int | None) -> None:
        """Take the snapshot that lets the storage delete its oldest segment. The state ends at the index `last`."""
        self._check_bytes = self._every_bytes  # first, so that a request from the sync thread is not lost
        core, wanted = self._core, self._storage.snapshot_wanted
        if wanted in (0, self._failed_wanted):
            self._failed_wanted = wanted
            return
        if core.now >= self._warn_at:
            self._warn_at = core.now + _FULL_DISK_WARNING_SECONDS
            _log.warning(
                "%s: the disk is full. This member has released its reserved space, and continues as long as its state "
                "fits there and no other program takes that space. Free up space outside the data directory.",
                self._name,
            )
        if core.snapshot is not None and core.snapshot.index >= wanted:
            self._storage.compact(core.snapshot.index)
        elif last < wanted or term is None or self._taking or transfer.wanted(core):
            self._check_next_batch()
        else:
            self._take(core, last, term)

    def renew(self) -> None:
        """Take a snapshot now, outside the regular schedule, because the latest stored snapshot is unusable."""
        core = self._core
        term = core.log.term_at(core.applied)
        if not self._taking and term is not None:
            _log.warning("%s: the newest snapshot is damaged or unreadable. Taking a new snapshot.", self._name)
            self._take(core, core.applied, term)

    def take_now(self) -> None:
        """Take an unscheduled snapshot if there are new entries, so that the log can be compacted."""
        core = self._core
        term, newest = core.log.term_at(core.applied), 0 if core.snapshot is None else core.snapshot.index
        if not self._taking and term is not None and core.applied > newest and not transfer.wanted(core):
            self._take(core, core.applied, term)

    def close(self, timeout: float) -> None:
        """Close the storage after the last loop iteration, possibly after writing a final snapshot.

        The snapshot is written only if the startup time saved would exceed the time spent writing it. The write must
        also fit within `timeout` seconds.

        The drawback is that the next start has no change history from which watches could resume, because the history
        is rebuilt by applying the log. So this is done only for logs longer than the history, and not for members with
        clients."""
        try:
            if self._needs_final_snapshot(self._core):
                self._take_final(self._core, time.monotonic() + min(_LAST_SECONDS, timeout / 2))
        finally:
            self._storage.close()

    def _needs_final_snapshot(self, core: Core) -> bool:
        since = core.applied - (0 if core.snapshot is None else core.snapshot.index)
        size, storage = self._machine.store.state_bytes, self._storage
        return (
            since >= self._last_entries
            and size <= min(since * _LAST_BYTES_PER_ENTRY, _LAST_BYTES)
            and not (self._taking or storage.full or storage.failure or isinstance(storage, VolatileStorage))
        )

    def _take_final(self, core: Core, until: float) -> None:
        term = core.log.term_at(core.applied)
        if term is None or time.monotonic() >= until:
            return
        meta = self._metadata(core, core.applied, term)
        try:
            finished = save(
                self._storage, meta, _until(until, self._machine.capture().chunks(yield_gil)), optional=True
            )
        except OSError as error:
            _log.info("%s: skipped the final snapshot: %s. The next start will replay the log.", self._name, error)
        else:
            self._take_done(finished)

    def _take(self, core: Core, last: int, term: int) -> None:
        self._taking, self.started_index = True, last
        self._storage.set_taking_snapshot(True)
        meta = self._metadata(core, last, term)
        # The reference to the frozen state is released after the last chunk is consumed.
        chunks = self._machine.capture().chunks(yield_gil)
        self._background(lambda: self._write(meta, chunks))

    def _metadata(self, core: Core, last: int, term: int) -> SnapshotMeta:
        """Return the metadata for a snapshot of the current state, without its size and sha256."""
        index, membership = core.history.at(last)
        machine = self._machine
        return SnapshotMeta(last, term, machine.time, membership, index, 0, b"", machine.state_hash)

    def read(self, index: int, offset: int, size_max: int) -> bytes:
        """Return a chunk of a stored snapshot for a member that is pulling it, or b"" if the snapshot is
        unavailable."""
        try:
            return self._storage.read_snapshot(index, offset, min(size_max, self._chunk_bytes))
        except OSError as error:
            _log.warning("%s: snapshot %d cannot be read: %s", self._name, index, error)
            return b""

    def store(self, command: StoreSnapshot) -> None:
        """Store a chunk of the snapshot being pulled."""
        meta = command.meta
        held = command.offset + len(command.data)
        try:
            if not command.data:
                sink, held = self._storage.resume_snapshot(meta)
                self._pulling = (meta, sink)
                resumed = "" if not held else f" ({held} bytes were already received in an earlier attempt)"
                _log.debug("%s: pulling snapshot %d, %d bytes%s", self._name, meta.index, meta.size, resumed)
            assert self._pulling is not None and self._pulling[0] == meta
            sink = self._pulling[1]
            if command.data:
                sink.write_at(command.offset, command.data)
        except OSError as error:
            self._pull_failed(meta, str(error))
            return
        if held < meta.size:
            self._core.snapshot_progress(self._core.now, meta.index, held)
            return
        self._pulling = None
        present = self._machine.store.freeze()
        self._background(lambda: self._finish_pull(meta, sink, present))

    # These methods run on a background thread. Each returns a callback for the event loop thread.

    def _write(self, meta: SnapshotMeta, chunks: Iterator[bytes]) -> Callable[[], None]:
        try:
            finished = save(self._storage, meta, chunks)
        except OSError as error:
            problem = str(error)
            return lambda: self._take_failed(problem)
        return lambda: self._take_done(finished)

    def _finish_pull(self, meta: SnapshotMeta, sink: SnapshotSink, present: Frozen) -> Callable[[], None]:
        """Verify a completely downloaded snapshot before it replaces any existing state."""
        mismatch = "the downloaded snapshot does not have the expected size or checksum"
        try:
            if sink.finish() == (meta.size, meta.sha256):
                state = read_state(_pieces(meta.size, sink.read_at, self._chunk_bytes), yield_gil)
                mismatch = ""
                if (state.index, state.digest()) != (meta.index, meta.state_hash):
                    mismatch = "the downloaded snapshot does not have the expected log index or state hash"
            if mismatch:
                sink.abandon()
                return lambda: self._pull_failed(meta, mismatch, doubted=True)
            self._storage.save_snapshot(meta)
        except OSError as error:
            problem = str(error)
            with contextlib.suppress(OSError):
                sink.abandon()  # after a failed sync, a retry could falsely report success (pitfall 37)
            return lambda: self._pull_failed(meta, problem)
        except ValueError as error:
            sink.abandon()
            problem = f"the downloaded snapshot cannot be decoded: {error}"
            return lambda: self._pull_failed(meta, problem, doubted=True)
        difference = Difference(present, state.store)
        difference.compare(yield_gil)
        ready = _PulledSnapshot(meta, state, present, difference)
        return lambda: self._pull_done(ready)

    # On the loop's thread.

    def _take_done(self, meta: SnapshotMeta) -> None:
        self._taking = False
        self._storage.set_taking_snapshot(False)
        self._dismantle()
        self._counters.snapshots_taken += 1
        self._core.snapshot_taken(meta)
        self._storage.compact(meta.index)

    def _take_failed(self, problem: str) -> None:
        self._taking = False
        self._storage.set_taking_snapshot(False)
        self._failed_wanted = self._storage.snapshot_wanted
        self._dismantle()
        self._counters.snapshots_failed += 1
        _log.warning(
            "%s: snapshot failed: %s. The log will keep growing until a snapshot succeeds.", self._name, problem
        )

    def _pull_done(self, ready: _PulledSnapshot) -> None:
        core = self._core
        self._ready = ready
        core.snapshot_stored(core.now, ready.meta)
        if core.snapshot is not ready.meta:
            # The log has advanced past the snapshot in the meantime.
            self._ready = None
            self._discard(ready.state.store.freeze())

    def _discard(self, rows: Frozen) -> None:
        self._discarded.append(rows)
        if not self._taking:
            self._dismantle()

    def _dismantle(self) -> None:
        """Free the memory of states that snapshots have replaced. Call this only while no snapshot is being written."""
        discarded, self._discarded = self._discarded, []
        if any(map(len, discarded)):

            def work() -> Callable[[], None]:
                for rows in discarded:
                    rows.dismantle(yield_gil)
                return nothing

            self._background(work)

    def _pull_failed(self, meta: SnapshotMeta, problem: str, *, doubted: bool = False) -> None:
        self._counters.snapshots_failed += 1
        _log.warning("%s: snapshot %d was discarded: %s", self._name, meta.index, problem)
        if self._pulling is not None and self._pulling[0] == meta:
            self._pulling[1].abandon()
            self._pulling = None
        self._core.snapshot_failed(self._core.now, meta.index, doubted=doubted)


def save(storage: Storage, meta: SnapshotMeta, chunks: Iterator[bytes], *, optional: bool = False) -> SnapshotMeta:
    """Write and store a snapshot, and return `meta` with its size and sha256. On OSError, the partial file is
    removed."""
    sink = storage.snapshot_writer(meta.index, meta.term)
    sink.optional = optional
    try:
        offset = 0
        for chunk in chunks:
            sink.write_at(offset, chunk)
            offset += len(chunk)
        size, sha256 = sink.finish()
        finished = replace(meta, size=size, sha256=sha256)
        storage.save_snapshot(finished)
    except OSError:
        sink.abandon()
        raise
    return finished


def load(storage: Storage, meta: SnapshotMeta, chunk_bytes: int) -> MachineState:
    """Read the state from a stored snapshot. Raises StorageError if it is unreadable or does not match `meta`."""
    try:
        state = read_state(_pieces(meta.size, partial(storage.read_snapshot, meta.index), chunk_bytes))
    except (OSError, ValueError) as error:
        raise StorageError(f"snapshot {meta.index} cannot be restored: {error}") from error
    if (state.index, state.digest()) != (meta.index, meta.state_hash):
        raise StorageError(f"snapshot {meta.index} contains a state that does not match its metadata")
    return state


def _pieces(size: int, read: Callable[[int, int], bytes], chunk_bytes: int) -> Iterator[bytes]:
    offset = 0
    while offset < size:
        data = read(offset, chunk_bytes)
        if not data:
            return
        yield data
        offset += len(data)


def _until(deadline: float, chunks: Iterator[bytes]) -> Iterator[bytes]:
    for chunk in chunks:
        if time.monotonic() > deadline:
            raise TimeoutError("writing the snapshot took too long")
        yield chunk
