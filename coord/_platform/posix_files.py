"""Implements `files` and `file_locks` on Linux and macOS."""

import errno
import fcntl
import os
import stat
import sys
from collections.abc import Callable, Sequence
from typing import TYPE_CHECKING

from coord._platform.interrupts import reraise_interrupt

assert sys.platform != "win32" or not TYPE_CHECKING

#: The errors of a file system that does not implement a call. The first two differ on macOS.
_UNSUPPORTED = (errno.ENOTSUP, errno.EOPNOTSUPP, errno.EINVAL, errno.ENOSYS, errno.ENOTTY)


def open_file(path: str, flags: int) -> int:
    """Open a file like `os.open`, in binary mode. Only the owner can access a file that this call creates."""
    return os.open(path, flags | os.O_CLOEXEC, 0o600)


def close(descriptor: int) -> None:
    """Close a file that may be locked. The lock ends immediately, unless a forked process shares it."""
    os.close(descriptor)


def read_at(descriptor: int, size: int, offset: int) -> bytes:
    """Read up to `size` bytes at `offset`. The file position is undefined afterwards."""
    return os.pread(descriptor, size, offset)


def write_at(descriptor: int, data: bytes, offset: int) -> int:
    """Write at `offset`, and return the number of bytes written. The file position is undefined afterwards."""
    return os.pwrite(descriptor, data, offset)


def write_all(descriptor: int, buffers: Sequence[bytes | memoryview], offset: int) -> None:
    """Write all of `buffers`, continuing after short writes caused by a signal or a nearly full disk."""
    while buffers:
        if hasattr(os, "pwritev"):
            written = os.pwritev(descriptor, buffers, offset)
        else:  # a Python that was built for macOS before version 11
            written = write_at(descriptor, b"".join(buffers), offset)
        if written == sum(map(len, buffers)):
            return
        if written == 0:
            raise OSError(errno.EIO, "the disk accepted 0 bytes without reporting an error")
        offset += written
        buffers = [memoryview(b"".join(buffers))[written:]]


def allocate(descriptor: int, size: int) -> bool:
    """Reserve disk space for `size` zero bytes. Return False if the operating system or file system cannot do that.

    A copy-on-write file system, such as ZFS, may report success and still have no room for a later write.
    """
    if hasattr(os, "posix_fallocate"):
        try:
            os.posix_fallocate(descriptor, 0, size)
            return True
        except OSError as error:
            _raise_unless_unsupported(error)
    return False


def sync(descriptor: int) -> None:
    """Make the file's contents and size durable."""
    if not _sync_drive(descriptor):
        getattr(os, "fdatasync", os.fsync)(descriptor)


def sync_directory(
    path: str, opener: Callable[[str, int], int] = open_file, closer: Callable[[int], None] = os.close
) -> None:
    """Make the directory's entries durable. If that takes a file descriptor, `opener` and `closer` manage it."""
    descriptor = opener(path, os.O_RDONLY | os.O_DIRECTORY)
    try:
        if not _sync_drive(descriptor):
            os.fsync(descriptor)
    finally:
        closer(descriptor)


def _sync_drive(descriptor: int) -> bool:
    """Flush the drive's cache on macOS, because fsync does not do so there.

    Return False on other systems, and if the file system refuses, as SMB does. Any other error must be raised: an fsync
    after a failed flush could succeed although the data is lost.
    """
    if hasattr(fcntl, "F_FULLFSYNC"):
        try:
            fcntl.fcntl(descriptor, fcntl.F_FULLFSYNC)
            return True
        except OSError as error:
            _raise_unless_unsupported(error)
    return False


def _raise_unless_unsupported(error: OSError) -> None:
    reraise_interrupt(error)
    if error.errno not in _UNSUPPORTED:
        raise error


def replace(old: str, new: str) -> None:
    """Rename `old` to `new`, atomically replacing any existing file. On Windows, wait briefly while `new` is open."""
    os.rename(old, new)


def remove(path: str) -> None:
    """Remove a file. On Windows, its name may remain until every process has closed the file."""
    os.unlink(path)


def lock(descriptor: int, *, shared: bool = False, wait: bool = False) -> None:
    """Lock the file. Unless `wait` is set, raise BlockingIOError if a conflicting lock is held."""
    fcntl.flock(descriptor, (fcntl.LOCK_SH if shared else fcntl.LOCK_EX) | (0 if wait else fcntl.LOCK_NB))


def unlock(descriptor: int) -> None:
    """Release the lock, which must be held, even if a forked child still has the file open."""
    fcntl.flock(descriptor, fcntl.LOCK_UN)


def make_private_directory(path: str) -> None:
    """Create a directory like `os.mkdir`. Only the owner can access it."""
    os.mkdir(path, 0o700)


def is_private(descriptor: int) -> bool:
    """Return whether only the file's owner and the machine's administrators can read or change it."""
    found = os.fstat(descriptor)
    # Allow group read access if root owns the file, because Kubernetes mounts a Secret that way for an fsGroup.
    return not found.st_mode & (0o037 if found.st_uid == 0 else 0o077)


def is_write_protected(descriptor: int) -> bool:
    """Return whether only the file's owner and the machine's administrators can change it."""
    return not os.fstat(descriptor).st_mode & 0o022


def describe_access(descriptor: int) -> str:
    """Describe the file's permissions for an error message."""
    return f"mode {stat.S_IMODE(os.fstat(descriptor).st_mode):04o}"


def restrict_command(path: str, *, only_writes: bool = False) -> str:
    """Return a shell command that makes the file private, or at least write-protected."""
    return f"chmod {'go-w' if only_writes else '600'} {path}"
