"""The storage layer's file system interface: the `Files` protocol, and `OsFiles` for a real disk.

All disk access goes through this protocol, so that tests can substitute a simulated disk (`coord.testing.memory_disk`).
Calls raise plain OSError and leave error handling to the caller.

An existing file cannot be reopened for writing. It can only be read, renamed or removed. mmap is not used, because a
full disk would then kill the application's process with a signal instead of raising an error.
"""

import errno
import os
import threading
from collections.abc import Sequence
from itertools import batched
from typing import Protocol

from coord._host.ownership import keep_owner
from coord._platform import file_locks, files
from coord._platform.descriptors import Descriptors
from coord._platform.interrupts import ignoring, reraise_interrupt
from coord._settings.paths import list_directory

#: The most buffers one pwritev takes (IOV_MAX on Linux).
_BUFFERS_MAX = 1024
#: Up to this size, joining the buffers is cheaper than passing them to the kernel separately.
_JOIN_BYTES_MAX = 64 << 10
#: The size of each write when space is preallocated by writing zeros.
_ZEROS_BYTES = 1 << 20
#: Small appends initialize a preallocated file in chunks of this size. Large appends would gain too little from that.
_CHUNK_BYTES, _PADDED_BYTES_MAX = 128 << 10, 32 << 10
_READ = os.O_RDONLY | files.NO_FOLLOW
_CREATE = os.O_WRONLY | os.O_CREAT | os.O_EXCL | files.NO_FOLLOW
_LOCK = os.O_RDWR | os.O_CREAT | files.NO_FOLLOW


class Files(Protocol):
    """A file system. Handles are small integers, and offsets and sizes are in bytes. Calls may raise OSError."""

    def make_directory(self, path: str) -> None:
        """Durably create `path` and its missing parents, accessible only to this user. Do nothing if it exists."""
        ...

    def names(self, path: str) -> list[str]:
        """Return the sorted names of the directory's entries, without desktop files such as `.DS_Store`."""
        ...

    def size(self, path: str) -> int: ...

    def read(self, path: str, offset: int, size: int) -> bytes:
        """Read `size` bytes at `offset`, or fewer at the end of the file."""
        ...

    def lock(self, path: str, content: bytes) -> int:
        """Lock the file, creating it if necessary, and write `content` to it. `close` releases the lock.
        Raises BlockingIOError if the file is already locked."""
        ...

    def lost(self, handle: int, path: str) -> bool:
        """Return True if it is certain that `path` no longer refers to the open file `handle`. Never raises."""
        ...

    def create(self, path: str, size: int) -> int:
        """Create a file with `size` preallocated zero bytes. Raises FileExistsError if it already exists."""
        ...

    def write(self, handle: int, offset: int, buffers: Sequence[bytes | memoryview]) -> None:
        """Write `buffers` consecutively, starting at `offset`. After an error, the data may be partly written."""
        ...

    def write_synced(self, handle: int, offset: int, buffers: Sequence[bytes | memoryview]) -> None:
        """Write `buffers` and make them durable. Earlier unsynced writes do not necessarily become durable.
        Use this only to append: nothing may have been written beyond `offset` yet."""
        ...

    def grow(self, handle: int, size: int) -> None:
        """Extend the file to `size` without writing data."""
        ...

    def sync(self, handle: int) -> None:
        """Make the file's contents and size durable. Use `sync_directory` to make its name durable."""
        ...

    def sync_path(self, path: str) -> None:
        """Like `sync`, for a file that another process wrote. Raises any writeback error that no sync has reported.

        Only the recovery of unsynced locks calls this, and only on Linux. Windows cannot flush a read-only file.
        """
        ...

    def close(self, handle: int) -> None: ...

    def rename(self, old: str, new: str) -> None:
        """Rename `old` to `new`, atomically replacing any existing file."""
        ...

    def unlink(self, path: str) -> None: ...

    def sync_directory(self, path: str) -> None:
        """Make the creations, renames and deletions in the directory durable (pitfall 38)."""
        ...


class OsFiles:
    """The real file system. When running as root, new files and directories inherit the owner of their parent."""

    def __init__(self) -> None:
        self._descriptors = Descriptors()
        # Which handles are locks, and which process took them; see `close`.
        self._lock_owners: dict[int, int] = {}
        #: A spare file descriptor that lets the log continue at the open file limit. Kept only while a lock is held.
        self._spare = -1
        self._spare_lock = threading.Lock()

    def _open(self, path: str, flags: int) -> int:
        try:
            return self._descriptors.open(path, flags)
        except OSError as error:
            reraise_interrupt(error)
            if error.errno not in (errno.EMFILE, errno.ENFILE) or self._spare < 0:
                raise
        with self._spare_lock:
            if self._spare >= 0:
                self._descriptors.close(self._spare)
                self._spare = -1
            return self._descriptors.open(path, flags)

    def _keep_spare(self) -> None:
        """Reopen the spare file descriptor if it is not open. Call this after closing another descriptor."""
        with self._spare_lock:
            if self._spare < 0:
                with ignoring(OSError):
                    self._spare = self._descriptors.open(os.devnull, _READ)

    def make_directory(self, path: str) -> None:
        parent = os.path.dirname(os.path.abspath(path))
        if parent != os.path.abspath(path) and not os.path.lexists(parent):
            self.make_directory(parent)
        try:
            files.make_private_directory(path)
        except FileExistsError:
            # Another process may have made it meanwhile.
            if not os.path.isdir(path):
                raise
            return
        keep_owner(path)
        self.sync_directory(parent)

    def names(self, path: str) -> list[str]:
        return list_directory(path)

    def size(self, path: str) -> int:
        return os.stat(path, follow_symlinks=False).st_size

    def read(self, path: str, offset: int, size: int) -> bytes:
        descriptor = self._open(path, _READ)
        try:
            pieces = []
            while size > 0:
                piece = files.read_at(descriptor, size, offset)
                if not piece:
                    break
                pieces.append(piece)
                offset += len(piece)
                size -= len(piece)
            return pieces[0] if len(pieces) == 1 else b"".join(pieces)
        finally:
            self._close(descriptor)

    def lock(self, path: str, content: bytes) -> int:
        descriptor = self._descriptors.open(path, _LOCK)
        try:
            keep_owner(path, descriptor)
            file_locks.lock(descriptor)
            os.ftruncate(descriptor, 0)
            files.write_at(descriptor, content, 0)
        except BaseException:
            self._descriptors.close(descriptor)
            raise
        self._lock_owners[descriptor] = os.getpid()
        self._keep_spare()
        return descriptor

    def lost(self, handle: int, path: str) -> bool:
        try:
            return not os.path.samestat(os.fstat(handle), os.lstat(path))
        except FileNotFoundError, NotADirectoryError:
            return True
        except OSError as error:
            reraise_interrupt(error)
            return False

    def create(self, path: str, size: int) -> int:
        descriptor = self._open(path, _CREATE)
        try:
            keep_owner(path, descriptor)
            if size:
                _allocate(descriptor, size)
        except BaseException:
            self._descriptors.close(descriptor)
            files.remove(path)
            raise
        return descriptor

    def write(self, handle: int, offset: int, buffers: Sequence[bytes | memoryview]) -> None:
        total = sum(map(len, buffers))
        if total <= _JOIN_BYTES_MAX:
            files.write_all(handle, [b"".join(buffers)], offset)
            return
        for some in batched(buffers, _BUFFERS_MAX):
            files.write_all(handle, some, offset)
            offset += sum(map(len, some))

    def write_synced(self, handle: int, offset: int, buffers: Sequence[bytes | memoryview]) -> None:
        padding = _padding(handle, offset, offset + sum(map(len, buffers)))
        self.write(handle, offset, [*buffers, padding] if padding else buffers)
        self.sync(handle)

    def grow(self, handle: int, size: int) -> None:
        os.ftruncate(handle, size)

    def sync(self, handle: int) -> None:
        files.sync(handle)

    def sync_path(self, path: str) -> None:
        descriptor = self._open(path, _READ)
        try:
            files.sync(descriptor)
        finally:
            self._close(descriptor)

    def close(self, handle: int) -> None:
        # A forked child shares its parent's file lock. The owner therefore unlocks explicitly, so that a surviving
        # child does not keep the directory locked. A child only closes the file (pitfall 49).
        owner = self._lock_owners.pop(handle, None)
        if owner == os.getpid():
            file_locks.unlock(handle)
        if owner is not None and self._spare >= 0:
            spare, self._spare = self._spare, -1
            with ignoring(OSError):
                self._descriptors.close(spare)
        self._close(handle)

    def _close(self, descriptor: int) -> None:
        self._descriptors.close(descriptor)
        if self._spare < 0 and os.getpid() in self._lock_owners.values():
            self._keep_spare()

    def rename(self, old: str, new: str) -> None:
        files.replace(old, new)

    def unlink(self, path: str) -> None:
        files.remove(path)

    def sync_directory(self, path: str) -> None:
        files.sync_directory(path, self._open, self._close)


def _padding(descriptor: int, start: int, end: int) -> bytes:
    """Return the zero padding for an append. The appended data occupies the offsets from `start` to `end`.

    If the data reaches into a new chunk, the rest of that chunk is padded with zeros.

    The first write to each preallocated block changes the file's extents, so its sync must also commit the file
    system's journal. With the padding that happens once per chunk. The file's content and size stay the same.
    """
    if (start - 1) // _CHUNK_BYTES == (end - 1) // _CHUNK_BYTES or end - start > _PADDED_BYTES_MAX:
        return b""
    return bytes(max(0, min(-end % _CHUNK_BYTES, os.fstat(descriptor).st_size - end)))


def _allocate(descriptor: int, size: int) -> None:
    """Preallocate space, so that later syncs need not update the file size and a full disk is detected early."""
    if files.allocate(descriptor, size):
        return
    # With a sparse file, a full disk would only be detected when a record is written, and the log cannot continue after
    # a failed write.
    zeros = bytes(min(size, _ZEROS_BYTES))
    for offset in range(0, size, _ZEROS_BYTES):
        files.write_all(descriptor, [memoryview(zeros)[: size - offset]], offset)
