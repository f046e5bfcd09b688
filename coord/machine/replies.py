"""The replies to commands: small tuples that start with a status, kept for duplicates and in snapshots.

Every status is named here and nowhere else. The texts a user reads are made by the callers of the machine, from the
status and its details; a reply carries facts only.
"""

from __future__ import annotations

from typing import Any

#: (status, detail, ...): integers, strings, bytes, None and tuples of these.
Reply = tuple[Any, ...]

#: (OK, revision, changed): done. `revision` is the log index at which it happened; `changed` how many keys it changed,
#: 0 for a delete of an absent key; for a lock's commands, how many requests (0: a cancel found none). For
#: `open_session`, `revision` is the index at which the session was opened. For `commit` and `resolve` it is (OK,
#: revision, 0, state of the transaction), and `revision` is 0 unless that has written the map. For `renew_key` it
#: is (OK, log index, 0, revision of the key, cluster time at which it ends).
OK = 0
#: (BAD_COMMAND, reason): these bytes are no command. No effect; never remembered, since a duplicate fails the same way.
#: (BAD_COMMAND, MOVES_TO, address): the group is closed. No effect; remembered, since it may open again. Released
#: clients take no new status, and show these words.
BAD_COMMAND = 1
MOVES_TO = "it is closed for its move to"
#: (SESSION_ENDED,): the session is over, or was never opened. No effect, now or later.
SESSION_ENDED = 2
#: (STALE,): a duplicate of a command whose reply its session has acknowledged. No effect.
STALE = 3
#: (CONFLICT, key, current): a compare failed. No effect. `current` is None when the key is absent, else
#: (value, revision, created, version, session, expires_at); `value` is None when it was too large to remember.
CONFLICT = 4
#: (OWNED_BY_OTHER, key, session): the key is ephemeral and belongs to another live session. No effect.
OWNED_BY_OTHER = 5
#: (QUOTA, name, limit): the command would leave the state over `limit`, the field `name` of Limits. No effect.
#: With the name SESSION_TTL or HOLD_TTL, that TTL is longer than `limit` nanoseconds, which an elastic group refuses.
QUOTA = 6
SESSION_TTL, HOLD_TTL = "session_ttl", "hold_ttl"
#: (SESSION_ID_IN_USE,): another process drew the same session id. Draw again.
SESSION_ID_IN_USE = 7
#: (OWNER_IN_USE, session): the owner has another live session than the one that the open should replace.
OWNER_IN_USE = 8

#: (GRANTED, token, slot): the lock is held.
GRANTED = 9
#: (WAITING,): the request is in the queue. A duplicate gets this reply even after the lock was granted.
#: While the gate is closed, this reply and DENIED end with GATE_CLOSED and the nanoseconds until the gate opens.
WAITING = 10
GATE_CLOSED = "gate closed"
#: (DENIED, owner): the lock is not free, and the request was not to wait. `owner` is the first holder's, "" if the lock
#: has no holder: then others wait, or it is under delay, or no epoch is set. No effect.
#: (DENIED, key, transaction): the intent of that transaction holds a key of this write. No effect.
DENIED = 11
#: (NOT_HELD,): that request does not hold that lock with that token or, for a downgrade, not exclusively. No effect.
NOT_HELD = 12
#: (PERMITS_DIFFER, permits): the lock has another number of permits. No effect.
PERMITS_DIFFER = 13
#: (QUEUE_FULL, limit): as many requests wait for the lock as `limit` allows. No effect.
QUEUE_FULL = 14
#: (HOLD_GONE, name): a compare with a hold failed. No effect.
HOLD_GONE = 15
#: (CANCELLED,): the request was cancelled before it came. No effect.
CANCELLED = 16
#: (NOT_ALLOWED, what): a client's home refused the command, and did not pass it on. The state never gives this reply.
NOT_ALLOWED = 17

ENDED_REPLY: Reply = (SESSION_ENDED,)
STALE_REPLY: Reply = (STALE,)
WAITING_REPLY: Reply = (WAITING,)
NOT_HELD_REPLY: Reply = (NOT_HELD,)
CANCELLED_REPLY: Reply = (CANCELLED,)


def intent_in(reply: Reply) -> str:
    """The transaction whose intent has refused a write; "" for any other reply."""
    return str(reply[2]) if reply[0] == DENIED and len(reply) == 3 else ""


def gate_wait(reply: Reply) -> int:
    """Return the nanoseconds until the gate opens if the reply to an acquire says that it is closed; otherwise 0."""
    return reply[-1] if len(reply) > 2 and reply[-2] == GATE_CLOSED and type(reply[-1]) is int else 0


def moved_to(reply: Reply) -> str:
    """The address to which a closed group sends its caller; "" for any other reply."""
    return str(reply[2]) if reply[:2] == (BAD_COMMAND, MOVES_TO) and len(reply) == 3 else ""


def is_too_new(reply: Reply) -> bool:
    """Whether the version in force does not have the command. Every release says so in these words."""
    return bool(reply[0] == BAD_COMMAND and reply[1].startswith("no operation has the number"))


def lacks_value(reply: Reply) -> bool:
    """Whether this is a conflict with a value that was too large to remember."""
    return bool(reply[0] == CONFLICT and reply[2] is not None and reply[2][0] is None)


def remembered_value_bytes(reply: Reply) -> int:
    """How many bytes of a config value the conflict `reply` keeps in memory."""
    current = reply[2]
    return 0 if current is None or current[0] is None else len(current[0])


def is_reply(reply: object) -> bool:
    """Tell whether this, read from a snapshot, is a reply: flat, except for the record in a conflict."""
    if type(reply) is not tuple or not reply or type(reply[0]) is not int or not OK <= reply[0] <= NOT_ALLOWED:
        return False
    if reply[0] != CONFLICT:
        return all(type(field) in (int, str) for field in reply)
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
