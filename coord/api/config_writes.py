"""Writes of the config map: the arguments of their commands, and what the replies mean.

What must not live here: sending commands, and waiting (`coord.api.config_map`, `coord.aio`); what a command does
(`coord.machine`).
"""

from __future__ import annotations

import math
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Any, SupportsFloat

from coord.engine.moved import moved
from coord.errors import Conflict, CoordError, LeadershipLost, LockLost, OutcomeUnknown, QuotaExceeded, Unavailable
from coord.machine import commands, replies
from coord.machine.cluster_clock import NANOSECONDS
from coord.machine.values import Value, decode_value, encode_value
from coord.security.permissions import not_allowed
from coord.system.texts import plain

if TYPE_CHECKING:
    from coord.engine.view import Reader
    from coord.machine.records import Record


@dataclass(slots=True, frozen=True)
class Entry:
    """What a key holds. `value` is a copy: changing it does not change the map."""

    key: str
    value: Any
    #: Revision of its last write: the log index of the entry that did it.
    revision: int
    #: Revision of the write that created it.
    created: int
    #: 1 when created, one more with each write; starts again after a delete.
    version: int
    #: The session whose end deletes an ephemeral key; 0 for other keys.
    session: int
    #: Seconds after which a key with a `ttl` may be deleted, by the group's own clock, which stands still while nobody
    #: leads. None: it has no `ttl`; or this entry comes with a `Conflict`, or to a client that has only just started.
    #: A client's cache does not hear when others renew a key; a linearizable read does.
    expires: float | None = field(default=None, compare=False)


def put_arguments(key: str, value: Value, ephemeral: bool, ttl: float | None) -> tuple[str, bytes, bool, int]:
    commands.check_key(key)
    encoded = encode_value(value, f'config["{key}"]')
    return key, encoded, bool(ephemeral), 0 if ttl is None else _nanoseconds(ttl)


def renew_arguments(key: str, ttl: float, revision: int | None) -> tuple[str, int, int]:
    commands.check_key(key)
    return key, _nanoseconds(ttl), commands.ANY if revision is None else check_revision(revision)


def _nanoseconds(ttl: float) -> int:
    if not (isinstance(ttl, int | float) and 0 < ttl < 1e9):
        raise ValueError(f"ttl={ttl!r}: expected seconds, more than 0 and less than a billion")
    return max(1, int(ttl * NANOSECONDS))


def prefix_arguments(prefix: str) -> tuple[str]:
    if prefix == "":
        raise ValueError("an empty prefix would delete everybody's configuration; give the prefix of your own keys")
    commands.check_key(prefix)
    return (prefix,)


def delete_arguments(key: str, revision: int | None) -> tuple[Any, ...]:
    commands.check_key(key)
    return (key,) if revision is None else (key, check_revision(revision))


def check_prefix(prefix: str | None) -> str:
    """Return the prefix of a range read as a plain string. None means all keys."""
    if prefix is not None and not isinstance(prefix, str):
        raise TypeError(f"A key prefix must be a str, not {type(prefix).__name__}.")
    return plain(prefix or "")


def check_max_age(max_age: float) -> None:
    if not isinstance(max_age, SupportsFloat) or math.isnan(max_age):
        raise ValueError(f"max_age={max_age!r}: expected seconds, or None")


def check_revision(revision: int) -> int:
    if type(revision) is not int or not 0 <= revision <= commands.SIGNED_MAX:
        raise ValueError(f"revision={revision!r}: expected a revision, or coord.ABSENT")
    return revision


def entry_of(key: str, record: Record, now: int = 0) -> Entry:
    """now: cluster time, nanoseconds; 0: not known."""
    value, revision, created, version, session, expires_at, _ = record
    expires = max(0.0, (expires_at - now) / NANOSECONDS) if expires_at and now else None
    return Entry(key, decode_value(value), revision, created, version, session, expires)


def outcome(reply: Any, config: Reader) -> tuple[int, int, int]:
    """Return the machine's reply if the write has succeeded, else raise the exception that the reply means."""
    status = reply[0]
    if status == replies.OK:
        return (status, reply[1], reply[2])
    if status == replies.CONFLICT:
        _, key, current = reply
        if current is None:
            raise Conflict(f"{key!r} is absent, which is not what was asked for; nothing was changed", key=key)
        value, revision, created, version, session, _ = current
        found: Entry | None
        if value is not None:
            found = Entry(key, decode_value(value), revision, created, version, session)
        else:
            # The value is too large for the group to keep with the reply. A member's own copy has it, or a newer one; a
            # client fetches it before it reports the conflict.
            record = config.get(key)
            found = None if record is None else entry_of(key, record)
        raise Conflict(
            f"{key!r} is at revision {revision}, which is not what was asked for; nothing was changed",
            entry=found,
            key=key,
        )
    if status == replies.OWNED_BY_OTHER:
        raise Conflict(
            f"{reply[1]!r} is ephemeral and belongs to another live session; nothing was changed", key=reply[1]
        )
    if reply[:2] == (replies.QUOTA, "prefix_keys"):
        raise QuotaExceeded(f"more than {reply[2]} keys have this prefix; nothing was changed; use longer prefixes")
    if reply[:2] == (replies.QUOTA, "transactions"):
        raise QuotaExceeded(f"the group has {reply[2]} unfinished transactions; nothing was changed; see coord txn ls")
    if status == replies.QUOTA:
        raise QuotaExceeded(f"the write would exceed the limit max_{reply[1]}={reply[2]}; nothing was changed")
    if status == replies.HOLD_GONE:
        lost = LeadershipLost if reply[1].startswith("election:") else LockLost
        raise lost(f"the hold of {reply[1]!r} that the transaction requires has ended; nothing was changed")
    if id := replies.intent_in(reply):
        raise Unavailable(
            f"{reply[1]!r} is held by transaction {id}, which is not decided yet; nothing was changed; try again, or "
            f"see coord txn show {id}"
        )
    if status == replies.NOT_ALLOWED:
        raise not_allowed(reply[1])
    if status == replies.STALE:
        raise OutcomeUnknown("the group no longer remembers this request; read before repeating it")
    if to := replies.moved_to(reply):
        raise moved(to)
    if replies.is_too_new(reply):
        raise CoordError("this write can be used once all members run a release that knows it; nothing was changed")
    raise CoordError(f"the group refused the write: {' '.join(map(str, reply[1:]))}; nothing was changed")
