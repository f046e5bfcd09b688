"""Operation numbers, size limits and encoders for the state machine's commands. Encoding runs on the caller's thread.

A command is a msgpack array that starts with its operation number. For operations from CLOSE_SESSION up, the next
fields are the session, the sequence number and the low-water mark. These provide exactly-once execution: a session
numbers its commands, and the low-water mark is the sequence number up to which it has received all replies.
"""

import re
from collections.abc import Sequence
from typing import Any

from coord._consensus.machine.limits import Limits
from coord._consensus.machine.roster import Roster
from coord._consensus.machine.values import pack

# Operation numbers never change, because logs contain them. 48 to 79 belong to the lock table.
OPEN_SESSION, EXPIRE_SESSION, TICK, SET_LIMITS, REPORT_HASH, SET_EPOCH, SET_ROSTER = 1, 2, 3, 4, 5, 6, 7
SET_ID_PREFIX, CLOSE_GATE, LIMIT_TTL = 8, 9, 10
BEGIN_EPOCH = 11
OPEN_GATE = 12  # only in the logs of earlier releases
CLOSE_SESSION = 16
PUT, DELETE, TRANSACTION = 32, 33, 34
COMMIT, RESOLVE, ACKNOWLEDGE = 35, 36, 37
RENEW_KEY, DELETE_PREFIX, MOVE = 38, 39, 40
REPORT_BRANCH = 41
ACQUIRE, RELEASE, CANCEL, SET_VALUE, DOWNGRADE = 48, 49, 50, 51, 52
ACQUIRE_FOR, RENEW_HOLD = 53, 54
CACHE, UNCACHE, RECALL, REVOKE = 55, 56, 57, 58

FIRST_VERSION = 1
#: The `version` that makes `decode` accept every command that this release supports.
ANY_VERSION = 255
#: Commands that the first version of the protocol did not have, and the version that added each.
SINCE: dict[int, int] = dict.fromkeys(
    (COMMIT, RESOLVE, ACKNOWLEDGE, SET_ROSTER, RENEW_KEY, DELETE_PREFIX, ACQUIRE_FOR, RENEW_HOLD, MOVE), 2
) | dict.fromkeys((REPORT_BRANCH, SET_ID_PREFIX, CLOSE_GATE, LIMIT_TTL), 3)
SINCE |= dict.fromkeys((CACHE, UNCACHE, RECALL, REVOKE), 4)
SINCE[BEGIN_EPOCH] = 6
SINCE[OPEN_GATE] = 6

#: Kinds of compare in a transaction. The last three were added in version 2.
COMPARE_REVISION, COMPARE_HOLD, COMPARE_EXISTS, COMPARE_EMPTY, COMPARE_VALUE = 1, 2, 3, 4, 5

#: Values of `expected`. ANY writes unconditionally, and ABSENT writes only if the key does not exist.
ANY, ABSENT = -1, 0

#: The stages of `coord move`. HANDED_OVER means that no hold is left, and the destination may be in use.
STAGES = OPEN, CLOSED, HANDED_OVER = "open", "closed", "handed over"
#: The maximum size of a move's address and of its claim.
ADDRESS_BYTES_MAX = 1024

#: The maximum size of a command, regardless of the configured limits. It fits the largest transaction and its framing.
COMMAND_BYTES_MAX = (2 << 20) + (128 << 10)
KEY_BYTES_MAX = 512
OWNER_BYTES_MAX = 255
OPERATIONS_MAX = 128
COMPARES_MAX = 128
BRANCHES_MAX = 32
#: The maximum number of keys that `delete_prefix` deletes. Every member is blocked while it applies the command.
PREFIX_KEYS_MAX = 10_000
#: The formats of a transaction ID and of a branch. A branch is a resource's name and an identifier of the instance.
TRANSACTION_ID = re.compile(r"[0-9a-f]{16}-[1-9][0-9]{0,17}-[1-9][0-9]{0,17}")
BRANCH = re.compile(r"[\w.:/-]{1,64}@[\w.:/-]{1,64}", re.ASCII)
#: A command up to this size cannot expand to a harmful number of objects, so its arrays are not counted.
HARMLESS_BYTES = 4096
LOCK_NAME_BYTES_MAX = 255
LOCK_VALUE_BYTES_MAX = 4096
#: The most permits a lock can have.
PERMITS_MAX = 1000
#: The maximum absolute value of a lock request's priority.
PRIORITY_MAX = 1000
#: The longest lock-delay, nanoseconds.
LOCK_DELAY_MAX = 60 * 1_000_000_000
#: An epoch has 24 bits.
EPOCH_MAX = (1 << 24) - 1
#: How far a sequence number may be ahead of its low-water mark. This bounds the replies cached for a session.
#: The check needs no state, so a command and its duplicate are either both accepted or both rejected (pitfall 51).
WINDOW = 1024
#: Sequences, revisions, low-water marks and TTLs are signed 64-bit integers. Session IDs and instances are unsigned.
SIGNED_MAX, UNSIGNED_MAX = (1 << 63) - 1, (1 << 64) - 1

#: A validated command: (operation number, field, ...).
Command = tuple[Any, ...]


class BadCommand(ValueError):
    """Raised when a payload is not a valid command. The message gives the reason."""


# ---------------------------------------------------------------------------------------------------------------------
# Command encoders. Times are in nanoseconds.


def open_session(session: int, owner: str, instance: int, ttl: int, replaces: int = 0, gone: bool = False) -> bytes:
    """Open a session for the member or client named `owner`. `session` is a random ID from 1 to 2**64 - 1.

    `instance` distinguishes the processes of one owner. `replaces` is the owner's previous session, or 0. That session
    ends and releases everything it holds. If the owner has a different live session, the command has no effect, because
    a delayed command from a dead process must not end its successor's session. `gone` means that the previous session's
    process is known to be dead, so its locks are released without a lock-delay. The command is idempotent.
    """
    return pack((OPEN_SESSION, session, owner, instance, ttl, replaces, gone))


def expire_session(session: int, proposer_term: int) -> bytes:
    """Expire `session`.

    The command is ignored unless its log entry has the term `proposer_term`. This prevents a deposed leader from
    expiring sessions.
    """
    return pack((EXPIRE_SESSION, session, proposer_term))


def tick() -> bytes:
    """Expire the keys, held locks and lock-delays that are due.

    Other commands advance the clock, but do not expire anything.
    """
    return pack((TICK,))


def set_limits(limits: Limits, replaces: int) -> bytes:
    """Replace the limits, unless they have changed in the meantime.

    `replaces` must be the log index at which the current limits were set, or 0 if they were never set. A late duplicate
    of the command therefore has no effect.
    """
    return pack((SET_LIMITS, replaces, limits.row()))


def report_hash(owner: str, index: int, state_hash: int) -> bytes:
    """Announce a member's state hash to all members.

    `owner` is the member, and `index` is the log index at which it computed the hash. The command does not change the
    replicated state; see `Machine.hash_reports`.
    """
    return pack((REPORT_HASH, owner, index, state_hash))


def set_epoch(epoch: int) -> bytes:
    """Raise the epoch, which is the prefix of every fencing token, to `epoch` (1 to EPOCH_MAX).

    Does nothing if the current epoch is at least as high. No lock is granted before the first epoch is set.
    """
    return pack((SET_EPOCH, epoch))


def close_gate(epoch: int, wait: int, unix_time: int, recovered: bool = False) -> bytes:
    """Raise the epoch to `epoch`, and suspend lock grants for `wait` nanoseconds. Requires protocol version 3.

    Does nothing if the current epoch is at least as high. Also does nothing if an epoch is already set and `recovered`
    is false. `unix_time`, in seconds, is kept for monitoring.
    """
    return pack((CLOSE_GATE, epoch, wait, unix_time, recovered))


def begin_epoch(token: int, wait: int = 0, unix_time: int = 0, recovered: bool = False) -> bytes:
    """Continue the fencing tokens from `token`, or skip one if they are already higher. Requires protocol version 6.

    Sessions and holds are kept. A `wait` suspends lock grants for at least that many nanoseconds. With a `wait`, the
    command does nothing if an epoch is already set and `recovered` is false. `unix_time` is as in `close_gate`.
    """
    return pack((BEGIN_EPOCH, token, wait, unix_time, recovered))


def limit_ttl(ttl: int) -> bytes:
    """Set the maximum TTL of sessions and locks to `ttl`, or remove the limit if `ttl` is 0. Requires protocol version
    3."""
    return pack((LIMIT_TTL, ttl))


def set_roster(roster: Roster) -> bytes:
    """Set the roster, which lists the Paxos proposers and acceptors of the registers.

    The command is ignored unless the roster's version (`epoch`) directly follows the current version.
    """
    return pack((SET_ROSTER, *roster))


def set_id_prefix(prefix: int) -> bytes:
    """Make new transaction IDs start with `prefix` (1 to 2**64 - 1) instead of the group number. Requires protocol
    version 3."""
    return pack((SET_ID_PREFIX, prefix))


def close_session(session: int, sequence: int, low_water: int) -> bytes:
    """End `session` and release everything it holds."""
    return pack((CLOSE_SESSION, session, sequence, low_water))


def close_dead_session(session: int) -> bytes:
    """End the session of a dead process, with a sequence number higher than any that the process can have used."""
    return close_session(session, SIGNED_MAX, SIGNED_MAX - 1)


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
    """Set `key` to an encoded value.

    An `ephemeral` key is deleted when its session ends. A key with a `ttl` above 0 is deleted some time after the TTL
    has passed. With `expected`, the write only happens if the key has that revision, or does not exist for ABSENT.
    """
    return pack((PUT, session, sequence, low_water, key, value, ephemeral, ttl, expected))


def delete(session: int, sequence: int, low_water: int, key: str, expected: int = ANY) -> bytes:
    """Delete `key`. `expected` has the same meaning as in `put`."""
    return pack((DELETE, session, sequence, low_water, key, expected))


def renew_key(session: int, sequence: int, low_water: int, key: str, ttl: int, expected: int = ANY) -> bytes:
    """Reset the TTL of an existing key to `ttl` without creating a new revision.

    `expected` has the same meaning as in `put`. Requires protocol version 2.
    """
    return pack((RENEW_KEY, session, sequence, low_water, key, ttl, expected))


def delete_prefix(session: int, sequence: int, low_water: int, prefix: str) -> bytes:
    """Delete all keys that start with `prefix`, in a single revision. Requires protocol version 2."""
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
    """Advance `coord move` by one step. See `coord._consensus.machine.move`.

    `before` is the expected current stage, and `after` is the new stage. `attempt` identifies the migration attempt.

    If the move is not at that stage, as with the default arguments, this only queries its progress. Since version 2.
    """
    return pack((MOVE, session, sequence, low_water, attempt, before, after, to, claim))


def transaction(
    session: int, sequence: int, low_water: int, compares: Sequence[Command], operations: Sequence[Command]
) -> bytes:
    """Apply all `operations` in a single revision if all comparisons in `compares` succeed. The operations must have
    distinct keys."""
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
    """Record the decision to commit the distributed transaction `id`, and apply its config changes.

    `compares` and `operations` are as in `transaction`. `branches` lists the transaction's prepared branches.

    `marker` names a branch whose database row decides the outcome. If it is set, the keys are only reserved until
    `resolve`.
    """
    return pack((COMMIT, session, sequence, low_water, compares, operations, id, branches, marker))


def resolve(session: int, sequence: int, low_water: int, id: str, witness: str = "", committed: bool = False) -> bytes:
    """Decide the outcome of the unresolved transaction `id`.

    An undecided transaction is aborted. For an intent, `committed` gives the outcome if `witness` is the intent's
    marker. For a transaction in doubt, `committed` gives the outcome if `witness` is one of the reported branches.

    Since version 3, an intent can also be aborted with one of its branches as `witness`. Its record then stays until
    the branches are acknowledged.
    """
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
    """Acknowledge that the (transaction, branch) pairs in `finished` have committed.

    If this session was opened at log index `opened`, also close its transactions up to number `ceiling`, except for
    those in `exceptions`.
    """
    return pack((ACKNOWLEDGE, session, sequence, low_water, finished, opened, ceiling, exceptions))


def report_branch(session: int, sequence: int, low_water: int, id: str, branch: str, age: int | None) -> bytes:
    """Report a prepared branch whose transaction is in doubt or was started by another group. Requires protocol version
    3.

    The transaction is listed as unfinished until the branch is acknowledged, unless the group knows the outcome or
    `age` proves an abort. `age` is the time since the prepare. With None, an abort is never presumed.
    """
    return pack((REPORT_BRANCH, session, sequence, low_water, id, branch, age))


def compare_revision(key: str, revision: int) -> Command:
    """Return a comparison that succeeds if `key` has this revision. With ABSENT, it succeeds if the key does not
    exist."""
    return (COMPARE_REVISION, key, revision)


def compare_exists(key: str) -> Command:
    """Return a comparison that succeeds if `key` exists. Requires protocol version 2."""
    return (COMPARE_EXISTS, key)


def compare_empty(prefix: str) -> Command:
    """Return a comparison that succeeds if no key starts with `prefix`. Requires protocol version 2."""
    return (COMPARE_EMPTY, prefix)


def compare_value(key: str, value: bytes) -> Command:
    """Return a comparison that succeeds if `key` has exactly this encoded value. Requires protocol version 2."""
    return (COMPARE_VALUE, key, value)


def compare_hold(name: str, session: int, request: int, token: int) -> Command:
    """Return a comparison that succeeds if the given request holds the lock `name` with `token`. The request may belong
    to any session."""
    return (COMPARE_HOLD, name, session, request, token)


def put_operation(key: str, value: bytes, ephemeral: bool = False, ttl: int = 0) -> Command:
    """Return a put operation for `transaction`. The arguments have the same meaning as in `put`."""
    return (PUT, key, value, ephemeral, ttl)


def delete_operation(key: str) -> Command:
    """Return a delete operation for `transaction`."""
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
    """Request the lock `name`. Later commands identify this request by its sequence number, `sequence`.

    Up to `permits` requests can hold the lock at a time, and all requests must pass the same number. `shared` requests,
    which require 1 permit, can hold it together. Higher priorities are served first. Without `wait`, the lock is
    granted immediately or not at all. `value` is visible to other clients.

    If the session is lost while it holds the lock, the lock stays unavailable for `delay`. A request from the same
    owner with `reclaim` skips that delay and all waiters.

    With a `ttl` above 0 (since version 2), the hold also expires that long after it was granted.
    """
    fields = session, sequence, low_water, name, shared, permits, priority, wait, delay, reclaim, value
    return pack((ACQUIRE_FOR, *fields, ttl) if ttl else (ACQUIRE, *fields))


def renew_hold(session: int, sequence: int, low_water: int, name: str, request: int, ttl: int) -> bytes:
    """Restart the TTL of a held lock. `ttl` is the new duration.

    `name` is the lock, and `request` identifies this session's granted request.

    The command is ignored if a renewal with a higher sequence number was already applied. Requires protocol version 2.
    """
    return pack((RENEW_HOLD, session, sequence, low_water, name, request, ttl))


def release(
    session: int, sequence: int, low_water: int, name: str, request: int, token: int, successor: str = ""
) -> bytes:
    """Release the lock `name`. `request` and `token` identify this session's granted request.

    If `successor` names an owner, that owner's first waiting request moves to the head of the queue before the lock is
    granted again.
    """
    return pack((RELEASE, session, sequence, low_water, name, request, token, successor))


def cancel(session: int, sequence: int, low_water: int, name: str, request: int) -> bytes:
    """Cancel this session's `request` for the lock `name`, whether it is queued, granted, or still in flight."""
    return pack((CANCEL, session, sequence, low_water, name, request))


def cache(session: int, sequence: int, low_water: int, name: str, request: int) -> bytes:
    """Mark this session's granted `request` as cached, or release it if the lock is contended.

    The reply is GRANTED or OK, respectively. See `coord._consensus.machine.recalls`. Requires protocol version 4.
    """
    return pack((CACHE, session, sequence, low_water, name, request))


def uncache(session: int, sequence: int, low_water: int, name: str, request: int) -> bytes:
    """Turn this session's cached `request` into an ordinary hold, because it is in use. Requires protocol version 4."""
    return pack((UNCACHE, session, sequence, low_water, name, request))


def recall(session: int, sequence: int, low_water: int, name: str) -> bytes:
    """Recall the cached holds of the lock `name` without requesting the lock. Requires protocol version 4."""
    return pack((RECALL, session, sequence, low_water, name))


def revoke(
    session: int, sequence: int, low_water: int, name: str, holder: int, token: int, delivered: bool = False
) -> bytes:
    """Revoke the holds of the session `holder` that have `token`. Requires protocol version 4.

    delivered: the holder knows of an earlier revocation, but will not release the lock. See `HoldTtls.revoke`.
    """
    return pack((REVOKE, session, sequence, low_water, name, holder, token, delivered))


def set_value(session: int, sequence: int, low_water: int, name: str, request: int, token: int, value: bytes) -> bytes:
    """Publish `value` with the lock `name`. `request` and `token` identify this session's granted request."""
    return pack((SET_VALUE, session, sequence, low_water, name, request, token, value))


def downgrade(session: int, sequence: int, low_water: int, name: str, request: int, token: int) -> bytes:
    """Downgrade the exclusive lock `name` to a shared lock. The reply contains the new token.

    `request` identifies this session's granted request.
    """
    return pack((DOWNGRADE, session, sequence, low_water, name, request, token))


def check_key(key: object) -> None:
    """Raise TypeError or ValueError if `key` is not a valid config key."""
    if not isinstance(key, str):
        raise TypeError(f"A config key must be a str, not {type(key).__name__}.")
    try:
        length = len(key.encode())
    except UnicodeEncodeError as error:
        raise ValueError(
            f"The config key cannot be encoded as UTF-8: it has a lone surrogate at position {error.start}."
        ) from error
    if not 0 < length <= KEY_BYTES_MAX:
        raise ValueError(f"The config key is {length} bytes long in UTF-8. It must be 1 to {KEY_BYTES_MAX} bytes long.")


def kind_of(command: bytes) -> int:
    """Return the operation number (PUT, ACQUIRE and so on) of an encoded command. It is always the second byte,
    because a command has fewer than 16 fields and the number is below 128."""
    return command[1]


def is_text(field: object, most: int) -> bool:
    """Return whether `field` is a str whose UTF-8 length is between 1 and `most` bytes. Strings decoded by msgpack
    never contain lone surrogates."""
    return type(field) is str and 0 < len(field) <= most and (field.isascii() or len(field.encode()) <= most)


def fits(field: object, pattern: re.Pattern[str]) -> bool:
    return type(field) is str and pattern.fullmatch(field) is not None


def is_lock_value(field: object) -> bool:
    """Return whether `field` is a valid value for a lock holder to publish."""
    return type(field) is bytes and len(field) <= LOCK_VALUE_BYTES_MAX
