"""Liveness locks, which let other processes detect that a process has died. They are file locks in a data directory.

The directory's own lock is not enough, because a process can release the directory and still finish work that it
started. A process ID is not enough either: exec keeps the ID, and a restarted container numbers its processes
differently. The kernel releases these locks when the process exits, calls exec or closes the file.
"""

import os
import random
from collections.abc import Container, Iterator

from coord._consensus.storage.directory import boot_id
from coord._consensus.storage.recovery import SEGMENT_PREFIX
from coord._host.lock_files import LockFile, probe
from coord._platform.files import NO_FOLLOW, open_stream, read_at
from coord._platform.interrupts import ignoring, reraise_interrupt

#: The prefix of the lock files' names.
PREFIX = "alive-"
#: The prefix of the locks of processes that run the member. All other locks belong to workers.
_MEMBER = "member-"
#: The prefix of a second lock, which marks the worker with that name as a `coord` command or a temporary client.
COMMAND = "command-"
#: The size of the version field. The stamp follows it.
_VERSION_BYTES = 8
_STAMP_BYTES_MAX = 160

#: The unreleased locks that were acquired since the last exec, as (pid, directory, name).
_acquired: set[tuple[int, str, str]] = set()


class LivenessLock(LockFile):
    """A liveness lock, acquired on construction and held until `release`, exit or exec.

    If the file cannot be created, no lock is held, and other processes cannot be sure when this one has died.
    """

    def __init__(self, directory: str, name: str, version: int | None = None) -> None:
        """Acquire the lock.

        name: a name that is unique to this run of the process.
        version: for a worker, the newest protocol version that it supports. A release with a newer protocol needs it to
            find the workers that could no longer run the member.
        """
        super().__init__()
        self._key = os.getpid(), directory, name
        # If this process has closed its file descriptors, its free locks would look like those from before an exec.
        for key in _acquired.copy():
            if key[:2] == self._key[:2] and not is_held(directory, key[2]):
                _acquired.discard(key)
        try:
            file_id = self.acquire(_path(directory, name), NO_FOLLOW)
        except OSError as error:
            self.close()
            reraise_interrupt(error)
            return
        _acquired.add(self._key)
        field = b"" if version is None else b"%d\n" % version
        with ignoring(OSError):  # on a full disk the stamp is missing, so no process concludes that this one died
            self.write(field.ljust(_VERSION_BYTES) + _stamp(file_id))

    def release(self) -> None:
        """Release the lock. Call this only after all work that this process started has finished. Idempotent."""
        _acquired.discard(self._key)
        super().release()


def is_dead(directory: str, name: str) -> bool:
    """Return whether the process that held the lock `name` is definitely dead. Remove the file if it is unlocked."""
    with ignoring(OSError):
        found = probe(_path(directory, name), remove_if_free=True)
        return not found.is_held and found.data[_VERSION_BYTES:] == _stamp(found.file_id)
    return False


def is_held(directory: str, name: str, *, remove_if_free: bool = True) -> bool:
    """Return whether the lock `name` is held or cannot be checked. False is not a proof of death."""
    try:
        return probe(_path(directory, name), remove_if_free=remove_if_free).is_held
    except OSError as error:
        reraise_interrupt(error)
        return not isinstance(error, FileNotFoundError)


def is_locked(directory: str, name: str) -> bool:
    """Return whether the lock `name` is held. An unlocked file stays, because the member needs it as proof of death."""
    # `is_held` assumes that a file is held if it cannot be opened, even if there is no such file.
    return os.path.exists(_path(directory, name)) and is_held(directory, name, remove_if_free=False)


def has_worker(directory: str) -> bool:
    """Return whether a worker of the application holds its lock. Commands do not count."""
    return any(_live_workers(directory))


def has_surviving_worker(directory: str) -> bool:
    """Return whether a worker has outlived the previous member. Call this before the log is opened.

    Such a worker created its lock before the log's last write, because the log records its session. A worker that
    starts together with the new member did not.
    """
    written_at = 0.0
    with ignoring(OSError):
        segments = (name for name in os.listdir(directory) if name.startswith(SEGMENT_PREFIX))
        written_at = max((os.path.getmtime(f"{directory}/{name}") for name in segments), default=0.0)
    for name in _live_workers(directory):
        with ignoring(OSError):  # the worker may have just ended
            if os.path.getmtime(_path(directory, name)) <= written_at:
                return True
    return False


def _live_workers(directory: str) -> Iterator[str]:
    names = set(_names(directory))
    workers = (name for name in names if not name.startswith((_MEMBER, COMMAND)) and COMMAND + name not in names)
    return (name for name in workers if is_locked(directory, name))


def _stamp(file_id: str) -> bytes:
    return b"%s %s\n" % (boot_id(), file_id.encode())


def used_since_boot(directory: str) -> bool:
    """Return whether the directory has a lock file, or a copy of one, that was created since this machine booted."""
    for name in _names(directory):
        with ignoring(OSError), open_stream(_path(directory, name), os.O_RDONLY | NO_FOLLOW, "rb") as file:
            if read_at(file.fileno(), _STAMP_BYTES_MAX, _VERSION_BYTES).startswith(boot_id() + b" "):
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
    return os.path.lexists(_path(directory, name))


def sweep(directory: str, keep: Container[str] = ()) -> None:
    """Remove all lock files that no process holds, except those named in `keep`."""
    for name in _names(directory):
        if name not in keep:
            is_held(directory, name, remove_if_free=True)


def _names(directory: str) -> list[str]:
    with ignoring(OSError):
        return [name.removeprefix(PREFIX) for name in os.listdir(directory) if name.startswith(PREFIX)]
    return []


def _path(directory: str, name: str) -> str:
    return f"{directory}/{PREFIX}{name}"
