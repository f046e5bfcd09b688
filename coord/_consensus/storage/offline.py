"""Offline operations on a data directory: create it from a given state, read it, replace its state, or copy it.

Each change takes effect atomically, with one rename. After an interruption the directory has either its old state or
its new state, so a member never starts on a partial result.
"""

import os
from collections.abc import Callable, Iterable, Iterator, Sequence

from coord._consensus.raft.batch import MEMBERSHIP, Batch
from coord._consensus.raft.membership import Membership, membership_in
from coord._consensus.raft.messages import HardState, Persist, SnapshotMeta
from coord._consensus.storage import acceptor, unsynced
from coord._consensus.storage import directory as directories
from coord._consensus.storage.directory import (
    IDENTITY,
    IGNORED,
    LOCK,
    RESERVE,
    DataDirectory,
    StoredIdentity,
    open_directory,
    read_identity,
)
from coord._consensus.storage.disk import SEGMENT_BYTES, DiskStorage
from coord._consensus.storage.files import Files, OsFiles
from coord._consensus.storage.recovery import is_segment_name
from coord._consensus.storage.snapshots import is_snapshot_name
from coord._settings.paths import without_trailing_slash
from coord._text.remedies import with_remedy
from coord.errors import ConfigurationError, CoordError, StorageError

#: Marks a directory that is being created. No member starts there, because the identity is written last.
MARKER = "unfinished"
#: The remedy for a command that needs intact data as its input. It does not repair the member.
USE_OTHER_DATA = "Use another member's data directory or a backup."
_READ_BYTES = 1 << 20


def make_directory(
    path: str,
    identity: StoredIdentity,
    meta: SnapshotMeta,
    content: Iterable[bytes],
    hard_state: HardState,
    batches: Sequence[Batch],
    *,
    mint: Callable[[], int],
    files: Files | None = None,
    segment_bytes: int = SEGMENT_BYTES,
) -> None:
    """Create a member's data directory from the snapshot `meta`, its `content`, and the log entries `batches`.

    The entries follow the snapshot and are not marked as committed. The directory must be missing, empty, or left
    unfinished by an earlier call. Blocks on disk I/O.

    Raises ConfigurationError if the directory is not empty or not writable, or if `content` does not match `meta`.
    Raises IdentityError if the directory is in use, and StorageError if the disk fails. An unfinished directory has no
    identity file, so no member starts on it.
    """
    assert not identity.has_log, "the identity of a new directory must not have has_log set"
    disk: Files = OsFiles() if files is None else files
    path = without_trailing_slash(path)
    directories.make(disk, path)
    _refuse_occupied(disk, path)
    lock = directories.take_lock(disk, path)
    unfinished = _UnfinishedDirectory(disk, path, lock, identity)
    try:
        _refuse_occupied(disk, path)
        _sweep(disk, path)
        after = Persist(1, hard_state, meta, None, list(batches), commit=meta.index)
        _fill(unfinished, meta, content, after, mint, segment_bytes)
        assert unfinished.identity.has_log
        # This is the commit point. No member can start in the directory before the identity is written.
        unfinished.commit_identity()
        disk.unlink(f"{path}/{MARKER}")
        disk.sync_directory(path)
    except OSError as error:
        if isinstance(error, CoordError):
            raise
        raise StorageError(with_remedy(f"Cannot create data_dir {path!r}: {error}.", error)) from error
    finally:
        unfinished.unlock()


class _UnfinishedDirectory(DataDirectory):
    """A locked directory that has no identity file yet. This prevents a member from starting on the incomplete data."""

    def commit_identity(self) -> None:
        directories.write_identity(self.files, self.path, self.identity)

    def unlock(self) -> None:
        super().close()

    def close(self) -> None:
        """Do nothing, so that the directory stays locked after the storage is closed."""

    def _rewrite(self, identity: StoredIdentity) -> None:
        self.identity = identity


def _refuse_occupied(files: Files, path: str) -> None:
    names = [name for name in files.names(path) if name not in (*IGNORED, LOCK, RESERVE)]
    if IDENTITY in names:
        raise ConfigurationError(
            f"data_dir {path!r} already contains a member's data. Nothing was changed. Use a new or empty directory, "
            "or move the existing directory away first."
        )
    if names and MARKER not in names and any(not name.startswith(IDENTITY) for name in names):
        raise ConfigurationError(
            f"data_dir {path!r} is not empty: it contains {names[0]!r}. Nothing was changed. "
            "Use a new or empty directory."
        )


def _sweep(files: Files, path: str) -> None:
    """Mark the directory as unfinished, and remove the files left by an earlier attempt."""
    names = files.names(path)
    if MARKER not in names:
        files.close(files.create(f"{path}/{MARKER}", 0))
        files.sync_directory(path)
    for name in names:
        if name not in (*IGNORED, LOCK, MARKER):
            files.unlink(f"{path}/{name}")
    files.sync_directory(path)


def _fill(
    unfinished: _UnfinishedDirectory,
    meta: SnapshotMeta,
    content: Iterable[bytes],
    persist: Persist,
    mint: Callable[[], int],
    segment_bytes: int,
) -> None:
    storage = DiskStorage(unfinished, mint=mint, fsync="inline", segment_bytes=segment_bytes)
    try:
        storage.recover()
        _save(storage, meta, content)
        _write(storage, persist)
    finally:
        storage.close()
    if storage.failure is not None:
        raise storage.failure


def _save(storage: DiskStorage, meta: SnapshotMeta, content: Iterable[bytes]) -> None:
    sink = storage.snapshot_writer(meta.index, meta.term)
    try:
        offset = 0
        for piece in content:
            sink.write_at(offset, piece)
            offset += len(piece)
        if sink.finish() != (meta.size, meta.sha256):
            raise ConfigurationError(
                f"The snapshot does not match its recorded size or checksum (got {offset} bytes, expected {meta.size})."
                " It was discarded."
            )
        storage.save_snapshot(meta)
    except BaseException:
        sink.abandon()
        raise


def _write(storage: DiskStorage, persist: Persist) -> None:
    storage.write(persist)
    storage.sync()
    if storage.failure is not None:
        raise storage.failure
    if storage.durable() < persist.seq:
        raise StorageError(f"There is no room for the log: {storage.why_full}")


# ---------------------------------------------------------------------------------------------------------------------
# A member that has stopped.


class StoppedDirectory:
    """The data directory of a stopped member, loaded as the member would load it at startup.

    Created by `open_stopped` or `read_stopped`. The caller must close it.
    """

    def __init__(self, directory: DataDirectory, open_storage: Callable[[bool], DiskStorage]) -> None:
        """Load the directory. `open_storage(read_only)` opens its storage. Raises StorageError."""
        self._open = open_storage
        self._storage = open_storage(True)
        recovered = self._storage.recover()
        if recovered.damage:
            raise StorageError(
                f"The data in {directory.path!r} is damaged: {recovered.damage}. Nothing was changed. {USE_OTHER_DATA}"
            )
        self.identity = directory.identity
        self.path = directory.path
        self.hard_state = recovered.hard_state
        #: The newest intact snapshot, or None.
        self.snapshot = recovered.snapshot
        #: The log after the snapshot. The first batch may overlap the snapshot.
        self.batches = recovered.batches
        #: The member's last recorded commit index. Later entries may also be committed.
        self.commit = recovered.commit
        #: The stored state of the registers, which is empty if the member never started Paxos.
        self.acceptor = recovered.acceptor
        #: Describes each unreadable snapshot that the member can do without.
        self.notes = recovered.notes
        self._directory = directory

    @property
    def last_index(self) -> int:
        """The index of the last log entry, or 0."""
        return max(self.batches[-1].last if self.batches else 0, self.snapshot.index if self.snapshot else 0)

    @property
    def membership(self) -> Membership | None:
        """The newest membership, even if it is uncommitted. None if the member was never part of a running group."""
        for batch in reversed(self.batches):
            if batch.kind == MEMBERSHIP:
                return membership_in(batch)
        return self.snapshot.membership if self.snapshot else None

    @property
    def final_index(self) -> int:
        """The index of the last log entry that can no longer be overwritten.

        After a crash, `commit` can lag behind acknowledged writes. However, a group's only voter commits its whole log
        at its next start.
        """
        membership = self.membership
        is_only_voter = membership is not None and membership.quorums == ((self.identity.name,),)
        return self.last_index if is_only_voter else self.commit

    def content(self) -> Iterator[bytes]:
        """Yield the snapshot's contents in chunks."""
        assert self.snapshot is not None
        offset = 0
        while offset < self.snapshot.size:
            piece = self._storage.read_snapshot(self.snapshot.index, offset, _READ_BYTES)
            if not piece:
                return
            yield piece
            offset += len(piece)

    def copy_to(self, path: str) -> None:
        """Copy the snapshots, log and identity to `path`, which must be missing or empty. The identity is copied last,
        so no member starts on an unfinished copy. Raises ConfigurationError or StorageError."""
        _copy(self._directory.files, self.path, path)

    def replace_data(self, meta: SnapshotMeta, content: Iterable[bytes]) -> None:
        """Replace all of the member's data with a snapshot, which also determines the new membership.

        The snapshot's index must be higher than the index of the last log entry.

        This is the only method that modifies the directory. Raises StorageError if the disk fails, in which case the
        directory has either its old state or the new state.
        """
        assert meta.index > self.last_index
        assert meta.term <= self.hard_state.term, "the snapshot's term must not exceed the member's term"
        try:
            # The storage was read-only until now.
            self._storage = self._open(False)
            self._storage.recover()
            # The rename in `_save` is the commit point. Resetting the log is optional: the next start would treat a
            # snapshot that is ahead of the log as downloaded from a leader, and would reset the log itself.
            _save(self._storage, meta, content)
            _write(self._storage, Persist(1, None, meta, None, [], commit=meta.index))
            # This is optional too: the first leader of this membership would store the number in its own directory.
            self._directory.set_group_number(meta.membership.group_number)
        except OSError as error:
            if isinstance(error, CoordError):
                raise
            raise StorageError(with_remedy(f"Cannot write to data_dir {self.path!r}: {error}.", error)) from error

    def close(self) -> None:
        """Release the directory. Idempotent."""
        self._storage.close()


def open_stopped(
    path: str, *, mint: Callable[[], int], files: Files | None = None, segment_bytes: int = SEGMENT_BYTES
) -> StoppedDirectory:
    """Lock and load the data directory of a stopped member.

    Raises ConfigurationError if it contains no member's data, IdentityError if the member is running, and StorageError
    if the data is damaged or unreadable. The data is not modified.
    """
    disk: Files = OsFiles() if files is None else files
    path = without_trailing_slash(path)
    identity = _identity_of(disk, path)
    directory = open_directory(
        path, group=identity.group, name=identity.name, fingerprint=identity.fingerprint, mint=mint, files=disk
    )

    def open_storage(read_only: bool) -> DiskStorage:
        return DiskStorage(directory, mint=mint, fsync="inline", segment_bytes=segment_bytes, read_only=read_only)

    try:
        return StoppedDirectory(directory, open_storage)
    except BaseException:
        directory.close()
        raise


def read_stopped(path: str) -> StoppedDirectory:
    """Open a data directory read-only and without locking it, so that a member can still start there.

    Raises the same errors as `open_stopped`. A member that is writing at the same time can also cause a StorageError.
    """
    files = OsFiles()
    directory = DataDirectory(files, path, None, _identity_of(files, path))
    return StoppedDirectory(directory, lambda _: DiskStorage(directory, mint=int, fsync="inline", read_only=True))


def last_written(path: str) -> float:
    """Return the Unix time of the last write to the log in the data directory `path`. May raise OSError."""
    names = [name for name in os.listdir(path) if is_segment_name(name) or name == IDENTITY]
    return max(os.stat(f"{path}/{name}").st_mtime for name in names)


def _identity_of(files: Files, path: str) -> StoredIdentity:
    try:
        identity = read_identity(files, path) if files.names(path) else None
    except OSError as error:
        if isinstance(error, CoordError):
            raise
        raise ConfigurationError(with_remedy(f"data_dir {path!r} cannot be read: {error}.", error)) from error
    except ValueError as error:
        if isinstance(error, CoordError):
            raise
        raise StorageError(f"The identity file in data_dir {path!r} is damaged or unreadable: {error}.") from error
    if identity is None:
        raise ConfigurationError(f"data_dir {path!r} contains no member's data. Nothing was changed. Check the path.")
    return identity


def _copy(files: Files, source: str, target: str) -> None:
    """Copy the snapshots, log and identity. Skip the lock, the boot ID file and unfinished files."""
    target = without_trailing_slash(target)
    directories.make(files, target)
    occupied = [name for name in files.names(target) if name not in (*IGNORED, LOCK)]
    if occupied:
        raise ConfigurationError(
            f"Cannot copy to {target!r} because it already contains {occupied[0]!r}. Nothing was changed."
        )
    others = (acceptor.NAME, unsynced.MARKER, unsynced.FAILED)
    names = [name for name in files.names(source) if is_segment_name(name) or is_snapshot_name(name) or name in others]
    try:
        for name in names:
            _copy_file(files, f"{source}/{name}", f"{target}/{name}")
        files.sync_directory(target)
        directories.write_identity(files, target, _identity_of(files, source))
    except OSError as error:
        message = f"Cannot copy {source!r} to {target!r}: {error}. Nothing else was changed. Remove any partial copy."
        raise StorageError(with_remedy(message, error)) from error


def _copy_file(files: Files, source: str, target: str) -> None:
    handle = files.create(target, 0)
    try:
        for offset in range(0, files.size(source), _READ_BYTES):
            files.write(handle, offset, [files.read(source, offset, _READ_BYTES)])
        files.sync(handle)
    finally:
        files.close(handle)
