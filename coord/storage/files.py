"""The storage's way to the operating system's files: the protocol `Files`, and `OsFiles` for the real disk.

Everything the storage does to a disk goes through these fourteen calls, so that a simulated disk
(`coord.storage.memory`) can take its place in every test. What must not live here: file formats, or policy about
errors; every call raises plain OSError.

There is no way to open an old file for writing: what was once written is only ever read, renamed or removed.
No mmap: a full disk would then be a signal that ends the host process, not an error.
"""

from __future__ import annotations

import contextlib
import errno
import fcntl
import os
import threading
from collections.abc import Sequence
from typing import Protocol

from coord.system.descriptors import Descriptors
from coord.system.ownership import keep_owner

#: The most buffers one pwritev takes (IOV_MAX on Linux).
_BUFFERS_MAX = 1024
#: Up to here copying the buffers together is cheaper than describing them to the kernel one by one.
_JOIN_BYTES_MAX = 64 << 10
#: Written at a time to set room aside.
_ZEROS_BYTES = 1 << 20
#: Small appends initialize a preallocated file in chunks of this size. For larger ones, too few fit in a chunk to gain.
_CHUNK_BYTES, _PADDED_BYTES_MAX = 128 << 10, 32 << 10
_DSYNC: int = getattr(os, "RWF_DSYNC", 0)
_READ = os.O_RDONLY | os.O_CLOEXEC | os.O_NOFOLLOW
_CREATE = os.O_WRONLY | os.O_CREAT | os.O_EXCL | os.O_CLOEXEC | os.O_NOFOLLOW
_LOCK = os.O_RDWR | os.O_CREAT | os.O_CLOEXEC | os.O_NOFOLLOW


class Files(Protocol):
    """A disk. Handles are small integers; offsets and sizes are bytes. Every call may raise OSError."""

    def make_directory(self, path: str) -> None:
        """Make `path` and its missing parents, private to this user and durable. Nothing if it is there already."""
        ...

    def names(self, path: str) -> list[str]:
        """What the directory holds, sorted."""
        ...

    def size(self, path: str) -> int: ...

    def read(self, path: str, offset: int, size: int) -> bytes:
        """Up to `size` bytes from `offset`; fewer only at the end of the file."""
        ...

    def lock(self, path: str, content: bytes) -> int:
        """Take the file's lock, making the file if need be, and put `content` into it; `close` releases the lock.
        BlockingIOError: it is taken."""
        ...

    def lost(self, handle: int, path: str) -> bool:
        """Whether `path` certainly leads no longer to the file that is open as `handle`. Never raises."""
        ...

    def create(self, path: str, size: int) -> int:
        """Make a new file of `size` zero bytes with room for them set aside. FileExistsError if it is there."""
        ...

    def write(self, handle: int, offset: int, buffers: Sequence[bytes | memoryview]) -> None:
        """Write all of `buffers`, one after the other, from `offset` on. On an error any part may have been written."""
        ...

    def write_synced(self, handle: int, offset: int, buffers: Sequence[bytes | memoryview]) -> None:
        """As `write`, and what is written is durable. What was written before and not synced may not be.
        For appending only: nothing may have been written beyond `offset` yet."""
        ...

    def sync(self, handle: int) -> None:
        """Make the file's bytes and size durable; not its name, see `sync_directory`."""
        ...

    def close(self, handle: int) -> None: ...

    def rename(self, old: str, new: str) -> None:
        """Replaces `new` in one step."""
        ...

    def unlink(self, path: str) -> None: ...

    def sync_directory(self, path: str) -> None:
        """Make what was created, renamed and unlinked in the directory durable (trap 38)."""
        ...


class OsFiles:
    """The real disk. Files and directories that root creates get the owner of the directory that contains them."""

    def __init__(self) -> None:
        self._descriptors = Descriptors()
        # Which handles are locks, and which process took them; see `close`.
        self._lock_owners: dict[int, int] = {}
        #: Kept for the moment at which this process may open no more: the log needs one to go on. Only with a lock.
        self._spare = -1
        self._spare_lock = threading.Lock()

    def _open(self, path: str, flags: int, mode: int = 0o600) -> int:
        try:
            return self._descriptors.open(path, flags, mode)
        except OSError as error:
            if error.errno not in (errno.EMFILE, errno.ENFILE) or self._spare < 0:
                raise
        with self._spare_lock:
            if self._spare >= 0:
                self._descriptors.close(self._spare)
                self._spare = -1
            return self._descriptors.open(path, flags, mode)

    def _keep_spare(self) -> None:
        """Called after another descriptor was closed."""
        with self._spare_lock:
            if self._spare < 0:
                with contextlib.suppress(OSError):
                    self._spare = self._descriptors.open(os.devnull, _READ)

    def make_directory(self, path: str) -> None:
        parent = os.path.dirname(os.path.abspath(path))
        if parent != os.path.abspath(path) and not os.path.lexists(parent):
            self.make_directory(parent)
        try:
            os.mkdir(path, 0o700)
        except FileExistsError:
            # Another process may have made it meanwhile.
            if not os.path.isdir(path):
                raise
            return
        keep_owner(path)
        self.sync_directory(parent)

    def names(self, path: str) -> list[str]:
        return sorted(os.listdir(path))

    def size(self, path: str) -> int:
        return os.stat(path, follow_symlinks=False).st_size

    def read(self, path: str, offset: int, size: int) -> bytes:
        descriptor = self._open(path, _READ)
        try:
            pieces = []
            while size > 0:
                piece = os.pread(descriptor, size, offset)
                if not piece:
                    break
                pieces.append(piece)
                offset += len(piece)
                size -= len(piece)
            return pieces[0] if len(pieces) == 1 else b"".join(pieces)
        finally:
            self._close(descriptor)

    def lock(self, path: str, content: bytes) -> int:
        descriptor = self._descriptors.open(path, _LOCK, 0o600)
        try:
            keep_owner(path, descriptor)
            fcntl.flock(descriptor, fcntl.LOCK_EX | fcntl.LOCK_NB)
            os.ftruncate(descriptor, 0)
            os.pwrite(descriptor, content, 0)
        except BaseException:
            self._descriptors.close(descriptor)
            raise
        self._lock_owners[descriptor] = os.getpid()
        self._keep_spare()
        return descriptor

    def lost(self, handle: int, path: str) -> bool:
        try:
            return not os.path.samestat(os.fstat(handle), os.lstat(path))
        except (FileNotFoundError, NotADirectoryError):
            return True
        except OSError:
            return False

    def create(self, path: str, size: int) -> int:
        descriptor = self._open(path, _CREATE)
        try:
            keep_owner(path, descriptor)
            if size:
                _allocate(descriptor, size)
        except BaseException:
            self._descriptors.close(descriptor)
            os.unlink(path)
            raise
        return descriptor

    def write(self, handle: int, offset: int, buffers: Sequence[bytes | memoryview]) -> None:
        total = sum(map(len, buffers))
        if total <= _JOIN_BYTES_MAX:
            _write_all(handle, offset, [b"".join(buffers)])
            return
        for start in range(0, len(buffers), _BUFFERS_MAX):
            some = buffers[start : start + _BUFFERS_MAX]
            _write_all(handle, offset, some)
            offset += sum(map(len, some))

    def write_synced(self, handle: int, offset: int, buffers: Sequence[bytes | memoryview]) -> None:
        # One call into the kernel, and not two: after each, this thread has to get the interpreter back.
        data = b"".join(buffers) if sum(map(len, buffers)) <= _JOIN_BYTES_MAX else b""
        if data and _writes_through(handle, offset, data + _padding(handle, offset, offset + len(data))):
            return
        self.write(handle, offset, buffers)
        self.sync(handle)

    def sync(self, handle: int) -> None:
        _sync_data(handle)

    def close(self, handle: int) -> None:
        # A forked child shares the lock of the file that its parent opened. So the owner unlocks explicitly, or a child
        # that lives on would keep the directory locked; and a child only closes (trap 49).
        owner = self._lock_owners.pop(handle, None)
        if owner == os.getpid():
            fcntl.flock(handle, fcntl.LOCK_UN)
        if owner is not None and self._spare >= 0:
            spare, self._spare = self._spare, -1
            with contextlib.suppress(OSError):
                self._descriptors.close(spare)
        self._close(handle)

    def _close(self, descriptor: int) -> None:
        self._descriptors.close(descriptor)
        if self._spare < 0 and os.getpid() in self._lock_owners.values():
            self._keep_spare()

    def rename(self, old: str, new: str) -> None:
        os.rename(old, new)

    def unlink(self, path: str) -> None:
        os.unlink(path)

    def sync_directory(self, path: str) -> None:
        descriptor = self._open(path, os.O_RDONLY | os.O_DIRECTORY | os.O_CLOEXEC)
        try:
            _sync_directory(descriptor)
        finally:
            self._close(descriptor)


def _write_all(descriptor: int, offset: int, buffers: Sequence[bytes | memoryview]) -> None:
    """A write may be cut short by a signal or a nearly full disk; go on until it is whole or fails."""
    while buffers:
        written = os.pwritev(descriptor, buffers, offset)
        if written == sum(map(len, buffers)):
            return
        if written == 0:
            raise OSError(errno.EIO, "the disk takes no more bytes and gives no reason")
        offset += written
        buffers = [memoryview(b"".join(buffers))[written:]]


def _padding(descriptor: int, start: int, end: int) -> bytes:
    """Return the zeros to add to an append from `start` to `end`: up to the end of a chunk that it enters.

    The first write to each preallocated block changes the file's extents, so its sync must also commit the file
    system's journal. With the padding that happens once per chunk. The file's content and size stay the same.
    """
    if (start - 1) // _CHUNK_BYTES == (end - 1) // _CHUNK_BYTES or end - start > _PADDED_BYTES_MAX:
        return b""
    return bytes(max(0, min(-end % _CHUNK_BYTES, os.fstat(descriptor).st_size - end)))


def _writes_through(descriptor: int, offset: int, data: bytes) -> bool:
    """Write with RWF_DSYNC, which does for these bytes what fdatasync does for all. False: this system or file system
    has no such call, or it was cut short."""
    if not _DSYNC:
        return False
    try:
        return os.pwritev(descriptor, [data], offset, _DSYNC) == len(data)
    except OSError as error:
        if error.errno in (errno.EOPNOTSUPP, errno.EINVAL, errno.ENOSYS):
            return False
        raise


def _allocate(descriptor: int, size: int) -> None:
    """Set room aside, so that a later sync has no size to flush and a full disk shows now."""
    try:
        os.posix_fallocate(descriptor, 0, size)
    except (AttributeError, OSError) as error:
        # Some file systems cannot, and macOS has no such call. A file with holes would make a full disk show only when
        # a record is written, and after that failure the log could not go on.
        if isinstance(error, OSError) and error.errno not in (errno.EOPNOTSUPP, errno.EINVAL, errno.ENOSYS):
            raise
        zeros = bytes(min(size, _ZEROS_BYTES))
        for offset in range(0, size, _ZEROS_BYTES):
            _write_all(descriptor, offset, [memoryview(zeros)[: size - offset]])


def _sync_directory(descriptor: int) -> None:
    if not _sync_drive(descriptor):
        os.fsync(descriptor)


def _sync_data(descriptor: int) -> None:
    if not _sync_drive(descriptor):
        os.fdatasync(descriptor)


def _sync_drive(descriptor: int) -> bool:
    """On macOS fsync alone leaves the bytes in the drive's own cache. False: this system is another one."""
    if not hasattr(fcntl, "F_FULLFSYNC"):
        return False
    fcntl.fcntl(descriptor, fcntl.F_FULLFSYNC)
    return True
