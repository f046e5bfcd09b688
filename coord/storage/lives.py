"""Locks that processes keep in a data directory for as long as they live, so that others know whose work is over.

The lock on the directory itself does not tell: a process may give the directory away, and go on with what it began. Nor
does a process id: a process that calls exec begins a new life with the same one, and a container that starts again has
another numbering. The kernel frees these locks at the end of each life, and never before.

What must not live here: what follows from a death (`coord.member.clients.dead_owners`).
"""

from __future__ import annotations

import fcntl
import os
import random
from contextlib import suppress

from coord.system.descriptors import Descriptors
from coord.system.ownership import keep_owner

#: What the names of their files begin with.
PREFIX = "alive-"
#: What the names of a member's own locks begin with. All other locks belong to workers.
_MEMBER = "member-"
#: The newest protocol version of the release whose workers leave their file empty.
_VERSION_IF_EMPTY = 2
_FLAGS = os.O_CLOEXEC | os.O_NOFOLLOW


class LifeLock:
    """Taken at once, and kept until `release` or the end of this process's life. Without room for it, nothing is taken,
    and nobody knows for sure when this life is over."""

    def __init__(self, directory: str, name: str, version: int | None = None) -> None:
        """name: unique to this process lifetime. version: the newest protocol version that a worker supports."""
        self._pid = os.getpid()
        self._path = f"{directory}/{PREFIX}{name}"
        self._files, self._descriptor = Descriptors(), -1
        try:
            # Whoever looks for it before it is locked may remove it: then this life is one that nobody knows of.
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
        """Nothing that this life began is left. Idempotent."""
        if self._descriptor >= 0 and os.getpid() == self._pid:
            _remove(self._path)
        self._unlock()

    def _unlock(self) -> None:
        descriptor, self._descriptor = self._descriptor, -1
        _close(self._files, descriptor)


def is_over(directory: str, name: str) -> bool:
    """Whether the life of that name is certainly over. Its file is removed then."""
    path, files = f"{directory}/{PREFIX}{name}", Descriptors()
    try:
        descriptor = files.open(path, os.O_RDONLY | _FLAGS)
    except OSError:
        return False
    try:
        # A shared one, so that others who ask at the same time do not take this process for the life.
        fcntl.flock(descriptor, fcntl.LOCK_SH | fcntl.LOCK_NB)
    except OSError:
        return False
    else:
        _remove(path)
        return True
    finally:
        _close(files, descriptor)


def begin_member(directory: str) -> tuple[LifeLock, bool]:
    """Take the lock of a process that begins to run the member. Also returns whether an earlier one lives on, and may
    still do what it had begun."""
    lives_on = [name for name in _names(directory) if name.startswith(_MEMBER) and not is_over(directory, name)]
    return LifeLock(directory, f"{_MEMBER}{random.SystemRandom().getrandbits(64):016x}"), bool(lives_on)


def exists(directory: str, name: str) -> bool:
    """Return whether the liveness lock of that name has a file."""
    return os.path.lexists(f"{directory}/{PREFIX}{name}")


def versions_below(directory: str, limit: int) -> set[int]:
    """Return the newest protocol version of each running worker, if that is below `limit`. Raises OSError."""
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
        if version < limit and not is_over(directory, name):
            versions.add(version)
    return versions


def sweep(directory: str) -> None:
    """Remove the files of all lives that are over."""
    for name in _names(directory):
        is_over(directory, name)


def _names(directory: str) -> list[str]:
    try:
        found = os.listdir(directory)
    except OSError:
        return []
    return [name.removeprefix(PREFIX) for name in found if name.startswith(PREFIX)]


def _close(files: Descriptors, descriptor: int) -> None:
    with suppress(OSError):  # it is closed all the same
        files.close(descriptor)


def _remove(path: str) -> None:
    try:
        os.unlink(path)
    except OSError:
        return  # a later start tries again
