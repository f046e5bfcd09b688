"""How a member handles a full disk.

A full disk is not a failure: the member still reads and follows, gives up leadership, and recovers once there is room.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Protocol

from coord.engine.counters import Counters
from coord.errors import CoordError, StorageError
from coord.storage.base import Storage
from coord.storage.wal import is_full
from coord.system.logs import Log
from coord.wire.frame import Identity

_log = Log("coord.wal")

_NO_ROOM = "there is no room for the log on the disk, or no descriptor for it; until there is, nothing is acknowledged"


class Owner(Protocol):
    """The part of a `Replica` that `FullDisk` uses."""

    identity: Identity
    counters: Counters
    storage: Storage

    def fail(self, error: CoordError) -> None: ...


class FullDisk:
    """Reports when the disk fills up or has room again, and retries a write of the identity that did not fit."""

    def __init__(self, replica: Owner, keep_group_number: Callable[[int, int], None]) -> None:
        self._replica = replica
        self._keep_group_number = keep_group_number
        self._is_full = False
        self._identity_due = False

    def write_identity(self) -> None:
        """Store the group number and fingerprint. If the disk is full, `housekeep` retries; a member that restarts
        before that starts as if it had not heard of the group yet."""
        identity = self._replica.identity
        self._identity_due = False
        try:
            self._keep_group_number(identity.group_number, identity.fingerprint)
        except OSError as error:
            self._identity_due = is_full(error)
            if not self._identity_due:
                self._replica.fail(StorageError(f"the member's identity could not be written: {error}"))

    def housekeep(self) -> None:
        replica = self._replica
        if self._identity_due:
            self.write_identity()
        if replica.storage.full != self._is_full:
            self._is_full = replica.storage.full
            replica.counters.disk_full += self._is_full
            _log.warning("%s: %s", replica.identity.name, _NO_ROOM if self._is_full else "there is room again")
