"""The interface between the engine and the database. The simulation implements it without a server."""

from collections.abc import Callable, Collection, Sequence
from typing import NamedTuple, Protocol

from coord.errors import CoordError, ErrorKind, kind_of

#: About how many bytes of rows one request deletes. Deleting a whole backlog could time out on every attempt.
DELETE_BYTES = 16 << 20
#: The position of the row with which `coord move` reserves a group. That row is the group's only one.
CLAIM_POSITION = -1
CLAIMED = (
    "`coord move` has reserved this group, and has not stored its data yet. If that command is no longer running, "
    "repeat it. To start an empty group instead, delete the group's row from coord.log"
)


def stall_seconds(session_ttl: float) -> float:
    """Return how long a request may make no progress before the engine abandons it. The server gives up earlier."""
    return max(3.0, session_ttl / 3)


class RowId(NamedTuple):
    """Identifies a row. After a failover, another row may have the same position, but not the same timestamp."""

    #: Rows are numbered from 1, without gaps. 0 stands for the start of the log.
    position: int = 0
    #: The server's clock at the append, in nanoseconds of Unix time.
    wall: int = 0


class Row(NamedTuple):
    id: RowId
    body: bytes


class Part(NamedTuple):
    """A part of the snapshot that was taken after the row `row`."""

    row: RowId
    #: The parts with the state are numbered from 1. Part 0 is the header, which is stored last.
    number: int
    body: bytes


class Save(NamedTuple):
    """Stores a part, unless its row is no longer in the log.

    The header is stored only if all `parts` other parts are present. The older snapshots and the rows before
    `keep_from` are then deleted, up to `DELETE_BYTES`. Repeating the step deletes more.
    """

    part: Part
    parts: int
    keep_from: int


class Read(NamedTuple):
    """Reads the rows that follow `after`. The other fields are optional steps, which run first, in this order."""

    after: RowId
    #: Replaces the channels that this connection listens on, if it is not empty.
    listen: Collection[int] = ()
    notify: Collection[int] = ()
    #: The row to append. It is refused unless the log contains `after` and is intact.
    body: bytes = b""
    #: The row begins an epoch, so it may also be appended directly after `after` if the log is empty or not intact.
    begins_epoch: bool = False
    save: Save | None = None
    #: Another process's append may commit the row with its own. If the row is refused, it may still be appended later.
    may_offer: bool = False


class Page(NamedTuple):
    """The response to `Read`."""

    #: The position of the appended row, or 0 if none was appended.
    appended: int
    #: The position of the log's last row.
    head: int
    #: Whether the last row was written on this server since its start. Otherwise, later rows may have been lost.
    is_intact: bool
    #: Whether the log contains `Read.after`, or None if it has been compacted beyond that position.
    is_known: bool | None
    #: They may end before `head`.
    rows: Sequence[Row]


class Fetch(NamedTuple):
    """Reads a part of a snapshot. Part 0 is always the header of the newest snapshot."""

    position: int = 0
    number: int = 0


class Fetched(NamedTuple):
    """The response to `Fetch`."""

    part: Part | None


def is_wrong_password(refusal: CoordError | None) -> bool:
    return refusal is not None and kind_of(refusal) == ErrorKind.PASSWORD_REFUSED


class Link(Protocol):
    """One connection, with at most one request in flight. Methods that do not block run on the loop thread."""

    #: Why the connection was lost or could not be opened. It never contains the password.
    problem: str
    #: Set if the last `dial` failed in a way that a retry is unlikely to fix.
    refusal: CoordError | None
    #: Another process has sent a notification since the last `send`.
    notified: bool
    #: Whether notifications reach this connection. Behind a transaction pooler, they do not.
    listens: bool
    #: The server was a standby or has recovered from a crash, so even an empty log may have lost rows.
    has_recovered: bool
    #: A request or a login has found the schema missing or half restored, and no login has succeeded since.
    is_schema_missing: bool
    #: Changes whenever bytes are sent or received.
    progress: int

    @property
    def is_open(self) -> bool: ...

    def dial(self, may_install: bool) -> Callable[[], None]:
        """Connect, blocking a background thread. Return a function that the loop thread must call with the result."""
        ...

    def has_new_password(self) -> bool:
        """Return whether the password may have changed since the last `dial`. Blocks a background thread."""
        ...

    def send(self, request: Read | Fetch) -> None: ...

    def take(self) -> Page | Fetched | None:
        """Return the response once it is complete. After any error, the connection is closed instead."""
        ...

    def drop(self, problem: str) -> None:
        """Close the connection. A request in flight may still take effect."""
        ...
