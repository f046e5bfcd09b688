"""Builds the command arguments for config writes and interprets the replies.

`coord._features.config.config_map` and `coord.aio` send the commands, and `coord._consensus.machine` applies them.
"""

from __future__ import annotations

import math
from dataclasses import dataclass, field
from datetime import timedelta
from typing import TYPE_CHECKING, Any, SupportsFloat

from coord._client.moved import moved
from coord._consensus.machine import commands, fields, replies
from coord._consensus.machine.cluster_clock import NANOSECONDS
from coord._consensus.machine.values import Value, decode_value, encode_value
from coord._consensus.names import ELECTION, shown_lock
from coord._consensus.security.permissions import not_allowed
from coord._durations import in_seconds
from coord._features.running.recording import record_loss
from coord._settings.option_advice import how_to_raise
from coord.errors import (
    Conflict,
    CoordError,
    ErrorKind,
    LeadershipLost,
    LockLost,
    OutcomeUnknown,
    QuotaExceeded,
    Unavailable,
    with_kind,
)

if TYPE_CHECKING:
    from coord._client.view import ConfigReader
    from coord._consensus.machine.records import KeyRecord


@dataclass(slots=True, frozen=True)
class Entry:
    """A key's value and metadata. `value` is a copy, so modifying it does not change the map."""

    key: str
    value: Any
    #: The revision of the last write, which is the index of that write's log entry.
    revision: int
    #: The revision of the write that created the key.
    created: int
    #: Starts at 1 and increases with each write. A delete resets it.
    version: int
    #: The session that owns an ephemeral key, or 0 for other keys.
    session: int
    #: Seconds until the key expires, in cluster time, which pauses while a group of several members has no leader.
    #: None if the key has no TTL, if this entry comes from a `Conflict`, or if the client has only just started. A
    #: client's cache does not reflect renewals by other processes, but a linearizable read does.
    expires: float | None = field(default=None, compare=False)


def put_arguments(
    key: str, value: Value, ephemeral: bool, ttl: float | timedelta | None
) -> tuple[str, bytes, bool, int]:
    commands.check_key(key)
    encoded = encode_value(value, f'config["{key}"]')
    return key, encoded, bool(ephemeral), 0 if ttl is None else _nanoseconds(ttl)


def renew_arguments(key: str, ttl: float | timedelta, revision: int | None) -> tuple[str, int, int]:
    commands.check_key(key)
    return key, _nanoseconds(ttl), commands.ANY if revision is None else check_revision(revision)


def _nanoseconds(ttl: float | timedelta) -> int:
    ttl = in_seconds(ttl, "ttl")
    if not (isinstance(ttl, int | float) and 0 < ttl < 1e9):
        raise ValueError(f"ttl={ttl!r} is invalid. Pass a positive number of seconds that is less than a billion.")
    return max(1, int(ttl * NANOSECONDS))


def delete_arguments(key: str, revision: int | None) -> tuple[Any, ...]:
    commands.check_key(key)
    return (key,) if revision is None else (key, check_revision(revision))


def check_max_age(max_age: float) -> None:
    if not isinstance(max_age, SupportsFloat) or math.isnan(max_age):
        raise ValueError(f"max_age={max_age!r} is invalid. Pass a number of seconds, or None.")


def check_revision(revision: int) -> int:
    if type(revision) is not int or not 0 <= revision <= commands.SIGNED_MAX:
        raise ValueError(f"revision={revision!r} is invalid. Pass a revision number, or coord.ABSENT.")
    return revision


def entry_of(key: str, record: KeyRecord, now: int = 0) -> Entry:
    """Convert a record to an `Entry`. `now` is the cluster time in nanoseconds, or 0 if unknown."""
    value, revision, created, version, session, expires_at, _ = record
    expires = max(0.0, (expires_at - now) / NANOSECONDS) if expires_at and now else None
    return Entry(key, decode_value(value), revision, created, version, session, expires)


_QUOTA_KINDS = {
    "value_bytes": ErrorKind.VALUE_TOO_LARGE,
    "keys": ErrorKind.STATE_FULL,
    "state_bytes": ErrorKind.STATE_FULL,
}


def _comparison_failed(key: str, state: str, entry: Entry | None) -> CoordError:
    message = f"comparison failed: {key!r} is {state}; nothing was changed"
    return with_kind(ErrorKind.COMPARISON_FAILED, Conflict(message, entry=entry, key=key))


def outcome(reply: Any, config: ConfigReader) -> tuple[int, int, int]:
    """Return the state machine's reply if the write succeeded. Otherwise raise the corresponding exception."""
    status = reply[0]
    if status == replies.OK:
        return (status, reply[fields.OK_REVISION], reply[fields.OK_CHANGED])
    if status == replies.CONFLICT:
        _, key, current = reply
        if current is None:
            raise _comparison_failed(key, "absent", None)
        value, revision, created, version, session, _ = current
        found: Entry | None
        if value is not None:
            found = Entry(key, decode_value(value), revision, created, version, session)
        else:
            # The value is too large to be stored with the reply. A member's local copy has this value or a newer one. A
            # client fetches it before reporting the conflict.
            record = config.get(key)
            found = None if record is None else entry_of(key, record)
        raise _comparison_failed(key, f"at revision {revision}", found)
    if status == replies.OWNED_BY_OTHER:
        raise Conflict(
            f"{reply[1]!r} is ephemeral and belongs to another live session; nothing was changed", key=reply[1]
        )
    if reply[:2] == (replies.QUOTA, "prefix_keys"):
        raise QuotaExceeded(
            f"more than {reply[fields.QUOTA_LIMIT]} keys have this prefix; nothing was changed. Use a longer prefix."
        )
    if reply[:2] == (replies.QUOTA, "transactions"):
        raise QuotaExceeded(
            f"the group already has {reply[fields.QUOTA_LIMIT]} unfinished transactions; nothing was changed. "
            "Run `coord txn ls` to "
            "list them."
        )
    if status == replies.QUOTA:
        quota = reply[fields.QUOTA_NAME]
        message = f"the write would exceed the limit max_{quota}={reply[fields.QUOTA_LIMIT]}; nothing was changed"
        if (kind := _QUOTA_KINDS.get(quota)) == ErrorKind.STATE_FULL:
            message += f". {how_to_raise(f'max_{quota}', reply[fields.QUOTA_LIMIT])}"
        raise with_kind(kind, QuotaExceeded(message))
    if status == replies.HOLD_GONE:
        record_loss()
        lost = LeadershipLost if reply[1].startswith(ELECTION) else LockLost
        raise lost(
            f"the transaction requires lock {shown_lock(reply[1])}, which is no longer held; nothing was changed"
        )
    if id := replies.intent_in(reply):
        raise Unavailable(
            f"{reply[1]!r} is held by transaction {id}, which is not decided yet; nothing was changed. Try again, or "
            f"run `coord txn show {id}` for details."
        )
    if status == replies.NOT_ALLOWED:
        raise not_allowed(reply[1])
    if status == replies.STALE:
        raise OutcomeUnknown(
            "the group no longer has a record of this request. Check whether it took effect before retrying."
        )
    if to := replies.moved_to(reply):
        raise moved(to)
    if replies.is_too_new(reply):
        # A resent copy can still succeed if the leader raises the version in between.
        raise CoordError(
            "this write requires all members to run a release that supports it. Finish the upgrade, and check the key "
            "before retrying."
        )
    raise CoordError(f"the group refused the write: {' '.join(map(str, reply[1:]))}; nothing was changed")
