"""Replies to commands: small tuples that start with a status. They are cached for duplicates and stored in snapshots.

All statuses are defined here. Callers of the state machine build user-facing messages from the status and its details.
"""

from typing import Any

#: (status, detail, ...): integers, strings, bytes, None and tuples of these.
Reply = tuple[Any, ...]

#: (OK, revision, changed): success. `revision` is the command's log index. `changed` is the number of changed keys (0
#: for a delete of a missing key) or, for lock commands, of changed requests (0 if a cancel found none). For
#: `open_session`, `revision` is the index at which the session was opened. For `commit` and `resolve` the reply is (OK,
#: revision, 0, state of the transaction), and `revision` is 0 unless the transaction has written to the map. For
#: `renew_key` it is (OK, log index, 0, revision of the key, expiry time in cluster time).
OK = 0
#: (BAD_COMMAND, reason): the command is invalid. No effect. Not cached, because a duplicate fails the same way.
#: (BAD_COMMAND, MOVES_TO, address): the group is closed. No effect. Cached, because the group may reopen. This reuses
#: BAD_COMMAND because released clients reject new statuses, but display this text.
BAD_COMMAND = 1
MOVES_TO = "it is closed for its move to"
#: (SESSION_ENDED,): the session has ended or was never opened. The command will never take effect.
SESSION_ENDED = 2
#: (STALE,): a duplicate of a command whose reply its session has acknowledged. No effect.
STALE = 3
#: (CONFLICT, key, current): a compare failed. No effect. `current` is None when the key is absent, else
#: (value, revision, created, version, session, expires_at); `value` is None when it was too large to cache.
CONFLICT = 4
#: (OWNED_BY_OTHER, key, session): the key is ephemeral and belongs to another live session. No effect.
OWNED_BY_OTHER = 5
#: (QUOTA, name, limit): the command would leave the state over `limit`, the field `name` of Limits. No effect.
#: With the name SESSION_TTL or HOLD_TTL, the TTL exceeds `limit` nanoseconds, the maximum in an elastic group.
#: HOLD_TTL occurs only before protocol version 5.
QUOTA = 6
SESSION_TTL, HOLD_TTL = "session_ttl", "hold_ttl"
#: (SESSION_ID_IN_USE,): another process chose the same session ID. Retry with a new ID.
SESSION_ID_IN_USE = 7
#: (OWNER_IN_USE, session): the owner has a live session other than the one that the command replaces.
OWNER_IN_USE = 8

#: (GRANTED, token, slot): the lock is held.
GRANTED = 9
#: (WAITING,): the request is in the queue. A duplicate gets this reply even after the lock was granted.
#: While the gate is closed, this reply and DENIED end with GATE_CLOSED and the nanoseconds until the gate opens.
WAITING = 10
GATE_CLOSED = "gate closed"
#: (DENIED, owner): the lock is unavailable and the request is non-blocking. No effect. `owner` is the first holder's
#: owner, or "" if there is no holder: other requests are waiting, a lock-delay is active, or no epoch is set.
#: (DENIED, key, transaction): that transaction's intent has reserved a key of this write. No effect.
DENIED = 11
#: (NOT_HELD,): that request does not hold that lock with that token or, for a downgrade, not exclusively. No effect.
NOT_HELD = 12
#: (PERMITS_DIFFER, permits): the lock has a different number of permits. No effect.
PERMITS_DIFFER = 13
#: (QUEUE_FULL, limit): `limit` requests are already waiting for the lock. No effect.
QUEUE_FULL = 14
#: (HOLD_GONE, name): a compare with a hold failed. No effect.
HOLD_GONE = 15
#: (CANCELLED,): the request was cancelled before it arrived. No effect.
CANCELLED = 16
#: (NOT_ALLOWED, what): the client's attached member rejected the command. The state machine never returns this reply.
NOT_ALLOWED = 17

ENDED_REPLY: Reply = (SESSION_ENDED,)
STALE_REPLY: Reply = (STALE,)
WAITING_REPLY: Reply = (WAITING,)
NOT_HELD_REPLY: Reply = (NOT_HELD,)
CANCELLED_REPLY: Reply = (CANCELLED,)


def intent_in(reply: Reply) -> str:
    """Return the ID of the transaction that blocked a write by reserving its key, or "" for any other reply."""
    return str(reply[2]) if reply[0] == DENIED and len(reply) == 3 else ""


def gate_wait(reply: Reply) -> int:
    """Return the nanoseconds until lock grants resume, if the reply reports that the lock gate is closed. Otherwise,
    return 0."""
    return reply[-1] if len(reply) > 2 and reply[-2] == GATE_CLOSED and type(reply[-1]) is int else 0


def moved_to(reply: Reply) -> str:
    """Return the etcd address if the reply reports that the group is closed for a migration. Otherwise, return ""."""
    return str(reply[2]) if reply[:2] == (BAD_COMMAND, MOVES_TO) and len(reply) == 3 else ""


def is_too_new(reply: Reply) -> bool:
    """Return whether the reply rejects a command as too new for the cluster protocol version. All releases use the same
    texts for this reply."""
    texts = "no operation has the number", "this condition cannot be used until"
    return bool(reply[0] == BAD_COMMAND and reply[1].startswith(texts))


def lacks_value(reply: Reply) -> bool:
    """Return whether `reply` is a conflict whose value was too large to cache."""
    return bool(reply[0] == CONFLICT and reply[2] is not None and reply[2][0] is None)


def remembered_value_bytes(reply: Reply) -> int:
    """Return the size of the config value in the conflict `reply`, in bytes."""
    current = reply[2]
    return 0 if current is None or current[0] is None else len(current[0])


_PLAIN_TYPES = frozenset((int, str))


def is_reply(reply: object) -> bool:
    """Return whether an object from a snapshot is a valid reply. A reply is a flat tuple, except that a conflict reply
    contains a nested record."""
    if type(reply) is not tuple or not reply or type(reply[0]) is not int or not OK <= reply[0] <= NOT_ALLOWED:
        return False
    if reply[0] != CONFLICT:
        return _PLAIN_TYPES.issuperset(map(type, reply))
    if len(reply) != 3 or type(reply[1]) is not str:
        return False
    current = reply[2]
    if current is None:
        return True
    return (
        type(current) is tuple
        and len(current) == 6
        and (current[0] is None or type(current[0]) is bytes)
        and all(type(field) is int for field in current[1:])
    )
