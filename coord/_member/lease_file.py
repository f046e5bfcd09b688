"""Records the leases that a member has granted to local programs. Their locks stay reserved until the leases expire.

The programs rely on their leases even if the member is killed. A file in the data directory therefore records the
leases for the member's next process and for other members on the same machine, so that none of them releases the locks
too early.
"""

import os
from typing import NamedTuple

from coord._consensus.storage.directory import boot_id
from coord._host.ownership import keep_owner
from coord._logs.logs import Log
from coord._platform.clock import clock
from coord._platform.descriptors import Descriptors
from coord._platform.files import NO_FOLLOW, read_bytes, write_at

_log = Log("coord.host")

#: The file name in the data directory. The file must survive the process but not a reboot, so it is not synced.
_FILE = "control.leases"
_FILE_BYTES = 128
#: The maximum time that a session can last without a renewal.
_LONGEST_SECONDS = 300.0


class RecordedLeases(NamedTuple):
    """Lease expiry times on the system-wide clock (`coord._platform.clock`).

    0 means that no program relies on a lock.
    """

    #: Programs that rely on their locks may be running until this time.
    until: float = 0.0
    #: Like `until`, but only for locks whose lock-delay is too short to keep them unavailable until then.
    undelayed: float = 0.0


class LeaseFile:
    """Writes the lease file from the member's process. Leases already in the file remain valid until they expire."""

    def __init__(self, directory: str) -> None:
        self._before = self._written = read_leases(directory)
        self._failed = False
        self._files, self._file = Descriptors(), -1
        path = os.path.join(directory, _FILE)
        try:
            self._file = self._files.open(path, os.O_RDWR | os.O_CREAT | NO_FOLLOW)
            keep_owner(path, self._file)
        except OSError as error:
            self._log_failure(error)

    def write(self, until: float, undelayed: float) -> None:
        now = RecordedLeases(max(until, self._before.until), max(undelayed, self._before.undelayed))
        if now == self._written or self._file < 0:
            return
        try:
            write_at(self._file, f"{_boot()} {now.until:.6f} {now.undelayed:.6f}".encode().ljust(_FILE_BYTES), 0)
            self._written = now
        except OSError as error:
            self._log_failure(error)

    def _log_failure(self, error: OSError) -> None:
        if not self._failed:
            _log.warning("control: cannot record the leases of running commands: %s", error)
        self._failed = True

    def close(self) -> None:
        """Close the file. The last leases written remain valid."""
        if self._file >= 0:
            self._files.close(self._file)
            self._file = -1


def is_readable(directory: str) -> bool:
    """Return whether this process can read the lease file in another member's directory, which may belong to another
    user. A missing file counts as readable."""
    path = os.path.join(directory, _FILE)
    return os.access(path, os.R_OK) or not os.path.lexists(path)


def read_leases(directory: str) -> RecordedLeases:
    """Return the unexpired leases that earlier processes recorded in this data directory."""
    try:
        boot, *times = read_bytes(os.path.join(directory, _FILE), _FILE_BYTES).decode().split()
        until, undelayed = map(float, times)
    except OSError, ValueError:
        return RecordedLeases()
    now = clock()
    # Programs from before the last reboot have ended.
    if boot != _boot() or not now < until <= now + _LONGEST_SECONDS:
        return RecordedLeases()
    return RecordedLeases(until, min(until, undelayed) if undelayed > now else 0.0)


def _boot() -> str:
    return boot_id().decode("ascii", "replace") or "-"
