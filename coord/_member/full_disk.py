"""Handles a full disk on a member.

A full disk is not fatal. The member gives up leadership, keeps serving reads and following the leader, and recovers
once space is available.
"""

import shutil
from collections.abc import Callable
from contextlib import suppress

from coord._consensus.storage.disk import DiskStorage
from coord._consensus.storage.wal import is_full
from coord._logs.logs import Log
from coord._member.state import ReplicaState
from coord._text.remedies import split_remedy, with_remedy
from coord.errors import StorageError

_log = Log("coord.wal")

_DISK_FULL = (
    "there is no room for the log: {} This member cannot store writes, so they succeed only if the other members form "
    "a majority. {} The member then resumes."
)
_WRITABLE = "the log is writable again"


def update_free_space(replica: ReplicaState, storage: DiskStorage, path: str) -> None:
    """Update `replica.is_short_of_space`. The driver calls this about once a second, so that an idle member also
    notices when space returns."""
    with suppress(OSError):  # a deleted directory is reported as missing files
        replica.is_short_of_space = storage.is_short_of_space(lambda: shutil.disk_usage(path).free)


class FullDisk:
    """Logs when the disk fills up and when it has space again.

    If a full disk prevented saving the member's identity, this class also retries that write.
    """

    def __init__(self, replica: ReplicaState, keep_group_number: Callable[[int, int], None]) -> None:
        self._replica = replica
        self._keep_group_number = keep_group_number
        self._is_full = False
        self._identity_due = False

    def write_identity(self) -> None:
        """Store the group number and fingerprint. If the disk is full, `housekeep` retries the write. A member that
        restarts before the write succeeds behaves as if it had not found its group yet."""
        identity = self._replica.identity
        self._identity_due = False
        try:
            self._keep_group_number(identity.group_number, identity.fingerprint)
        except OSError as error:
            self._identity_due = is_full(error)
            if not self._identity_due:
                self._replica.fail(
                    StorageError(with_remedy(f"the member's identity could not be written: {error}.", error))
                )

    def housekeep(self) -> None:
        replica = self._replica
        if self._identity_due:
            self.write_identity()
        if replica.storage.full != self._is_full:
            self._is_full = replica.storage.full
            replica.counters.disk_full += self._is_full
            text = _DISK_FULL.format(*split_remedy(replica.storage.why_full)) if self._is_full else _WRITABLE
            _log.warning("%s: %s", replica.identity.name, text)
