"""Files that a process keeps locked while it runs, so that other processes can detect its exit.

A copy of such a file is unlocked even while the process lives. The owner therefore writes a stamp into the file, which
includes the file ID: its device and inode. No other file on the machine has that ID while the original is open.
"""

import errno
import os
from typing import NamedTuple

from coord._host.ownership import keep_owner
from coord._platform import files
from coord._platform.descriptors import Descriptors
from coord._platform.file_locks import lock, try_lock
from coord._platform.interrupts import ignoring

_FILE_BYTES_MAX = 1024
#: Only a sweep at exactly the wrong moment makes an attempt fail, so this limit merely rules out an endless loop.
_ATTEMPTS_MAX = 5


class LockFile:
    """Held from `acquire` until `release`, exit or exec. A forked child does not inherit the lock."""

    def __init__(self) -> None:
        self.path = ""
        self._pid = os.getpid()
        self._files = Descriptors()
        self._descriptor = -1
        #: The file descriptors of the files that another process removed before `acquire` had locked them.
        self._removed: list[int] = []

    def acquire(self, path: str, flags: int) -> str:
        """Create and lock the file, and return its file ID. After an OSError, call `release` or `close`."""
        self.path = path
        for _ in range(_ATTEMPTS_MAX):
            self._descriptor = self._files.open(path, os.O_RDWR | os.O_CREAT | flags)
            keep_owner(path, self._descriptor)
            lock(self._descriptor)
            if os.path.lexists(path):
                return _file_id(self._descriptor)
            # Until it was locked, the file looked like that of a dead process, and a probe has removed it. It stays
            # locked, because another probe that has already opened it would otherwise remove its replacement.
            self._removed.append(self._descriptor)
            self._descriptor = -1
        raise FileNotFoundError(errno.ENOENT, "Other processes keep removing the lock file", path)

    def write(self, data: bytes) -> None:
        files.write_at(self._descriptor, data, 0)

    def release(self) -> None:
        """Remove and unlock the file. Idempotent, and without effect in a forked child."""
        if self._descriptor >= 0 and os.getpid() == self._pid:
            with ignoring(OSError):  # a later sweep tries again
                files.remove(self.path)
        self.close()

    def close(self) -> None:
        for descriptor in (self._descriptor, *self._removed):
            with ignoring(OSError):  # the file descriptor is closed even after an error
                self._files.close(descriptor)
        self._descriptor = -1
        self._removed = []


class Probe(NamedTuple):
    is_held: bool
    file_id: str
    data: bytes


def probe(path: str, *, remove_if_free: bool = False) -> Probe:
    """Return the state of a lock file. May raise OSError."""
    opened = Descriptors()
    descriptor = opened.open(path, os.O_RDONLY | files.NO_FOLLOW | files.NO_BLOCK)
    try:
        # The lock is shared, so that concurrent checks do not mistake each other for the owner.
        is_held = not try_lock(descriptor, shared=True)
        found = Probe(is_held, _file_id(descriptor), files.read_at(descriptor, _FILE_BYTES_MAX, 0))
        if remove_if_free and not is_held:
            with ignoring(OSError):
                os.unlink(path)  # `files.remove` could block the member's loop on Windows
        return found
    finally:
        with ignoring(OSError):
            opened.close(descriptor)


def _file_id(descriptor: int) -> str:
    status = os.fstat(descriptor)
    return f"{status.st_dev} {status.st_ino}"
