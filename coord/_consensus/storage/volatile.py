"""In-memory storage for a member without a data directory. Writes complete immediately and are lost on exit.

If such a member restarts without its log, the group replaces it with a new member.
"""

import errno
import hashlib
import threading
from collections.abc import Callable, Iterable

from coord._consensus.raft.batch import Batch
from coord._consensus.raft.messages import Persist, SnapshotMeta
from coord._consensus.storage.base import Recovered
from coord._consensus.storage.stream import StreamEnd
from coord.errors import StorageError

_SNAPSHOTS_KEPT = 2


class VolatileStorage:
    """Implements `coord._consensus.storage.base.Storage` without a disk.

    It stores only snapshots; the Raft core has the log.
    """

    def __init__(self) -> None:
        self.failure: OSError | None = None
        self.full = False
        self.why_full = ""
        self.is_skipping_syncs = False
        self._durable = self.acceptor_durable = self.acceptor_backlog = self.snapshot_wanted = 0
        self._stream = StreamEnd()
        self._lock = threading.Lock()
        self._snapshots: dict[int, bytes] = {}
        self._unfinished: dict[int, VolatileSnapshot] = {}

    def recover(self) -> Recovered:
        return Recovered()

    def write(self, persist: Persist) -> None:
        self._stream.follow(persist)
        self._durable = persist.seq

    def append_unsynced(self, batch: Batch, commit: int) -> bool:
        return False

    def record_commit(self, index: int, term: int) -> None:
        pass

    def write_acceptor(self, number: int, data: bytes) -> None:
        self.acceptor_durable = number

    def on_snapshot_wanted(self, callback: Callable[[], None]) -> None:
        """Do nothing, because there is no disk that could fill up."""

    def set_taking_snapshot(self, is_taking: bool) -> None:
        """Do nothing, because the log and the snapshots do not compete for space."""

    def save_acceptor(self, number: int, pieces: Iterable[bytes]) -> None:
        """Do nothing, because there is no log to compact."""

    def repair_tail(self, batches: list[Batch]) -> None:
        raise AssertionError("a volatile log has no previous process")

    def sync(self) -> None:
        """Do nothing, because `write` completes immediately."""

    def durable(self) -> int:
        return self._durable

    def on_progress(self, callback: Callable[[], None]) -> None:
        """Ignore `callback`, because all progress happens in `write`."""

    def compact(self, index: int) -> None:
        self._stream.compact(index)

    def snapshot_writer(self, index: int, term: int) -> VolatileSnapshot:
        with self._lock:
            snapshot = self._unfinished[index] = VolatileSnapshot()
            while len(self._unfinished) > _SNAPSHOTS_KEPT:
                del self._unfinished[next(iter(self._unfinished))]
            return snapshot

    def resume_snapshot(self, meta: SnapshotMeta) -> tuple[VolatileSnapshot, int]:
        with self._lock:
            snapshot = self._unfinished.get(meta.index)
            if snapshot is not None and snapshot.pulled == (meta.size, meta.sha256):
                return snapshot, len(snapshot.data)
        snapshot = self.snapshot_writer(meta.index, meta.term)
        snapshot.pulled = (meta.size, meta.sha256)
        return snapshot, 0

    def save_snapshot(self, meta: SnapshotMeta) -> None:
        with self._lock:
            snapshot = self._unfinished.pop(meta.index, None)
            if snapshot is None or snapshot.finish() != (meta.size, meta.sha256):
                raise StorageError(
                    f"There is no finished snapshot with index {meta.index}, a size of {meta.size} bytes and the "
                    "expected checksum. Nothing was changed. Take or download the snapshot again."
                )
            kept = {**self._snapshots, meta.index: bytes(snapshot.data)}
            self._snapshots = dict(sorted(kept.items())[-_SNAPSHOTS_KEPT:])

    def read_snapshot(self, index: int, offset: int, size: int) -> bytes:
        content = self._snapshots.get(index)
        if content is None:
            raise FileNotFoundError(errno.ENOENT, "this snapshot does not exist or was deleted", f"snapshot {index}")
        return content[offset : offset + size]

    def close(self) -> None:
        self._unfinished.clear()

    def release_in_child(self) -> None:
        """Do nothing, because this storage has no open files."""


class VolatileSnapshot:
    """An unfinished snapshot in memory."""

    def __init__(self) -> None:
        self.optional = False
        self.data = bytearray()
        #: The size and SHA-256 of the complete snapshot if it is being downloaded, or None if it is taken locally.
        self.pulled: tuple[int, bytes] | None = None

    def write_at(self, offset: int, data: bytes) -> None:
        if len(self.data) < offset:
            self.data.extend(bytes(offset - len(self.data)))
        self.data[offset : offset + len(data)] = data

    def finish(self) -> tuple[int, bytes]:
        return len(self.data), hashlib.sha256(self.data).digest()

    def read_at(self, offset: int, size: int) -> bytes:
        return bytes(self.data[offset : offset + size])

    def abandon(self) -> None:
        self.data.clear()
        self.pulled = None
