"""Tracks which processes use a data directory. The member leaves its group only when the last of them stops.

Each process holds a shared lock on one file until it begins to stop, and checks for other holders only after that. So
if several processes stop together, at least one finds none. The kernel releases the lock of a process that is killed.
"""

import os
from collections.abc import Iterator
from contextlib import contextmanager

from coord._consensus.storage.directory import read_identity
from coord._consensus.storage.files import OsFiles
from coord._consensus.storage.retirement import is_retired
from coord._host.ownership import keep_owner
from coord._platform import file_locks
from coord._platform.clock import clock
from coord._platform.descriptors import Descriptors
from coord._platform.files import NO_FOLLOW
from coord._platform.interrupts import ignoring, reraise_interrupt
from coord._platform.sleeping import sleep
from coord._text.remedies import with_remedy
from coord.errors import ConfigurationError, IdentityError, Unavailable

#: The lock file. It is not empty if the member has finished leaving since its last start.
_FILE = "workers"
#: Seconds between two attempts to take a lock.
POLL_SECONDS = 0.02


class Presence:
    """Marks this process as a user of the data directory until `release`. A forked child does not inherit the mark."""

    def __init__(self, directory: str, timeout: float) -> None:
        """Lock the file. Raise ConfigurationError if that fails, and Unavailable after `timeout` seconds."""
        self._files, self._descriptor = Descriptors(), -1
        deadline = clock() + timeout
        try:
            self._descriptor = _open(self._files, directory)
            while not file_locks.try_lock(self._descriptor, shared=True):
                if clock() >= deadline:
                    self.release()
                    raise Unavailable(f"A paused process has locked {directory}/{_FILE}. Resume or kill that process.")
                sleep(POLL_SECONDS)
        except OSError as error:
            self.release()
            reraise_interrupt(error)
            raise ConfigurationError(with_remedy(f"Cannot lock {directory}/{_FILE}: {error}.", error)) from error

    def release(self) -> None:
        """Stop marking this process as a user of the data directory. This method is idempotent."""
        descriptor, self._descriptor = self._descriptor, -1
        with ignoring(OSError):
            self._files.close(descriptor)


def is_in_use(directory: str) -> bool:
    """Return whether any process is still using the data directory.

    The result is also True while another process is making the same check, because that process will find the directory
    unused. If the check fails, the result is True too. That is safe, because a member that stops without leaving is
    replaced as if it had been killed.
    """
    try:
        with _opened(directory) as descriptor:
            return not file_locks.try_lock(descriptor)
    except OSError as error:
        reraise_interrupt(error)
        return True


def record_left(directory: str, left: bool) -> None:
    """Record whether the member has finished leaving. Only the process that runs the member calls this."""
    # After a failure, another process repeats the attempt to leave, or the group replaces the member.
    with ignoring(OSError), _opened(directory) as descriptor:
        os.ftruncate(descriptor, int(left))


def has_left(directory: str) -> bool:
    """Return whether the member has finished leaving, or has no group to leave."""
    with ignoring(OSError):
        if os.path.getsize(f"{directory}/{_FILE}"):
            return True
    return not has_member(directory)


def has_member(directory: str) -> bool:
    """Return whether the directory's files show that it belongs to a current member of a group."""
    try:
        identity = read_identity(OsFiles(), directory)
    except (OSError, ValueError, IdentityError) as error:
        reraise_interrupt(error)
        return False  # no member could start from it
    return identity is not None and bool(identity.group_number) and not was_removed(directory)


def was_removed(directory: str) -> bool:
    """Return whether the member was removed from its group, and no new member has been started since."""
    try:
        identity = read_identity(OsFiles(), directory)
        return identity is not None and is_retired(OsFiles(), directory, identity)
    except (OSError, ValueError, IdentityError) as error:
        reraise_interrupt(error)
        return False


@contextmanager
def _opened(directory: str) -> Iterator[int]:
    files = Descriptors()
    descriptor = _open(files, directory)
    try:
        yield descriptor
    finally:
        files.close(descriptor)


def _open(files: Descriptors, directory: str) -> int:
    path = f"{directory}/{_FILE}"
    descriptor = files.open(path, os.O_RDWR | os.O_CREAT | NO_FOLLOW)
    keep_owner(path, descriptor)
    return descriptor
