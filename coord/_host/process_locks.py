"""Lock files by which one user's processes recognize each other as running on this machine, without a data directory.

A held lock proves that its process runs here. A free lock alone proves no exit, because a process may close its file
descriptors, so `processes` also checks the process id. A missing file proves nothing, so removing one is always safe.
"""

import os
import socket
import sys
import time
from typing import NamedTuple

from coord._host.lock_files import LockFile, probe
from coord._logs.logs import Log
from coord._platform.clock import clock
from coord._platform.interrupts import ignoring, reraise_interrupt
from coord._platform.temporary import own_directory, temporary_root, user_id
from coord._text.remedies import for_os_error, for_tmpdir, sentences

_log = Log("coord.session")

#: Several processes may need a dead process's file, so it stays until the directory has more files than this.
_FILES_MAX = 512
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


class ProcessLock(LockFile):
    """A lock file in this user's temporary directory, acquired on construction."""

    #: The state in the message that is logged if the file cannot be created.
    _consequence = "If this process is killed, its locks will pass on only after its session expires."

    def __init__(self, name: str, content: str, directory: str = "") -> None:
        """Create the lock with a unique name and one line of content. A failure is only logged.

        `directory` replaces the default, which depends on TMPDIR.
        """
        super().__init__()
        self._touched_at = clock()
        self._header = ""
        is_temporary = not directory
        try:
            directory = own_directory(directory or _directory(), create=True)
            _sweep(directory)
            file_id = self.acquire(os.path.join(directory, name), os.O_EXCL)
            self._header = f"{_stamp(file_id)}\n{_booted_at()}\n"
            self.rewrite(content)
        except OSError as error:
            self.release()
            reraise_interrupt(error)
            remedy = for_tmpdir(error) if is_temporary else for_os_error(error)
            _log.info("Cannot create a lock file: %s. %s", error, sentences(self._consequence, remedy))

    def rewrite(self, content: str) -> None:
        """Replace the content with a line that is at least as long. Raises OSError if the lock is not held."""
        self.write(f"{self._header}{content}\n".encode())

    def touch(self) -> None:
        """Keep the file's modification time recent. Call this periodically."""
        if clock() - self._touched_at >= _TOUCH_SECONDS:
            self._touched_at = clock()
            with ignoring(OSError):
                os.utime(self.path)


def read(name: str, directory: str = "") -> Record | None:
    """Return the state of a lock, or None if its file is missing, incomplete, a copy, or from another machine."""
    with ignoring(OSError, ValueError):
        found = probe(os.path.join(own_directory(directory or _directory()), name))
        stamp, booted_at, content, _ = found.data.decode().split("\n")
        if stamp == _stamp(found.file_id):
            return Record(found.is_held, abs(float(booted_at) - _booted_at()) <= _BOOT_TOLERANCE, content)
    return None


def names(prefix: str, directory: str = "") -> set[str]:
    """Return the names of the held and free locks that start with `prefix`."""
    with ignoring(OSError):
        return {name for name in os.listdir(own_directory(directory or _directory())) if name.startswith(prefix)}
    return set()


def _stamp(file_id: str) -> str:
    # On some network file systems, a held file appears unlocked to other machines.
    return f"{socket.gethostname()!a} {file_id}"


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
                probe(entry.path, remove_if_free=True)


def fixed_directory() -> str:
    """Return a directory for locks that all of this user's processes find, whatever their TMPDIR."""
    return _directory() if sys.platform == "win32" else f"/tmp/coord-users-{user_id()}"


def _directory() -> str:
    if sys.platform == "win32":
        # Unlike TEMP, which services share, this directory belongs to one user.
        base = os.environ.get("TMPDIR") or os.environ.get("LOCALAPPDATA") or os.path.expanduser("~")
        return os.path.abspath(os.path.join(base, "coord-alive"))
    return os.path.abspath(os.path.join(temporary_root(), f"coord-alive-{user_id()}"))
