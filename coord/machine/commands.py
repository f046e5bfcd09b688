"""The commands: bytes made in the caller's thread, read back and checked on every member when they are applied.

A command is a msgpack array that starts with its operation number. From CLOSE_SESSION up, session, sequence and low
water follow. They make it exactly-once: a session numbers its commands, and says how far it has received the replies.

`decode` trusts no bytes: it checks all types, ranges and lengths, so the code that applies a command need not. No check
depends on the state, so all members judge the same bytes alike.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Sequence
from typing import Any

import msgpack

from coord.machine.limits import Limits, read_limits
from coord.machine.roster import Roster, read_roster
from coord.machine.values import pack

# Operation numbers never change, because logs contain them. 48 to 79 belong to the lock table.
OPEN_SESSION, EXPIRE_SESSION, TICK, SET_LIMITS, REPORT_HASH, SET_EPOCH, SET_ROSTER = 1, 2, 3, 4, 5, 6, 7
CLOSE_SESSION = 16
PUT, DELETE, TRANSACTION = 32, 33, 34
COMMIT, RESOLVE, ACKNOWLEDGE = 35, 36, 37
ACQUIRE, RELEASE, CANCEL, SET_VALUE, DOWNGRADE = 48, 49, 50, 51, 52

FIRST_VERSION = 1
#: For `decode`: whatever this software knows.
ANY_VERSION = 255
#: Commands that the first version of the protocol did not have, and the version that added each.
SINCE: dict[int, int] = {COMMIT: 2, RESOLVE: 2, ACKNOWLEDGE: 2, SET_ROSTER: 2}

#: Kinds of compare in a transaction; those above the second are new in version 2.
COMPARE_REVISION, COMPARE_HOLD, COMPARE_EXISTS, COMPARE_EMPTY = 1, 2, 3, 4
_COMPARES_OF_VERSION_2 = frozenset((COMPARE_EXISTS, COMPARE_EMPTY))

#: Values of `expected`. ANY: write whatever the key holds; ABSENT: write only if the key does not exist.
ANY, ABSENT = -1, 0

#: The longest command, whatever the limits say. Room for the largest transaction and its frame.
COMMAND_BYTES_MAX = (2 << 20) + (128 << 10)
KEY_BYTES_MAX = 512
OWNER_BYTES_MAX = 255
OPERATIONS_MAX = 128
COMPARES_MAX = 128
BRANCHES_MAX = 32
#: The most arrays in a command: itself, its lists of compares, operations and branches, each compare and operation.
_ARRAYS_MAX = 4 + OPERATIONS_MAX + COMPARES_MAX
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
    """Delete expired keys and end lock-delays that are due. Every command moves the clock; only this one acts on it."""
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


def set_roster(roster: Roster) -> bytes:
    """Set the roster of the registers, if its epoch is the next one."""
    return pack((SET_ROSTER, *roster))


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
    """Abort the transaction `id` if it is undecided. An intent ends only if `witness` is its marker, as that says."""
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


def compare_revision(key: str, revision: int) -> Command:
    """For `transaction`: `key` has this revision, or does not exist if `revision` is ABSENT."""
    return (COMPARE_REVISION, key, revision)


def compare_exists(key: str) -> Command:
    """For `transaction`: `key` exists. Since version 2."""
    return (COMPARE_EXISTS, key)


def compare_empty(prefix: str) -> Command:
    """For `transaction`: no key begins with `prefix`. Since version 2."""
    return (COMPARE_EMPTY, prefix)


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
) -> bytes:
    """Ask for the lock `name`; `sequence` becomes the number of the request.

    Up to `permits` requests hold the lock at a time, and all requests must give the same number; `shared` ones (only
    with 1 permit) hold it together. Higher priorities are served first. Without `wait`, the lock is granted at once or
    not at all. If the session is lost while it holds the lock, the lock stays closed for `delay`; a request of the same
    owner with `reclaim` gets it all the same, ahead of all waiters. `value` is for others to see.
    """
    return pack((ACQUIRE, session, sequence, low_water, name, shared, permits, priority, wait, delay, reclaim, value))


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


# ---------------------------------------------------------------------------------------------------------------------
# How members read commands.


def decode(payload: bytes, version: int = ANY_VERSION) -> Command:
    """Return the command in `payload`, every field checked. All other bytes raise BadCommand, and nothing else.
    `version` is the version in force: a command that a later one added is refused, even by members that know it."""
    command = _unpack(payload)
    check = _CHECKS.get(command[0])
    if check is None or SINCE.get(command[0], version) > version:
        raise BadCommand(f"no operation has the number {command[0]}")
    check(command)
    if version < 2 and command[0] == TRANSACTION and any(one[0] in _COMPARES_OF_VERSION_2 for one in command[4]):
        raise BadCommand("this condition can be used once all members run a release that knows it")
    return command


def sender(payload: bytes) -> tuple[int, int] | None:
    """Return the (session, sequence) that waits for the reply to a command that `decode` refused; None: not known."""
    try:
        command = _unpack(payload)
        if command[0] == OPEN_SESSION and len(command) > 1:
            _need(_is_session(command[1]), "session")
            return command[1], 0
        if command[0] >= CLOSE_SESSION and len(command) > 2:
            _need(_is_session(command[1]) and _is_number(command[2], 1), "session and sequence")
            return command[1], command[2]
    except BadCommand:
        pass
    return None


def _unpack(payload: bytes) -> Command:
    if len(payload) > COMMAND_BYTES_MAX:
        raise BadCommand(f"{len(payload)} bytes, more than any command has")
    try:
        # Tuples, because an empty one costs no memory. More arrays than any command has are refused during unpacking:
        # two megabytes could become a hundred times as much, and take every member a third of a second.
        command = msgpack.unpackb(
            payload,
            use_list=False,
            max_array_len=max(OPERATIONS_MAX, COMPARES_MAX),
            max_map_len=0,
            max_ext_len=0,
            list_hook=_counted_arrays() if len(payload) > HARMLESS_BYTES else None,
        )
    except (ValueError, TypeError, msgpack.UnpackException) as error:
        raise BadCommand(f"not msgpack: {error}") from error
    if type(command) is not tuple or not command or type(command[0]) is not int:
        raise BadCommand("not an array that starts with an operation number")
    return command


def _counted_arrays() -> Callable[[Any], Any]:
    """Return a hook that refuses too many arrays: msgpack calls it with each complete array, the innermost first."""
    numbers = iter(range(_ARRAYS_MAX))

    def count(array: Any) -> Any:
        if next(numbers, None) is None:
            raise ValueError(f"more than {_ARRAYS_MAX} arrays")
        return array

    return count


def _need(condition: bool, what: str) -> None:
    if not condition:
        raise BadCommand(f"bad {what}")


def _is_number(field: object, low: int, high: int = SIGNED_MAX) -> bool:
    return type(field) is int and low <= field <= high


def _is_session(field: object) -> bool:
    return type(field) is int and 1 <= field <= UNSIGNED_MAX


def is_text(field: object, most: int) -> bool:
    """Tell whether this, decoded by msgpack and so without lone surrogates, is a str of 1 to `most` bytes of UTF-8."""
    return type(field) is str and 0 < len(field) <= most and (field.isascii() or len(field.encode()) <= most)


def _check_sender(command: Command, length: int) -> None:
    if len(command) != length:
        raise BadCommand(f"{len(command)} fields instead of {length}")
    session, sequence, low_water = command[1], command[2], command[3]
    if not (
        type(session) is type(sequence) is type(low_water) is int
        and 0 < session <= UNSIGNED_MAX
        and 0 <= low_water < sequence <= SIGNED_MAX
        and sequence - low_water <= WINDOW
    ):
        raise BadCommand("bad session, sequence or low water")


def _check_put_fields(key: object, value: object, ephemeral: object, ttl: object) -> None:
    if not is_text(key, KEY_BYTES_MAX):
        raise BadCommand("bad key")
    if not (type(value) is bytes and type(ephemeral) is bool and type(ttl) is int and 0 <= ttl <= SIGNED_MAX):
        raise BadCommand("bad value, ephemeral flag or ttl")


def _check_open(command: Command) -> None:
    _need(len(command) == 7, "number of fields")
    _, session, owner, instance, ttl, replaces, gone = command
    _need(_is_session(session) and _is_number(instance, 0, UNSIGNED_MAX), "session or instance")
    _need(is_text(owner, OWNER_BYTES_MAX), "owner")
    _need(_is_number(ttl, 1) and _is_number(replaces, 0, UNSIGNED_MAX) and type(gone) is bool, "ttl, replaced or gone")


def _check_expire(command: Command) -> None:
    _need(len(command) == 3 and _is_session(command[1]) and _is_number(command[2], 0), "session or term")


def _check_tick(command: Command) -> None:
    _need(len(command) == 1, "number of fields")


def _check_limits(command: Command) -> None:
    _need(len(command) == 3 and _is_number(command[1], 0), "index")
    try:
        read_limits(command[2])
    except ValueError as error:
        raise BadCommand(str(error)) from error


def _check_report(command: Command) -> None:
    _need(len(command) == 4 and is_text(command[1], OWNER_BYTES_MAX), "owner")
    _need(_is_number(command[2], 1) and _is_number(command[3], 0, UNSIGNED_MAX), "index or state hash")


def _check_epoch(command: Command) -> None:
    _need(len(command) == 2 and _is_number(command[1], 1, EPOCH_MAX), "epoch")


def _check_roster(command: Command) -> None:
    try:
        read_roster(command[1:])
    except ValueError as error:
        raise BadCommand(str(error)) from error


def _check_close(command: Command) -> None:
    _check_sender(command, 4)


def _check_put(command: Command) -> None:
    _check_sender(command, 9)
    _, _, _, _, key, value, ephemeral, ttl, expected = command
    _check_put_fields(key, value, ephemeral, ttl)
    if type(expected) is not int or not ANY <= expected <= SIGNED_MAX:
        raise BadCommand("bad expected revision")


def _check_delete(command: Command) -> None:
    _check_sender(command, 6)
    _need(is_text(command[4], KEY_BYTES_MAX), "key")
    _need(_is_number(command[5], ANY), "expected revision")


def _check_transaction(command: Command) -> None:
    _check_sender(command, 6)
    check_changes(command[4], command[5])


def fits(field: object, pattern: re.Pattern[str]) -> bool:
    return type(field) is str and pattern.fullmatch(field) is not None


def check_branches(id: object, branches: Any, marker: object) -> None:
    """BadCommand unless these are fields of `commit`."""
    _need(fits(id, TRANSACTION_ID) and (marker == "" or fits(marker, BRANCH)), "transaction or marker")
    _need(type(branches) is tuple and len(branches) <= BRANCHES_MAX, "branches")
    _need(all(fits(branch, BRANCH) for branch in branches), "branch")


def _check_commit(command: Command) -> None:
    _check_sender(command, 9)
    check_changes(command[4], command[5])
    check_branches(*command[6:])


def _check_resolve(command: Command) -> None:
    _check_sender(command, 7)
    check_branches(command[4], (), command[5])
    _need(type(command[6]) is bool, "outcome")


def _check_acknowledge(command: Command) -> None:
    _check_sender(command, 8)
    finished, opened, ceiling, exceptions = command[4:]
    _need(type(finished) is type(exceptions) is tuple and _is_number(opened, 0) and _is_number(ceiling, 0), "numbers")
    _need(all(_is_number(number, 1, ceiling) for number in exceptions), "open transactions")
    for pair in finished:
        _need(type(pair) is tuple and len(pair) == 2, "finished branch")
        check_branches(pair[0], pair[1:], "")


def check_changes(compares: Any, operations: Any) -> None:
    """BadCommand unless these are fields of `transaction`."""
    _need(type(compares) is tuple and len(compares) <= COMPARES_MAX, "compares")
    _need(type(operations) is tuple and len(operations) <= OPERATIONS_MAX, "operations")
    for compare in compares:
        _check_compare(compare)
    keys = set()
    for operation in operations:
        _need(type(operation) is tuple and len(operation) >= 2 and type(operation[0]) is int, "operation")
        if operation[0] == PUT:
            _need(len(operation) == 5, "put")
            _check_put_fields(*operation[1:])
        else:
            _need(operation[0] == DELETE and len(operation) == 2 and is_text(operation[1], KEY_BYTES_MAX), "delete")
        keys.add(operation[1])
    _need(len(keys) == len(operations), "operations: one key twice")


def _check_compare(compare: object) -> None:
    if type(compare) is not tuple or len(compare) < 2 or type(compare[0]) is not int:
        raise BadCommand("bad compare")
    if compare[0] == COMPARE_REVISION:
        _need(len(compare) == 3 and is_text(compare[1], KEY_BYTES_MAX) and _is_number(compare[2], ABSENT), "compare")
    elif compare[0] in _COMPARES_OF_VERSION_2:
        _need(len(compare) == 2 and is_text(compare[1], KEY_BYTES_MAX), "key or prefix of a compare")
    else:
        _need(compare[0] == COMPARE_HOLD and len(compare) == 5, "kind of compare")
        _need(is_text(compare[1], LOCK_NAME_BYTES_MAX) and _is_session(compare[2]), "lock or session of a hold")
        _need(_is_number(compare[3], 1) and _is_number(compare[4], 1), "request or token of a hold")


def _check_acquire(command: Command) -> None:
    _check_sender(command, 12)
    _, _, _, _, name, shared, permits, priority, wait, delay, reclaim, value = command
    if not is_text(name, LOCK_NAME_BYTES_MAX):
        raise BadCommand("bad lock name")
    if not (type(shared) is type(wait) is type(reclaim) is bool):
        raise BadCommand("bad flag of a lock request")
    if not (type(permits) is int and 1 <= permits <= (1 if shared else PERMITS_MAX)):
        raise BadCommand("bad permits")
    if not (type(priority) is type(delay) is int and -PRIORITY_MAX <= priority <= PRIORITY_MAX):
        raise BadCommand("bad priority or delay")
    if not (0 <= delay <= LOCK_DELAY_MAX and is_lock_value(value)):
        raise BadCommand("bad delay or lock value")


def is_lock_value(field: object) -> bool:
    """Tell whether this can be the value of a hold."""
    return type(field) is bytes and len(field) <= LOCK_VALUE_BYTES_MAX


def _check_hold(command: Command, length: int) -> None:
    """Check the fields with which all commands about a hold begin: the sender, the lock, the request and its token."""
    _check_sender(command, length)
    _need(is_text(command[4], LOCK_NAME_BYTES_MAX), "lock name")
    _need(_is_number(command[5], 1) and _is_number(command[6], 1), "request or token")


def _check_release(command: Command) -> None:
    _check_hold(command, 8)
    successor = command[7]
    _need(type(successor) is str and (not successor or is_text(successor, OWNER_BYTES_MAX)), "successor")


def _check_cancel(command: Command) -> None:
    _check_sender(command, 6)
    _need(is_text(command[4], LOCK_NAME_BYTES_MAX) and _is_number(command[5], 1), "lock name or request")


def _check_set_value(command: Command) -> None:
    _check_hold(command, 8)
    _need(is_lock_value(command[7]), "lock value")


def _check_downgrade(command: Command) -> None:
    _check_hold(command, 7)


_CHECKS: dict[int, Callable[[Command], None]] = {
    OPEN_SESSION: _check_open,
    EXPIRE_SESSION: _check_expire,
    TICK: _check_tick,
    SET_LIMITS: _check_limits,
    REPORT_HASH: _check_report,
    SET_EPOCH: _check_epoch,
    SET_ROSTER: _check_roster,
    CLOSE_SESSION: _check_close,
    PUT: _check_put,
    DELETE: _check_delete,
    TRANSACTION: _check_transaction,
    COMMIT: _check_commit,
    RESOLVE: _check_resolve,
    ACKNOWLEDGE: _check_acknowledge,
    ACQUIRE: _check_acquire,
    RELEASE: _check_release,
    CANCEL: _check_cancel,
    SET_VALUE: _check_set_value,
    DOWNGRADE: _check_downgrade,
}
