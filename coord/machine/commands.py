"""The commands: their numbers and bounds, and their bytes, which are made in the caller's thread.

A command is a msgpack array that starts with its operation number. From CLOSE_SESSION up, session, sequence and low
water follow. They make it exactly-once: a session numbers its commands, and says how far it has received the replies.

What must not live here: reading them back (`coord.machine.command_checks`).
"""

from __future__ import annotations

import re
from collections.abc import Sequence
from typing import Any

from coord.machine.limits import Limits
from coord.machine.roster import Roster
from coord.machine.values import pack

# Operation numbers never change, because logs contain them. 48 to 79 belong to the lock table.
OPEN_SESSION, EXPIRE_SESSION, TICK, SET_LIMITS, REPORT_HASH, SET_EPOCH, SET_ROSTER = 1, 2, 3, 4, 5, 6, 7
SET_ID_PREFIX, CLOSE_GATE, LIMIT_TTL = 8, 9, 10
CLOSE_SESSION = 16
PUT, DELETE, TRANSACTION = 32, 33, 34
COMMIT, RESOLVE, ACKNOWLEDGE = 35, 36, 37
RENEW_KEY, DELETE_PREFIX, MOVE = 38, 39, 40
REPORT_BRANCH = 41
ACQUIRE, RELEASE, CANCEL, SET_VALUE, DOWNGRADE = 48, 49, 50, 51, 52
ACQUIRE_FOR, RENEW_HOLD = 53, 54

FIRST_VERSION = 1
#: For `decode`: whatever this software knows.
ANY_VERSION = 255
#: Commands that the first version of the protocol did not have, and the version that added each.
SINCE: dict[int, int] = dict.fromkeys(
    (COMMIT, RESOLVE, ACKNOWLEDGE, SET_ROSTER, RENEW_KEY, DELETE_PREFIX, ACQUIRE_FOR, RENEW_HOLD, MOVE), 2
) | dict.fromkeys((REPORT_BRANCH, SET_ID_PREFIX, CLOSE_GATE, LIMIT_TTL), 3)

#: Kinds of compare in a transaction; those above the second are new in version 2.
COMPARE_REVISION, COMPARE_HOLD, COMPARE_EXISTS, COMPARE_EMPTY, COMPARE_VALUE = 1, 2, 3, 4, 5

#: Values of `expected`. ANY: write whatever the key holds; ABSENT: write only if the key does not exist.
ANY, ABSENT = -1, 0

#: The stages of a move to etcd. HANDED_OVER: the copy is whole, and etcd may be in use.
STAGES = OPEN, CLOSED, HANDED_OVER = "open", "closed", "handed over"
#: The longest address, and claim, of a move.
ADDRESS_BYTES_MAX = 1024

#: The longest command, whatever the limits say. Room for the largest transaction and its frame.
COMMAND_BYTES_MAX = (2 << 20) + (128 << 10)
KEY_BYTES_MAX = 512
OWNER_BYTES_MAX = 255
OPERATIONS_MAX = 128
COMPARES_MAX = 128
BRANCHES_MAX = 32
#: The most keys that `delete_prefix` deletes: every member does nothing else meanwhile.
PREFIX_KEYS_MAX = 10_000
#: The id of a transaction; and a branch: the name of a resource, and which one of that name it is.
TRANSACTION_ID = re.compile(r"[0-9a-f]{16}-[1-9][0-9]{0,17}-[1-9][0-9]{0,17}")
BRANCH = re.compile(r"[\w.:/-]{1,64}@[\w.:/-]{1,64}", re.ASCII)
#: A command of at most this many bytes cannot become enough objects to matter, so its arrays are not counted.
HARMLESS_BYTES = 4096
LOCK_NAME_BYTES_MAX = 255
LOCK_VALUE_BYTES_MAX = 4096
#: The most permits a lock can have.
PERMITS_MAX = 1000
#: Priorities of lock requests range from minus this to this.
PRIORITY_MAX = 1000
#: The longest lock-delay, nanoseconds.
LOCK_DELAY_MAX = 60 * 1_000_000_000
#: An epoch has 24 bits.
EPOCH_MAX = (1 << 24) - 1
#: How far a sequence may be ahead of its low water. It bounds the replies that a session can make the group remember.
#: The check needs no state, so a command and its duplicate are either both accepted or both refused (trap 51).
WINDOW = 1024
#: Sequences, revisions, low waters, lifetimes fit a signed 64-bit integer; session ids and instances an unsigned one.
SIGNED_MAX, UNSIGNED_MAX = (1 << 63) - 1, (1 << 64) - 1

#: (operation number, field, ...), checked.
Command = tuple[Any, ...]


class BadCommand(ValueError):
    """These bytes are no command; the text says why."""


# ---------------------------------------------------------------------------------------------------------------------
# How callers make commands. Times are nanoseconds.


def open_session(session: int, owner: str, instance: int, ttl: int, replaces: int = 0, gone: bool = False) -> bytes:
    """Open `session`, a random number from 1 to 2**64 - 1, for the member or client named `owner`.

    `instance` tells apart the processes of one owner. `replaces` is the owner's previous session, which ends at that
    moment with all it holds; 0: none. If the owner's live session is another one, nothing happens: this command may
    come from a process that died long ago, and must not end its successor's session. `gone`: the process of the
    previous session is known to be dead, so the locks it held are free without lock-delay. Harmless to repeat.
    """
    return pack((OPEN_SESSION, session, owner, instance, ttl, replaces, gone))


def expire_session(session: int, proposer_term: int) -> bytes:
    """End `session`, unless the command's entry has another term: a deposed leader must not expire any session."""
    return pack((EXPIRE_SESSION, session, proposer_term))


def tick() -> bytes:
    """End the keys, holds and lock-delays that are due. Every command moves the clock; only this one acts on it."""
    return pack((TICK,))


def set_limits(limits: Limits, replaces: int) -> bytes:
    """Set the limits, if those in force were set at index `replaces` (0: never); so a late duplicate does nothing."""
    return pack((SET_LIMITS, replaces, limits.row()))


def report_hash(owner: str, index: int, state_hash: int) -> bytes:
    """Tell all members that the member `owner` had this state hash at log index `index`. The state does not change: see
    `Machine.hash_reports`."""
    return pack((REPORT_HASH, owner, index, state_hash))


def set_epoch(epoch: int) -> bytes:
    """Raise the epoch, with which every fencing token begins, to `epoch`, 1 to EPOCH_MAX. Does nothing if the epoch is
    that high already. No lock is granted before the first epoch is set."""
    return pack((SET_EPOCH, epoch))


def close_gate(epoch: int, wait: int, unix_time: int, recovered: bool = False) -> bytes:
    """Raise the epoch to `epoch`, and grant no lock for `wait`. Does nothing if the epoch is that high already, or if
    there is one and the group was not `recovered`. `unix_time`, in seconds, is kept for monitoring. Since version 3."""
    return pack((CLOSE_GATE, epoch, wait, unix_time, recovered))


def limit_ttl(ttl: int) -> bytes:
    """Refuse sessions and holds with a TTL above `ttl`; 0 removes the limit. Since version 3."""
    return pack((LIMIT_TTL, ttl))


def set_roster(roster: Roster) -> bytes:
    """Set the roster of the registers, if its epoch is the next one."""
    return pack((SET_ROSTER, *roster))


def set_id_prefix(prefix: int) -> bytes:
    """Begin new transaction ids with `prefix`, 1 to 2**64 - 1, instead of the group's number. Since version 3."""
    return pack((SET_ID_PREFIX, prefix))


def close_session(session: int, sequence: int, low_water: int) -> bytes:
    """End `session` and all it holds."""
    return pack((CLOSE_SESSION, session, sequence, low_water))


def put(
    session: int,
    sequence: int,
    low_water: int,
    key: str,
    value: bytes,
    ephemeral: bool = False,
    ttl: int = 0,
    expected: int = ANY,
) -> bytes:
    """Set `key` to an encoded value. An `ephemeral` key ends with its session, one with a `ttl` above 0 some time after
    that has passed. With `expected`, nothing happens unless the key has that revision (ABSENT: does not exist)."""
    return pack((PUT, session, sequence, low_water, key, value, ephemeral, ttl, expected))


def delete(session: int, sequence: int, low_water: int, key: str, expected: int = ANY) -> bytes:
    """Delete `key`, on condition of `expected` as in `put`."""
    return pack((DELETE, session, sequence, low_water, key, expected))


def renew_key(session: int, sequence: int, low_water: int, key: str, ttl: int, expected: int = ANY) -> bytes:
    """Let `key`, which must exist, end `ttl` from now; `expected` as in `put`. Makes no revision. Since version 2."""
    return pack((RENEW_KEY, session, sequence, low_water, key, ttl, expected))


def delete_prefix(session: int, sequence: int, low_water: int, prefix: str) -> bytes:
    """Delete all keys that begin with `prefix`, at one revision. Since version 2."""
    return pack((DELETE_PREFIX, session, sequence, low_water, prefix))


def move(
    session: int,
    sequence: int,
    low_water: int,
    attempt: int = 0,
    before: str = "",
    after: str = OPEN,
    to: str = "",
    claim: str = "",
) -> bytes:
    """Take the move from stage `before` of this `attempt` to stage `after`; see `coord.machine.move`. If it is not
    there, as with the defaults, this only asks where it is. Since version 2."""
    return pack((MOVE, session, sequence, low_water, attempt, before, after, to, claim))


def transaction(
    session: int, sequence: int, low_water: int, compares: Sequence[Command], operations: Sequence[Command]
) -> bytes:
    """If all `compares` hold, do all `operations`, at one revision; else nothing. No key twice in `operations`."""
    return pack((TRANSACTION, session, sequence, low_water, compares, operations))


def commit(
    session: int,
    sequence: int,
    low_water: int,
    compares: Sequence[Command],
    operations: Sequence[Command],
    id: str,
    branches: Sequence[str],
    marker: str,
) -> bytes:
    """As `transaction`, and decide that the prepared `branches` of the transaction `id` commit. With `marker`, the
    branch whose row decides, it only holds the keys until `resolve`."""
    return pack((COMMIT, session, sequence, low_water, compares, operations, id, branches, marker))


def resolve(session: int, sequence: int, low_water: int, id: str, witness: str = "", committed: bool = False) -> bytes:
    """Abort the transaction `id` if it is undecided. `committed` decides an intent if `witness` is its marker, and a
    transaction in doubt if `witness` is one of its reported branches. Since version 3, an intent can also be aborted
    with one of its branches as `witness`. Its record then stays until the branches are acknowledged."""
    return pack((RESOLVE, session, sequence, low_water, id, witness, committed))


def acknowledge(
    session: int,
    sequence: int,
    low_water: int,
    finished: Sequence[tuple[str, str]],
    opened: int = 0,
    ceiling: int = 0,
    exceptions: Sequence[int] = (),
) -> bytes:
    """These (transaction, branch) have committed. And if this is the session that was `opened` at that log index, it
    closes its transactions up to the number `ceiling`, with `exceptions`."""
    return pack((ACKNOWLEDGE, session, sequence, low_water, finished, opened, ceiling, exceptions))


def report_branch(session: int, sequence: int, low_water: int, id: str, branch: str, age: int | None) -> bytes:
    """Report a prepared `branch` of a transaction that is in doubt, or that another group began. It is listed as
    unfinished until the branch is acknowledged, unless the group knows the outcome, or `age` proves an abort. `age`:
    the time since the prepare; None: never presume an abort. Since version 3."""
    return pack((REPORT_BRANCH, session, sequence, low_water, id, branch, age))


def compare_revision(key: str, revision: int) -> Command:
    """For `transaction`: `key` has this revision, or does not exist if `revision` is ABSENT."""
    return (COMPARE_REVISION, key, revision)


def compare_exists(key: str) -> Command:
    """For `transaction`: `key` exists. Since version 2."""
    return (COMPARE_EXISTS, key)


def compare_empty(prefix: str) -> Command:
    """For `transaction`: no key begins with `prefix`. Since version 2."""
    return (COMPARE_EMPTY, prefix)


def compare_value(key: str, value: bytes) -> Command:
    """For `transaction`: `key` holds just this encoded value. Since version 2."""
    return (COMPARE_VALUE, key, value)


def compare_hold(name: str, session: int, request: int, token: int) -> Command:
    """For `transaction`: request `request` of `session` (any session) holds the lock `name` with just this token."""
    return (COMPARE_HOLD, name, session, request, token)


def put_operation(key: str, value: bytes, ephemeral: bool = False, ttl: int = 0) -> Command:
    """For `transaction`: as `put`."""
    return (PUT, key, value, ephemeral, ttl)


def delete_operation(key: str) -> Command:
    """For `transaction`: as `delete`."""
    return (DELETE, key)


def acquire(
    session: int,
    sequence: int,
    low_water: int,
    name: str,
    shared: bool = False,
    permits: int = 1,
    priority: int = 0,
    wait: bool = True,
    delay: int = 0,
    reclaim: bool = False,
    value: bytes = b"",
    ttl: int = 0,
) -> bytes:
    """Ask for the lock `name`; `sequence` becomes the number of the request.

    Up to `permits` requests hold the lock at a time, and all requests must give the same number; `shared` ones (only
    with 1 permit) hold it together. Higher priorities are served first. Without `wait`, the lock is granted at once or
    not at all. If the session is lost while it holds the lock, the lock stays closed for `delay`; a request of the same
    owner with `reclaim` gets it all the same, ahead of all waiters. `value` is for others to see.

    With a `ttl` above 0, which is since version 2, the hold is also lost once that has passed after its grant.
    """
    fields = session, sequence, low_water, name, shared, permits, priority, wait, delay, reclaim, value
    return pack((ACQUIRE_FOR, *fields, ttl) if ttl else (ACQUIRE, *fields))


def renew_hold(session: int, sequence: int, low_water: int, name: str, request: int, ttl: int) -> bytes:
    """Let the hold that `request` of this session has on `name` end `ttl` from now, unless a renewal with a higher
    sequence came first. Since version 2."""
    return pack((RENEW_HOLD, session, sequence, low_water, name, request, ttl))


def release(
    session: int, sequence: int, low_water: int, name: str, request: int, token: int, successor: str = ""
) -> bytes:
    """Release the hold that `request` of this session has on `name` with this token. The first waiter of the owner
    `successor` moves to the head of the queue before the lock is granted again."""
    return pack((RELEASE, session, sequence, low_water, name, request, token, successor))


def cancel(session: int, sequence: int, low_water: int, name: str, request: int) -> bytes:
    """End `request` of this session for the lock `name`, whether it waits, holds, or has not arrived yet."""
    return pack((CANCEL, session, sequence, low_water, name, request))


def set_value(session: int, sequence: int, low_water: int, name: str, request: int, token: int, value: bytes) -> bytes:
    """Change what others see of the hold that `request` of this session has on `name` with this token."""
    return pack((SET_VALUE, session, sequence, low_water, name, request, token, value))


def downgrade(session: int, sequence: int, low_water: int, name: str, request: int, token: int) -> bytes:
    """Make the exclusive hold of `request` on `name` with this token a shared one. The reply has its new token."""
    return pack((DOWNGRADE, session, sequence, low_water, name, request, token))


def check_key(key: object) -> None:
    """Raise TypeError or ValueError, with the reason, if `key` cannot be a config key."""
    if not isinstance(key, str):
        raise TypeError(f"a config key is a str, not {type(key).__name__}")
    try:
        length = len(key.encode())
    except UnicodeEncodeError as error:
        raise ValueError(f"config key has a lone surrogate at {error.start}; it cannot be stored as UTF-8") from error
    if not 0 < length <= KEY_BYTES_MAX:
        raise ValueError(f"config key of {length} bytes in UTF-8; it must have 1 to {KEY_BYTES_MAX}")


def kind_of(command: bytes) -> int:
    """Return the operation number (PUT, ACQUIRE and so on) of a command that these functions made: its second byte,
    because a command has fewer than 16 fields, and the number is below 128."""
    return command[1]


def is_text(field: object, most: int) -> bool:
    """Tell whether this, decoded by msgpack and so without lone surrogates, is a str of 1 to `most` bytes of UTF-8."""
    return type(field) is str and 0 < len(field) <= most and (field.isascii() or len(field.encode()) <= most)


def fits(field: object, pattern: re.Pattern[str]) -> bool:
    return type(field) is str and pattern.fullmatch(field) is not None


def is_lock_value(field: object) -> bool:
    """Tell whether this can be the value of a hold."""
    return type(field) is bytes and len(field) <= LOCK_VALUE_BYTES_MAX
