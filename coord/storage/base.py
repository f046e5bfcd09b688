"""The storage contract: what the driver may ask of a disk, or of its substitute in memory.

One stream holds term, vote and entries, so one sync covers them and they can never be reordered (trap 4).
What must not live here: file formats (`wal`, `snapshots`), or anything about roles and quorums.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from dataclasses import dataclass, field
from typing import Protocol

from coord.raft.batch import Batch
from coord.raft.messages import HardState, Persist, SnapshotMeta
from coord.storage.extents import Extent


@dataclass(slots=True)
class Recovered:
    """What a start found. A fresh directory gives the defaults."""

    hard_state: HardState = field(default_factory=HardState)
    #: The newest whole snapshot, or None.
    snapshot: SnapshotMeta | None = None
    #: Consecutive; the first may begin at or before the snapshot's log index, but ends after it. The oldest batches
    #: of a long log are `StoredBatch`es, which are readable until the log is compacted.
    batches: list[Batch] = field(default_factory=list)
    #: A commit index recorded before the stop; never beyond the last entry (trap 43).
    commit: int = 0
    #: Damage in the log at or below what was known durable; empty: none. This member may have forgotten what it
    #: promised, so it must not vote (architecture 6). `failure` is then set and nothing is written: the disk stays as
    #: it was found, until the member is replaced. No `batches` are given.
    damage: str = ""
    #: Repairs that an operator should hear of: a torn tail was cut, a broken snapshot set aside.
    notes: list[str] = field(default_factory=list)
    #: The pieces of the acceptor's snapshot, then its later writes.
    acceptor: list[bytes | Extent] = field(default_factory=list)


class Storage(Protocol):
    """Durable state of one member. All methods are called from one thread, except where noted.

    Any failure to write or sync is final: `failure` is set, nothing is ever written again, and `durable` no longer
    rises (trap 37). Writes never raise; `failure` tells.
    """

    #: The error that ended this storage, or None.
    failure: OSError | None
    #: The number of the acceptor's last write that is on disk.
    acceptor_durable: int

    @property
    def full(self) -> bool:
        """The disk has no room for more: what was written since becomes durable only when there is room. No failure."""
        ...

    def recover(self) -> Recovered:
        """Read everything back. Called first, and once. StorageError: unreadable; IdentityError: unknown format."""
        ...

    def write(self, persist: Persist) -> None:
        """Queue one Persist, first in first out. Does not block on the disk when a sync thread is in use."""
        ...

    def sync(self) -> None:
        """End of the driver's turn: make what `write` queued durable, here or by the sync thread."""
        ...

    def durable(self) -> int:
        """The highest `Persist.seq` known to be on disk; everything below it is too."""
        ...

    def on_progress(self, callback: Callable[[], None]) -> None:
        """Call `callback`, from any thread, when `durable` or `failure` may have changed without a call of `sync`."""
        ...

    def compact(self, index: int) -> None:
        """Batches whose last index is at or below `index` may be dropped: a durable snapshot covers them."""
        ...

    def snapshot_writer(self, index: int, term: int) -> SnapshotSink:
        """Begin a snapshot file under a temporary name; replaces an unfinished one."""
        ...

    def resume_snapshot(self, meta: SnapshotMeta) -> tuple[SnapshotSink, int]:
        """Continue a snapshot that is pulled from others. Returns its file, and how many of its bytes earlier attempts
        have left there, even before a restart. The sha256 of the whole shows whether those are right."""
        ...

    def save_snapshot(self, meta: SnapshotMeta) -> None:
        """Add `meta` to the finished file, rename it into place and make both durable; older snapshots beyond the last
        two are deleted. After this `read_snapshot` finds it. May block; may run on another thread. Raises OSError; the
        log is then unharmed, the snapshot not kept."""
        ...

    def read_snapshot(self, index: int, offset: int, size: int) -> bytes:
        """Bytes of a kept snapshot; shorter only at its end. FileNotFoundError when it is gone."""
        ...

    def write_acceptor(self, number: int, data: bytes) -> None:
        """As `write`, for the acceptor of the registers. Numbers go on from `acceptor_durable` as `recover` left it."""
        ...

    @property
    def acceptor_backlog(self) -> int:
        """Bytes of the log that cannot go before `save_acceptor`."""
        ...

    def save_acceptor(self, number: int, pieces: Iterable[bytes]) -> None:
        """Keep `pieces` in place of the writes up to `number`. Blocks; may run on another thread. Raises OSError."""
        ...

    def close(self) -> None:
        """Finish what was queued if the disk still works; release the directory. Returns within a few seconds."""
        ...


class SnapshotSink(Protocol):
    """An unfinished snapshot file."""

    #: True: the room set aside for a full disk is not given up for it.
    optional: bool

    def write_at(self, offset: int, data: bytes) -> None:
        """May raise OSError (a full disk); the file is then abandoned, and the log is unharmed."""
        ...

    def finish(self) -> tuple[int, bytes]:
        """Make it durable; return its size and sha256."""
        ...

    def read_at(self, offset: int, size: int) -> bytes:
        """Bytes of the finished file; shorter only at its end."""
        ...

    def abandon(self) -> None:
        """Delete it, and what earlier attempts left of it."""
        ...
