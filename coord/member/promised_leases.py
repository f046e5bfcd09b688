"""Leases that a member has promised to programs of its host: until then, nobody else is granted their locks.

The programs rely on their leases even if the member is killed. So a file in the data directory keeps the leases for the
next process that runs the member, and for the other members of its host: none of them may give the locks to others too
soon.

What must not live here: the locks (`coord.control.held_locks`), the programs (`coord.cli.supervisor`).
"""

from __future__ import annotations

import os
from typing import NamedTuple

from coord.storage.directory import boot_id
from coord.system.clock import clock
from coord.system.descriptors import Descriptors
from coord.system.logs import Log
from coord.system.ownership import keep_owner

_log = Log("coord.host")

#: Its name in the data directory. It has to outlive the process but not a reboot, so it is not synced.
_FILE = "control.leases"
_FILE_BYTES = 128
#: No session lasts longer without a renewal.
_LONGEST_SECONDS = 300.0


class Promised(NamedTuple):
    """Times of `coord.system.clock`, which all processes of a machine share; 0: no program relies on a lock."""

    #: Until then, programs may run that rely on their locks.
    until: float = 0.0
    #: The same for those locks alone whose lock-delay is too short to keep them closed until then.
    undelayed: float = 0.0


class Promises:
    """Writes the file, in the process that runs the member. Older leases in it stay in force until they end."""

    def __init__(self, directory: str) -> None:
        self._before = self._written = promised(directory)
        self._failed = False
        self._files, self._file = Descriptors(), -1
        path = os.path.join(directory, _FILE)
        try:
            self._file = self._files.open(path, os.O_RDWR | os.O_CREAT | os.O_CLOEXEC | os.O_NOFOLLOW, 0o600)
            keep_owner(path, self._file)
        except OSError as error:
            self._complain(error)

    def write(self, until: float, undelayed: float) -> None:
        now = Promised(max(until, self._before.until), max(undelayed, self._before.undelayed))
        if now == self._written or self._file < 0:
            return
        try:
            os.pwrite(self._file, f"{_boot()} {now.until:.6f} {now.undelayed:.6f}".encode().ljust(_FILE_BYTES), 0)
            self._written = now
        except OSError as error:
            self._complain(error)

    def _complain(self, error: OSError) -> None:
        if not self._failed:
            _log.warning("control: what commands rely on cannot be remembered: %s", error)
        self._failed = True

    def close(self) -> None:
        """The leases written last stay in force."""
        if self._file >= 0:
            self._files.close(self._file)
            self._file = -1


def can_tell(directory: str) -> bool:
    """Whether `promised` knows for sure, in the directory of another member: the file may be another user's alone."""
    path = os.path.join(directory, _FILE)
    return os.access(path, os.R_OK) or not os.path.lexists(path)


def promised(directory: str) -> Promised:
    """The leases that earlier processes with this data directory have promised, and that have not ended."""
    try:
        with open(os.path.join(directory, _FILE), "rb") as file:
            boot, *times = file.read(_FILE_BYTES).decode().split()
        until, undelayed = map(float, times)
    except (OSError, ValueError):
        return Promised()
    now = clock()
    # Programs from before the last reboot have ended.
    if boot != _boot() or not now < until <= now + _LONGEST_SECONDS:
        return Promised()
    return Promised(until, min(until, undelayed) if undelayed > now else 0.0)


def _boot() -> str:
    return boot_id().decode("ascii", "replace") or "-"
