"""Reads the data directory of a stopped member, for read-only commands.

The directory is neither locked nor changed, so a member can start there at any moment.
"""

import os
from contextlib import closing, suppress
from dataclasses import dataclass

from coord._backends.backup.survey import replay
from coord._backends.control.stored_state import StoredCoordinator
from coord._consensus.storage.directory import IDENTITY
from coord._consensus.storage.offline import last_written, read_stopped
from coord._member.downtime import hide_expired_keys
from coord._platform.clock import timestamp
from coord.cli.output import local_time
from coord.errors import StorageError

#: A member that starts during a read replaces files, which looks like corruption. Real corruption fails every attempt.
_READ_ATTEMPTS = 3
_UNITS = (("days", 86_400), ("hours", 3600), ("minutes", 60))


@dataclass(frozen=True)
class StoppedMember:
    """The contents of a data directory."""

    path: str
    coordinator: StoredCoordinator
    #: Number of log entries that are left out because the group may not have committed them.
    omitted: int
    #: Time of the last write, in seconds since 1970.
    written_at: float

    @property
    def is_only_member(self) -> bool:
        """Whether the group has no other member, so that the directory has every acknowledged write."""
        return list(self.coordinator.membership.members) == [self.coordinator.name]

    def warning(self, *, is_current: bool = False) -> str:
        """Return a warning that the member is stopped, and that the data may be stale unless it `is_current`."""
        moment = local_time(self.written_at)
        text = (
            f"Member {self.coordinator.name!r} is not reachable, so this data was read from {self.path!r}"
            f"{'' if is_current else ' and may be stale'}. "
            f"It was last written at {moment} ({_ago(timestamp() - self.written_at)})."
        )
        if self.omitted:
            text += f" Log entries ignored because they may be uncommitted: {self.omitted}."
        return text


def read_directory(path: str) -> StoppedMember | None:
    """Read the data directory `path`. Returns None if it contains no member data that this user can read.

    Raises StorageError if the data is damaged, and IdentityError if a newer release wrote it.
    """
    if not os.access(os.path.join(path, IDENTITY), os.R_OK):
        return None
    for _ in range(_READ_ATTEMPTS - 1):
        with suppress(StorageError):
            return _read(path)
    return _read(path)


def _read(path: str) -> StoppedMember | None:
    try:
        with closing(read_stopped(path)) as stopped:
            membership, index = stopped.membership, stopped.final_index
            if membership is None or not index:
                return None
            machine = replay(stopped, index).machine
            hide_expired_keys(stopped, machine)
            coordinator = StoredCoordinator(stopped.identity, membership, machine)
            return StoppedMember(path, coordinator, stopped.last_index - index, last_written(path))
    except FileNotFoundError as error:
        raise StorageError(f"Cannot read {path!r}: {error}. A member may be starting there. Try again.") from error


def _ago(seconds: float) -> str:
    for unit, length in _UNITS:
        if seconds >= 2 * length:
            return f"{seconds // length:.0f} {unit} ago"
    return f"{max(0.0, seconds):.0f} s ago"
