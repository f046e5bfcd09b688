"""The format of a row's body, which is a msgpack array."""

from collections.abc import Sequence
from typing import NamedTuple

import msgpack

from coord._consensus.wire.version import NEWEST
from coord.errors import IdentityError, StorageError


class Body(NamedTuple):
    """Times are in nanoseconds."""

    #: The protocol version that a reader must support. It stays the first field in every version.
    protocol: int
    #: The newest protocol version that the writer supports.
    supports: int
    #: The session that the row renews or 0, and the writer's session TTL.
    session: int
    ttl: int
    #: The Unix time on the writer's machine.
    clock: int
    #: The earliest and latest timestamps and the latest cluster time that agree with the writer's monotonic clock, or
    #: None if it cannot tell.
    expected: tuple[int, int, int] | None = None
    #: For each session that seems dead: its ID, the position of its last renewal, and how long it has been silent.
    silent: Sequence[tuple[int, int, int]] = ()
    commands: Sequence[bytes] = ()
    #: If the row begins an epoch: the command that sets the epoch, and a log index that may have been in use.
    epoch: tuple[bytes, int] | None = None
    #: The position of the last recovery that the writer has read, in a row that resumes a session or begins an epoch.
    #: Requires protocol version 6.
    recovery: int = 0

    def encode(self) -> bytes:
        encoded: bytes = msgpack.packb(self if self.recovery else self[:-1])
        return encoded


def decode(position: int, data: bytes) -> Body:
    """Decode the body of the row at `position`. Raises IdentityError or StorageError."""
    try:
        fields = msgpack.unpackb(data, use_list=False)
        check_protocol(fields[0])
        return Body(*fields)
    except (ValueError, TypeError, LookupError, msgpack.UnpackException) as error:
        raise damaged(f"row {position} of coord.log is invalid") from error


def check_protocol(protocol: int) -> None:
    if protocol > NEWEST:
        raise IdentityError(
            f"The group uses protocol version {protocol}, but this release of coord supports only up to {NEWEST}. "
            "The protocol version cannot be lowered. Install the release that the group's other processes use."
        )


def damaged(what: str) -> StorageError:
    return StorageError(
        f"The group's data in PostgreSQL is damaged: {what}. This process has stopped using it. Restore the schema "
        "coord from a backup."
    )
