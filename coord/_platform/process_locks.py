"""Lock files by which one user's processes recognize each other as running on this machine, without a data directory.

A held lock proves that its process runs here. A free lock alone proves no exit, because a process may close its file
descriptors, so `processes` also checks the process id. A missing file proves nothing, so removing one is always safe.
"""

from __future__ import annotations

import os
import socket
import sys
import time
from typing import NamedTuple

from coord._platform import files
from coord._platform.clock import clock
from coord._platform.descriptors import Descriptors
from coord._platform.file_locks import lock, try_lock
from coord._platform.interrupts import ignoring, reraise_interrupt
from coord._platform.logs import Log
from coord._platform.temporary import own_directory, temporary_root, user_id

_log = Log("coord.session")

#: Several processes may need a dead process's file, so it stays until the directory has more files than this.
_FILES_MAX = 512
_FILE_BYTES_MAX = 1024
#: Seconds between updates of a file's time, which keep cleaners of temporary files from removing it.
_TOUCH_SECONDS = 60.0
#: Seconds by which two estimates of one boot time may differ, because the wall clock gets adjusted.
_BOOT_TOLERANCE = 30.0


class Record(NamedTuple):
    """The state of a lock file that was created on this machine, and is not a copy."""

    is_held: bool
    #: For systems without a boot id. It is also False after a step of the wall clock.
    is_of_this_boot: bool
    content: str


class ProcessLock:
    """Held from construction until `release`, exit or exec. A forked child does not inherit it."""

    def __init__(self, name: str, content: str) -> None:
        """Create the lock with a unique name and one line of content. A failure is only logged."""
        self._pid = os.getpid()
        self._files = Descriptors()
        self._descriptor = -1
        self._path = ""
        self._touched_at = clock()
        try:
            directory = own_directory(_directory(), create=True)
            _sweep(directory)
            self._path = os.path.join(directory, name)
            self._descriptor = self._files.open(self._path, os.O_RDWR | os.O_CREAT | os.O_EXCL)
            lock(self._descriptor)
            files.write_at(self._descriptor, f"{_stamp(self._descriptor)}\n{_booted_at()}\n{content}\n".encode(), 0)
        except OSError as error:
            self.release()
            reraise_interrupt(error)
            _log.info(
                "Cannot create a lock file: %s. If this process is killed, its locks will pass on only after its "
                "session expires. Set TMPDIR to a writable directory to avoid that wait.",
                error,
            )

    def touch(self) -> None:
        """Keep the file's modification time recent. Call this periodically."""
        if clock() - self._touched_at >= _TOUCH_SECONDS:
            self._touched_at = clock()
            with ignoring(OSError):
                os.utime(self._path)

    def release(self) -> None:
        """Remove the lock. Idempotent, and without effect in a forked child."""
        if self._descriptor >= 0 and os.getpid() == self._pid:
            with ignoring(OSError):
                files.remove(self._path)
            with ignoring(OSError):
                self._files.close(self._descriptor)
        self._descriptor = -1


def read(name: str) -> Record | None:
    """Return the state of a lock, or None if its file is missing, incomplete, a copy, or from another machine."""
    with ignoring(OSError, ValueError):
        is_held, stamp, data = _probe(os.path.join(own_directory(_directory()), name))
        recorded_stamp, booted_at, content, _ = data.decode().split("\n")
        if recorded_stamp == stamp:
            return Record(is_held, abs(float(booted_at) - _booted_at()) <= _BOOT_TOLERANCE, content)
    return None


def _probe(path: str) -> tuple[bool, str, bytes]:
    """Return whether the file is locked, the stamp that it should contain, and its contents."""
    opened = Descriptors()
    descriptor = opened.open(path, os.O_RDONLY | files.NO_FOLLOW | files.NO_BLOCK)
    try:
        # The lock is shared, so that concurrent checks do not mistake each other for the owner.
        is_held = not try_lock(descriptor, shared=True)
        return is_held, _stamp(descriptor), files.read_at(descriptor, _FILE_BYTES_MAX, 0)
    finally:
        opened.close(descriptor)


def _stamp(descriptor: int) -> str:
    # A copy is unlocked while the process lives. So is the original on another client of some network file systems.
    status = os.fstat(descriptor)
    return f"{socket.gethostname()!a} {status.st_dev} {status.st_ino}"


def _booted_at() -> float:
    return time.time() - clock()


def _sweep(directory: str) -> None:
    """If the directory is full, remove its oldest unlocked files."""
    with os.scandir(directory) as found:
        entries = list(found)
    if len(entries) < _FILES_MAX:
        return
    with ignoring(FileNotFoundError):  # another process is sweeping or stopping, so the next one tries again
        for entry in sorted(entries, key=lambda entry: entry.stat().st_mtime)[: -_FILES_MAX // 2]:
            with ignoring(OSError):
                if not _probe(entry.path)[0]:
                    files.remove(entry.path)


def _directory() -> str:
    if sys.platform == "win32":
        # Unlike TEMP, which services share, this directory belongs to one user.
        base = os.environ.get("TMPDIR") or os.environ.get("LOCALAPPDATA") or os.path.expanduser("~")
        return os.path.abspath(os.path.join(base, "coord-alive"))
    return os.path.abspath(os.path.join(temporary_root(), f"coord-alive-{user_id()}"))
