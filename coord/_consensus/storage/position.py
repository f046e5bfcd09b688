"""Detects that a data directory is a copy, or was overwritten with older files while its member ran.

The member records the inode of the directory's lock file, which differs in a copy, and its last log index, which a
restore in place sets back. Neither is synced: the record protects running processes, and none survives a power failure.
"""

import os

from coord._host.ownership import LOCK, keep_owner
from coord._platform.files import NO_FOLLOW, open_stream, remove, write_at
from coord._platform.interrupts import ignoring, reraise_interrupt

_POSITION = "position"
#: Exists from the detection of a restore until the next start. It contains the highest log index known to be used.
_RESTORED = "restored"
_FILE_BYTES = 48


class Recorder:
    """Keeps the record current. Only the process that holds the directory's lock may use it."""

    def __init__(self, directory: str) -> None:
        self._path = f"{directory}/{_POSITION}"
        self._numbers = _read(self._path)

    def advance(self, index: int) -> bool:
        """Record the last log index. Return False if the previous record has been overwritten."""
        before = self._numbers
        if not before:
            return True  # the disk was full at the start
        numbers = [before[0], index]
        found = _encode(*before)
        # One file descriptor for both steps, so that the write cannot hide a replacement of the file after the read.
        with ignoring(OSError), open_stream(self._path, os.O_RDWR | NO_FOLLOW, "r+b", buffering=0) as file:
            found = bytes(file.read(_FILE_BYTES))
            if found != _encode(*numbers):
                write_at(file.fileno(), _encode(*numbers), 0)
            self._numbers = numbers
        return found == _encode(*before)


def is_used(directory: str) -> bool:
    """Return whether a member has run on these files. None has if `coord snapshot restore` has just created them."""
    return os.path.lexists(f"{directory}/{_POSITION}")


def is_copy(directory: str) -> bool:
    """Return whether the directory is known to be a copy on which no member has run yet."""
    recorded = _read(f"{directory}/{_POSITION}")
    try:
        return bool(recorded) and recorded[0] != _lock_inode(directory)
    except OSError as error:
        reraise_interrupt(error)
        return isinstance(error, FileNotFoundError)


def mark_restored(directory: str, index: int = 0) -> None:
    """Record that the directory was restored after the log had reached `index`. May raise OSError."""
    _write(f"{directory}/{_RESTORED}", max(index, restored_index(directory) or 0))


def restored_index(directory: str) -> int | None:
    """Return the index that was passed to `mark_restored`, or None if the directory has no mark."""
    path = f"{directory}/{_RESTORED}"
    return max(_read(path), default=0) if os.path.lexists(path) else None


def may_be_outdated(directory: str) -> bool:
    """Return whether the directory's files may omit processes and leases, because they come from a copy."""
    return is_copy(directory) or restored_index(directory) is not None


def adopt(directory: str) -> None:
    """Treat the directory as the original from now on. The caller must hold the directory's lock."""
    with ignoring(OSError):  # a member must be able to start on a full disk
        _write(f"{directory}/{_POSITION}", _lock_inode(directory), 0)
    with ignoring(FileNotFoundError):
        remove(f"{directory}/{_RESTORED}")


def _lock_inode(directory: str) -> int:
    # The device number is omitted, because it can change whenever the volume is mounted.
    high, low = divmod(os.lstat(f"{directory}/{LOCK}").st_ino, 1 << 64)
    return high ^ low  # the 128 bits of ReFS would not leave enough room for the index


def _read(path: str) -> list[int]:
    try:
        with open_stream(path, os.O_RDONLY | NO_FOLLOW, "rb") as file:
            return [int(word) for word in file.read(_FILE_BYTES).split()]
    except (OSError, ValueError) as error:
        reraise_interrupt(error)
        return []


def _write(path: str, *numbers: int) -> None:
    with open_stream(path, os.O_WRONLY | os.O_CREAT | NO_FOLLOW, "wb", buffering=0) as file:
        keep_owner(path, file.fileno())
        file.write(_encode(*numbers))


def _encode(*numbers: int) -> bytes:
    return " ".join(map(str, numbers)).encode().ljust(_FILE_BYTES)
