"""The interface through which a member uses its storage. It has a disk implementation and an in-memory one.

Term, vote and entries share one stream, so one sync covers all three and they cannot be reordered (pitfall 4).
"""

from collections.abc import Callable, Iterable
from dataclasses import dataclass, field
from typing import Protocol

from coord._consensus.raft.batch import Batch
from coord._consensus.raft.messages import HardState, Persist, SnapshotMeta
from coord._consensus.storage.extents import Extent
from coord._consensus.storage.unsynced import Tail


@dataclass(slots=True)
class Recovered:
    """The state read from storage at startup. A new directory yields the defaults."""

    hard_state: HardState = field(default_factory=HardState)
    #: The newest intact snapshot, or None.
    snapshot: SnapshotMeta | None = None
    #: Consecutive; the first may begin at or before the snapshot's log index, but ends after it. The oldest batches
    #: of a long log are `StoredBatch`es, which are readable until the log is compacted.
    batches: list[Batch] = field(default_factory=list)
    #: A commit index recorded before the stop; never beyond the last entry (pitfall 43).
    commit: int = 0
    #: Describes corruption in the part of the log that was known to be durable; empty if there is none. The member may
    #: have lost votes or acknowledged entries, so it must not vote. `failure` is then set, `batches` is empty, and the
    #: disk is left unchanged until the member is replaced.
    damage: str = ""
    #: Repairs to report to the operator, such as a truncated torn tail or a damaged snapshot that was set aside.
    notes: list[str] = field(default_factory=list)
    #: The pieces of the acceptor's snapshot, then its later writes.
    acceptor: list[bytes | Extent] = field(default_factory=list)
    #: Unless this is SYNCED, a member must call `Storage.repair_tail` before it writes.
    tail: Tail = Tail.SYNCED


class Storage(Protocol):
    """Durable state of one member. All methods are called from one thread, except where noted.

    A failed write or sync is permanent: `failure` is set, nothing more is written, and `durable` stops advancing
    (pitfall 37). Writes never raise, so the caller must check `failure`.
    """

    #: The error that made this storage fail, or None.
    failure: OSError | None
    #: The number of the acceptor's last write that is on disk.
    acceptor_durable: int

    @property
    def why_full(self) -> str:
        """The error that last made `full` true, and its remedy."""

    @property
    def full(self) -> bool:
        """Whether the disk is full. This is not a failure: pending writes become durable once space is available."""
        ...

    def recover(self) -> Recovered:
        """Read the stored state. Must be called once, before any other method.

        Raises StorageError if the data is unreadable, and IdentityError if its format is unknown.
        """
        ...

    def repair_tail(self, batches: list[Batch]) -> None:
        """Append `batches` atomically and durably, and then reset `Recovered.tail`. Blocks, and raises StorageError."""
        ...

    def write(self, persist: Persist) -> None:
        """Append a `Persist` to the write queue. Does not block on disk I/O when a sync thread is in use."""
        ...

    def sync(self) -> None:
        """Make the queued writes durable, inline or on the sync thread. Called at the end of each loop iteration."""
        ...

    @property
    def is_skipping_syncs(self) -> bool:
        """Whether `append_unsynced` is likely to succeed."""
        ...

    def append_unsynced(self, batch: Batch, commit: int) -> bool:
        """Write a batch that needs no sync on the calling thread, and return whether it may be acknowledged.

        All earlier writes must be complete. After False, either nothing was written or the storage has failed.
        """
        ...

    def record_commit(self, index: int, term: int) -> None:
        """Store soon, without a sync, that the entry at `index` with `term` is committed. Never blocks."""
        ...

    def durable(self) -> int:
        """Return the highest `Persist.seq` known to be on disk. All earlier writes are on disk too.

        A write without `needs_sync` may count as soon as the kernel has it.
        """
        ...

    def on_progress(self, callback: Callable[[], None]) -> None:
        """Register a callback for background progress, which is progress made outside a call to `sync`.

        The callback runs whenever such progress may have changed `durable` or `failure`.

        The callback may run on any thread.
        """
        ...

    def compact(self, index: int) -> None:
        """Allow the storage to delete the log up to `index`, because a durable snapshot now covers that part.

        Only batches that end at or below `index` may be deleted.
        """
        ...

    def snapshot_writer(self, index: int, term: int) -> SnapshotSink:
        """Start a snapshot file under a temporary name, replacing any unfinished snapshot at the same index."""
        ...

    def resume_snapshot(self, meta: SnapshotMeta) -> tuple[SnapshotSink, int]:
        """Resume downloading a snapshot from other members.

        Returns the file and the number of bytes that earlier attempts wrote, including attempts before a restart. The
        SHA-256 of the complete snapshot verifies those bytes.
        """
        ...

    def save_snapshot(self, meta: SnapshotMeta) -> None:
        """Append `meta` to the finished snapshot file, rename it into place, and make both changes durable.

        Only the two newest snapshots are kept. May block, and may be called from another thread. On OSError the
        snapshot is discarded and the log is unaffected.
        """
        ...

    def read_snapshot(self, index: int, offset: int, size: int) -> bytes:
        """Read `size` bytes of a stored snapshot, or fewer at the end of the snapshot.

        Raises FileNotFoundError if the snapshot was deleted.
        """
        ...

    def write_acceptor(self, number: int, data: bytes) -> None:
        """Queue a write for the Paxos acceptor.

        After `recover` has been called, the numbering of these writes continues from the value of `acceptor_durable`.
        """
        ...

    @property
    def snapshot_wanted(self) -> int:
        """On a full disk, the index that a snapshot must reach so that `compact` can free space. Otherwise 0."""
        ...

    def on_snapshot_wanted(self, callback: Callable[[], None]) -> None:
        """Call `callback` whenever the log fills a segment on a full disk. It may run on any thread, and during a
        write, so it must not call the storage."""
        ...

    def set_taking_snapshot(self, is_taking: bool) -> None:
        """Record whether a snapshot is being written. On a full disk, the log leaves the remaining space to it."""
        ...

    @property
    def acceptor_backlog(self) -> int:
        """The number of log bytes that cannot be deleted until `save_acceptor` is called."""
        ...

    def save_acceptor(self, number: int, pieces: Iterable[bytes]) -> None:
        """Store `pieces` as the acceptor's snapshot. The snapshot covers all writes up to write `number`.

        Blocks on disk I/O, and may be called from any thread. Raises OSError if the write fails.
        """
        ...

    def close(self) -> None:
        """Flush queued writes unless the disk has failed, then release the directory. Returns within a few seconds."""
        ...


class SnapshotSink(Protocol):
    """An unfinished snapshot file."""

    #: If True, the disk space reserve is not released to make this snapshot fit on a full disk.
    optional: bool

    def write_at(self, offset: int, data: bytes) -> None:
        """Write `data` at `offset`. After an OSError, such as a full disk, the file is abandoned but the log is
        unaffected."""
        ...

    def finish(self) -> tuple[int, bytes]:
        """Make the file durable, and return its size and SHA-256."""
        ...

    def read_at(self, offset: int, size: int) -> bytes:
        """Read `size` bytes of the finished file, or fewer at the end of the file."""
        ...

    def abandon(self) -> None:
        """Delete the file and any parts left by earlier attempts."""
        ...
