"""Liveness locks, which let other processes detect that a process has died. They are file locks in a data directory.

The directory's own lock is not enough, because a process can release the directory and still finish work that it
started. A process ID is not enough either: exec keeps the ID, and a restarted container numbers its processes
differently. The kernel releases these locks when the process exits or calls exec, and never earlier.
"""

from __future__ import annotations

import fcntl
import os
import random
from contextlib import suppress

from coord._platform.descriptors import Descriptors
from coord._platform.ownership import keep_owner

#: The prefix of the lock files' names.
PREFIX = "alive-"
#: The prefix of the locks of processes that run the member. All other locks belong to workers.
_MEMBER = "member-"
#: The newest protocol version of the release whose workers leave their file empty.
_VERSION_IF_EMPTY = 2
_FLAGS = os.O_CLOEXEC | os.O_NOFOLLOW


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
        self._path = f"{directory}/{PREFIX}{name}"
        self._files, self._descriptor = Descriptors(), -1
        try:
            # Another process may remove the file before it is locked. This process's liveness is then unknown.
            self._descriptor = self._files.open(self._path, os.O_RDWR | os.O_CREAT | _FLAGS, 0o600)
            keep_owner(self._path, self._descriptor)
            fcntl.flock(self._descriptor, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except OSError:
            self._unlock()
            return
        if version is not None:
            with suppress(OSError):  # on a full disk this worker counts as an older one, which is safe
                os.pwrite(self._descriptor, b"%d\n" % version, 0)

    def release(self) -> None:
        """Release the lock. Call this only after all work that this process started has finished. Idempotent."""
        if self._descriptor >= 0 and os.getpid() == self._pid:
            _remove(self._path)
        self._unlock()

    def _unlock(self) -> None:
        descriptor, self._descriptor = self._descriptor, -1
        _close(self._files, descriptor)


def is_dead(directory: str, name: str) -> bool:
    """Return whether the process that held the lock `name` is definitely dead. If so, remove the lock file."""
    path, files = f"{directory}/{PREFIX}{name}", Descriptors()
    try:
        descriptor = files.open(path, os.O_RDONLY | _FLAGS)
    except OSError:
        return False
    try:
        # Use a shared lock, so that concurrent checks do not mistake each other for the owner.
        fcntl.flock(descriptor, fcntl.LOCK_SH | fcntl.LOCK_NB)
    except OSError:
        return False
    else:
        _remove(path)
        return True
    finally:
        _close(files, descriptor)


def acquire_member_lock(directory: str) -> tuple[LivenessLock, bool]:
    """Acquire the liveness lock for a process that is about to run the member.

    Also return whether a process that previously ran the member is still alive, and might still be finishing its work.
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
            with open(os.open(f"{directory}/{file}", os.O_RDONLY | _FLAGS), "rb") as opened:
                text = opened.read(8).strip()
        except (FileNotFoundError, PermissionError):
            continue  # it has just ended, or another user left it behind
        version = int(text) if text.isdigit() else _VERSION_IF_EMPTY
        if version < limit and not is_dead(directory, name):
            versions.add(version)
    return versions


def sweep(directory: str) -> None:
    """Remove the lock files of all dead processes."""
    for name in _names(directory):
        is_dead(directory, name)


def _names(directory: str) -> list[str]:
    try:
        found = os.listdir(directory)
    except OSError:
        return []
    return [name.removeprefix(PREFIX) for name in found if name.startswith(PREFIX)]


def _close(files: Descriptors, descriptor: int) -> None:
    with suppress(OSError):  # the file descriptor is closed even after an error
        files.close(descriptor)


def _remove(path: str) -> None:
    try:
        os.unlink(path)
    except OSError:
        return  # a later start tries again
