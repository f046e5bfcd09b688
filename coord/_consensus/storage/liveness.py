"""Liveness locks, which let other processes detect that a process has died. They are file locks in a data directory.

The directory's own lock is not enough, because a process can release the directory and still finish work that it
started. A process ID is not enough either: exec keeps the ID, and a restarted container numbers its processes
differently. The kernel releases these locks when the process exits, calls exec or closes the file.

A copy of a lock file is unlocked even while the process lives. Each file therefore contains a stamp: the boot, device
and inode on which it was locked. No other file can have that stamp while the process keeps the original open.
"""

from __future__ import annotations

import os
import random
from collections.abc import Container
from enum import Enum, auto

from coord._consensus.storage.directory import boot_id
from coord._platform import file_locks
from coord._platform.descriptors import Descriptors
from coord._platform.files import NO_FOLLOW, open_stream, read_at, write_at
from coord._platform.interrupts import ignoring, reraise_interrupt
from coord._platform.ownership import keep_owner

#: The prefix of the lock files' names.
PREFIX = "alive-"
#: The prefix of the locks of processes that run the member. All other locks belong to workers.
_MEMBER = "member-"
#: The prefix of a second lock, which marks the worker with that name as a `coord` command.
COMMAND = "command-"
#: The newest protocol version of the release whose workers leave their file empty.
_VERSION_IF_EMPTY = 2
#: The size of the version field, which is all that older releases read, and the maximum size of the stamp after it.
_VERSION_BYTES, _STAMP_BYTES = 8, 160

#: The unreleased locks that were acquired since the last exec, as (pid, directory, name).
_acquired: set[tuple[int, str, str]] = set()


class LivenessLock:
    """A liveness lock, acquired on construction and held until `release`, exit or exec.

    If the file cannot be created, no lock is held, and other processes cannot be sure when this one has died.
    """

    def __init__(self, directory: str, name: str, version: int | None = None) -> None:
        """Acquire the lock.

        name: a name that is unique to this run of the process.
        version: for a worker, the newest protocol version that it supports.
        """
        self._pid = os.getpid()
        self._key = self._pid, directory, name
        # If this process has closed its file descriptors, its free locks would look like those from before an exec.
        for key in _acquired.copy():
            if key[:2] == self._key[:2] and not is_held(directory, key[2]):
                _acquired.discard(key)
        self._path = f"{directory}/{PREFIX}{name}"
        self._files, self._descriptor = Descriptors(), -1
        try:
            # Another process may remove the file before it is locked. This process's liveness is then unknown.
            self._descriptor = self._files.open(self._path, os.O_RDWR | os.O_CREAT | NO_FOLLOW)
            keep_owner(self._path, self._descriptor)
            file_locks.lock(self._descriptor)
        except OSError as error:
            self._unlock()
            reraise_interrupt(error)
            return
        _acquired.add(self._key)
        field = b"" if version is None else b"%d\n" % version
        with ignoring(OSError):  # on a full disk this process counts as one of an older release, which is safe
            write_at(self._descriptor, field.ljust(_VERSION_BYTES) + _stamp(self._descriptor), 0)

    def release(self) -> None:
        """Release the lock. Call this only after all work that this process started has finished. Idempotent."""
        if self._descriptor >= 0 and os.getpid() == self._pid:
            _remove(self._path)
        _acquired.discard(self._key)
        self._unlock()

    def _unlock(self) -> None:
        descriptor, self._descriptor = self._descriptor, -1
        _close(self._files, descriptor)


class _State(Enum):
    #: The file is locked, or cannot be checked.
    HELD = auto()
    #: The file is unlocked, and is the file that the process had locked.
    DEAD = auto()
    #: The file is missing, or is unlocked and may be a copy.
    UNKNOWN = auto()


def is_dead(directory: str, name: str) -> bool:
    """Return whether the process that held the lock `name` is definitely dead. Remove the file if it is unlocked."""
    return _probe(directory, name) is _State.DEAD


def is_held(directory: str, name: str) -> bool:
    """Return whether the lock `name` is held, and remove its file otherwise. False is not a proof of death."""
    return _probe(directory, name) is _State.HELD


def is_locked(directory: str, name: str) -> bool:
    """Return whether the lock `name` is held. An unlocked file stays, because the member needs it as proof of death."""
    # `_probe` assumes that a file is held if it cannot be opened, even if there is no such file.
    return os.path.exists(f"{directory}/{PREFIX}{name}") and _probe(directory, name, removes=False) is _State.HELD


def has_worker(directory: str) -> bool:
    """Return whether a worker of the application holds its lock. Commands do not count."""
    names = set(_names(directory))
    workers = (name for name in names if not name.startswith((_MEMBER, COMMAND)) and COMMAND + name not in names)
    return any(is_locked(directory, name) for name in workers)


def _probe(directory: str, name: str, *, removes: bool = True) -> _State:
    path, files = f"{directory}/{PREFIX}{name}", Descriptors()
    try:
        descriptor = files.open(path, os.O_RDONLY | NO_FOLLOW)
    except OSError as error:
        reraise_interrupt(error)
        return _State.UNKNOWN if isinstance(error, FileNotFoundError) else _State.HELD
    try:
        # Use a shared lock, so that concurrent checks do not mistake each other for the owner.
        file_locks.lock(descriptor, shared=True)
        is_original = read_at(descriptor, _STAMP_BYTES, _VERSION_BYTES) == _stamp(descriptor)
    except OSError as error:
        reraise_interrupt(error)
        return _State.HELD
    else:
        if removes:
            _remove(path)
        return _State.DEAD if is_original else _State.UNKNOWN
    finally:
        _close(files, descriptor)


def _stamp(descriptor: int) -> bytes:
    status = os.fstat(descriptor)
    return b"%s %d %d\n" % (boot_id(), status.st_dev, status.st_ino)


def used_since_boot(directory: str) -> bool:
    """Return whether the directory has a lock file, or a copy of one, that was created since this machine booted."""
    for name in _names(directory):
        with ignoring(OSError), open_stream(f"{directory}/{PREFIX}{name}", os.O_RDONLY | NO_FOLLOW, "rb") as file:
            if read_at(file.fileno(), _STAMP_BYTES, _VERSION_BYTES).startswith(boot_id() + b" "):
                return True
    return False


def acquire_member_lock(directory: str) -> tuple[LivenessLock, bool]:
    """Acquire the liveness lock for a process that is about to run the member.

    Also return whether a process that previously ran the member may still be alive and finishing its work.
    """
    still_alive = [name for name in _names(directory) if name.startswith(_MEMBER) and not is_dead(directory, name)]
    return LivenessLock(directory, f"{_MEMBER}{random.SystemRandom().getrandbits(64):016x}"), bool(still_alive)


def exists(directory: str, name: str) -> bool:
    """Return whether the file of the liveness lock `name` exists."""
    return os.path.lexists(f"{directory}/{PREFIX}{name}")


def versions_below(directory: str, limit: int) -> set[int]:
    """Return the protocol versions of the running workers, omitting versions at or above `limit`.

    A worker's version is the highest version that it supports.

    Raises OSError if the directory cannot be read.
    """
    versions = set()
    for file in os.listdir(directory):
        name = file.removeprefix(PREFIX)
        if name == file or name.startswith(_MEMBER):
            continue
        try:
            with open_stream(f"{directory}/{file}", os.O_RDONLY | NO_FOLLOW, "rb") as opened:
                text = opened.read(_VERSION_BYTES).strip()
        except (FileNotFoundError, PermissionError):
            continue  # it has just ended, or another user left it behind
        version = int(text) if text.isdigit() else _VERSION_IF_EMPTY
        if version < limit and is_held(directory, name):
            versions.add(version)
    return versions


def sweep(directory: str, keep: Container[str] = ()) -> None:
    """Remove all lock files that no process holds, except those named in `keep`."""
    for name in _names(directory):
        if name not in keep:
            _probe(directory, name)


def _names(directory: str) -> list[str]:
    try:
        found = os.listdir(directory)
    except OSError as error:
        reraise_interrupt(error)
        return []
    return [name.removeprefix(PREFIX) for name in found if name.startswith(PREFIX)]


def _close(files: Descriptors, descriptor: int) -> None:
    with ignoring(OSError):  # the file descriptor is closed even after an error
        files.close(descriptor)


def _remove(path: str) -> None:
    try:
        os.unlink(path)
    except OSError as error:
        reraise_interrupt(error)
        return  # a later start tries again
