"""The value types for config records and changes, shared by the store, the history and readers."""

from collections.abc import Iterable
from typing import NamedTuple

from coord._consensus.machine import fields
from coord._consensus.machine.digests import record_digest

#: A record as a plain tuple with the fields of `KeyRecord`. The garbage collector stops tracking plain tuples of
#: numbers and bytes, but not instances. With a million keys, a collection takes 1 ms instead of 140 ms.
type Row = tuple[bytes, int, int, int, int, int, int]
#: (key, row before, row after); None where the key does not exist.
type Write = tuple[str, Row | None, Row | None]

#: The bytes counted for each change in the history, in addition to its key and values.
CHANGE_OVERHEAD_BYTES = 200

PUT, DELETE = "put", "delete"


class KeyRecord(NamedTuple):
    """The value and metadata of a config key. `KeyRecord(*row)` converts a row."""

    #: The value, encoded by `coord._consensus.machine.values`.
    value: bytes
    #: Log index of the entry that last wrote it.
    revision: int
    #: Log index of the entry that created it.
    created: int
    #: The number of writes since the key was created, including the first. A delete resets it.
    version: int
    #: The session that owns an ephemeral key, or 0.
    session: int
    #: The expiry time in nanoseconds of cluster time, or 0.
    expires_at: int
    #: The record's contribution to the state hash.
    digest: int


class KeyChange(NamedTuple):
    """A change to one key, as delivered to watches."""

    #: PUT or DELETE.
    kind: str
    key: str
    #: The key's new record, or None if it was deleted.
    record: KeyRecord | None
    revision: int
    #: True if the change was found by comparing the state with a snapshot, so intermediate changes may be missing.
    resync: bool


def make_row(key: bytes, value: bytes, revision: int, before: Row | None, session: int, expires_at: int) -> Row:
    """Return the row that replaces `before` when `value` is written at `revision`. `key` is UTF-8 encoded."""
    created, version = (revision, 1) if before is None else (before[fields.ROW_CREATED], before[fields.ROW_VERSION] + 1)
    digest = record_digest(key, value, revision, created, version, session, expires_at)
    return value, revision, created, version, session, expires_at, digest


def changes_of(revision: int, writes: Iterable[Write], resync: bool) -> list[KeyChange]:
    """Convert `writes` to the changes that watches receive."""
    new = tuple.__new__  # a third of what calling a NamedTuple costs
    return [
        new(KeyChange, (DELETE, key, None, revision, resync))
        if after is None
        else new(KeyChange, (PUT, key, new(KeyRecord, after), revision, resync))
        for key, _, after in writes
    ]
