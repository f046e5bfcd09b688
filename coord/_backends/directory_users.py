"""Lets a new group detect the processes of an earlier group, whose data directory at the same path was deleted.

Those processes may still hold locks, and every trace of them in the directory is gone. Each process that uses a
directory therefore also keeps a lock file outside of it, which is named after the path and the member's incarnation.
Processes of other users and containers do not see these files.
"""

from __future__ import annotations

import hashlib
import os

from coord._consensus.storage.directory import no_longer_belongs_to
from coord._platform import process_locks
from coord._platform.clock import clock
from coord._platform.interrupts import ignoring

#: Seconds for which a member may still renew leases, until it notices that its directory is gone.
_DETECTION_SECONDS = 1.0


class DirectoryUser(process_locks.ProcessLock):
    """Marks this process as a user of a data directory, until `release` or its exit."""

    _consequence = "If data_dir is deleted while this process runs, a new group there will not wait for its locks."

    def __init__(self, path: str, incarnation: int, session_ttl: float) -> None:
        """Create the lock file. `path` is the directory's real path. A failure is only logged."""
        self._path, self._incarnation = path, incarnation
        # A holder gets as long as a silent one: its lease, and then the default lock-delay.
        self._wait = 2 * session_ttl + _DETECTION_SECONDS
        name = f"{_prefix(path)}{incarnation:x}-{os.urandom(8).hex()}"
        super().__init__(name, f"{self._wait} 0", process_locks.fixed_directory())

    def outlast_if_deleted(self) -> None:
        """If the directory is gone, keep the mark in effect for clients that may outlive this process."""
        if no_longer_belongs_to(self._path, self._incarnation):
            with ignoring(OSError):
                self.rewrite(f"{self._wait} {clock() + self._wait}")
            self.close()


def wait_for_earlier_users(path: str, incarnation: int) -> float:
    """Return the seconds for which users of an earlier directory at the real path `path` may rely on its locks."""
    directory, prefix, waits = process_locks.fixed_directory(), _prefix(path), [0.0]
    for name in process_locks.names(prefix, directory):
        if not name.startswith(f"{prefix}{incarnation:x}-") and (record := process_locks.read(name, directory)):
            with ignoring(ValueError):
                wait, until = map(float, record.content.split())
                if record.is_held:
                    waits.append(wait)
                elif until - clock() <= wait:  # otherwise, the machine has rebooted since
                    waits.append(until - clock())
    return max(waits)


def _prefix(path: str) -> str:
    return f"{hashlib.blake2b(os.fsencode(path), digest_size=8).hexdigest()}-"
