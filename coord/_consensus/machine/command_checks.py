"""Decodes and validates commands before they are applied.

`decode` checks all types, ranges and lengths, so the code that applies a command does not have to. No check depends on
the state, so all members accept and reject the same payloads. The text of a `BadCommand` becomes part of the reply.
"""

from collections.abc import Callable
from typing import Any

import msgpack

from coord._consensus.machine import fields
from coord._consensus.machine.commands import (
    ABSENT,
    ACKNOWLEDGE,
    ACQUIRE,
    ACQUIRE_FOR,
    ADDRESS_BYTES_MAX,
    ANY,
    ANY_VERSION,
    BEGIN_EPOCH,
    BRANCH,
    BRANCHES_MAX,
    CACHE,
    CANCEL,
    CLOSE_GATE,
    CLOSE_SESSION,
    COMMAND_BYTES_MAX,
    COMMIT,
    COMPARE_EMPTY,
    COMPARE_EXISTS,
    COMPARE_HOLD,
    COMPARE_REVISION,
    COMPARE_VALUE,
    COMPARES_MAX,
    DELETE,
    DELETE_PREFIX,
    DOWNGRADE,
    EPOCH_MAX,
    EXPIRE_SESSION,
    HARMLESS_BYTES,
    KEY_BYTES_MAX,
    LIMIT_TTL,
    LOCK_DELAY_MAX,
    LOCK_NAME_BYTES_MAX,
    MOVE,
    OPEN,
    OPEN_GATE,
    OPEN_SESSION,
    OPERATIONS_MAX,
    OWNER_BYTES_MAX,
    PERMITS_MAX,
    PRIORITY_MAX,
    PUT,
    RECALL,
    RELEASE,
    RENEW_HOLD,
    RENEW_KEY,
    REPORT_BRANCH,
    REPORT_HASH,
    RESOLVE,
    REVOKE,
    SET_EPOCH,
    SET_ID_PREFIX,
    SET_LIMITS,
    SET_ROSTER,
    SET_VALUE,
    SIGNED_MAX,
    SINCE,
    STAGES,
    TICK,
    TRANSACTION,
    TRANSACTION_ID,
    UNCACHE,
    UNSIGNED_MAX,
    WINDOW,
    BadCommand,
    Command,
    fits,
    is_lock_value,
    is_text,
)
from coord._consensus.machine.limits import read_limits
from coord._consensus.machine.lock_table import EPOCH_SHIFT
from coord._consensus.machine.roster import read_roster

_COMPARES_OF_VERSION_2 = frozenset((COMPARE_EXISTS, COMPARE_EMPTY, COMPARE_VALUE))
#: The maximum number of arrays in a command: the command, its three lists, and each compare and operation.
_ARRAYS_MAX = 4 + OPERATIONS_MAX + COMPARES_MAX


_ARRAY_LENGTH_MAX = max(OPERATIONS_MAX, COMPARES_MAX)


def decode(payload: bytes, version: int = ANY_VERSION) -> Command:
    """Decode `payload` and validate every field. Invalid input raises BadCommand, and never another exception.

    `version` is the cluster protocol version. Commands added in a later version are rejected even if this member
    supports them.
    """
    command = unpack(payload)
    check = _CHECKS.get(command[0])
    if check is None or SINCE.get(command[0], version) > version:
        raise BadCommand(f"no operation has the number {command[0]}")
    check(command)
    if (
        version < 2
        and command[0] == TRANSACTION
        and any(one[0] in _COMPARES_OF_VERSION_2 for one in command[fields.COMPARES])
    ):
        raise BadCommand("this condition cannot be used until all members run a release that supports it")
    return command


def sender(payload: bytes) -> tuple[int, int] | None:
    """Return the session ID and sequence number of a command that `decode` rejected, or None if they cannot be
    determined."""
    try:
        command = unpack(payload)
        if command[0] == OPEN_SESSION and len(command) > 1:
            _need(_is_session(command[fields.SESSION]), "session")
            return command[fields.SESSION], 0
        if command[0] >= CLOSE_SESSION and len(command) > 2:
            _need(
                _is_session(command[fields.SESSION]) and is_number(command[fields.SEQUENCE], 1), "session and sequence"
            )
            return command[fields.SESSION], command[fields.SEQUENCE]
    except BadCommand:
        pass
    return None


def unpack(payload: bytes) -> Command:
    """Decode `payload` without validating its fields. Raises BadCommand unless it starts with an operation number."""
    if len(payload) > COMMAND_BYTES_MAX:
        raise BadCommand(f"the command is too large ({len(payload)} bytes)")
    try:
        # Use tuples, because an empty tuple costs no memory. Limit the number of arrays during unpacking: a 2 MB
        # payload could otherwise expand a hundredfold and block every member for a third of a second.
        command = msgpack.unpackb(
            payload,
            use_list=False,
            max_array_len=_ARRAY_LENGTH_MAX,
            max_map_len=0,
            max_ext_len=0,
            list_hook=_counted_arrays() if len(payload) > HARMLESS_BYTES else None,
        )
    except (ValueError, TypeError, msgpack.UnpackException) as error:
        raise BadCommand(f"the command is not valid msgpack: {error}") from error
    if type(command) is not tuple or not command or type(command[0]) is not int:
        raise BadCommand("the command must be an array that starts with an operation number")
    return command


def _counted_arrays() -> Callable[[Any], Any]:
    """Return a msgpack list hook that limits the number of arrays. msgpack calls the hook once per array, innermost
    first."""
    numbers = iter(range(_ARRAYS_MAX))

    def count(array: Any) -> Any:
        if next(numbers, None) is None:
            raise ValueError(f"the command contains more than {_ARRAYS_MAX} arrays")
        return array

    return count


def _need(condition: bool, what: str) -> None:
    if not condition:
        raise BadCommand(f"invalid {what}")


def is_number(field: object, low: int, high: int = SIGNED_MAX) -> bool:
    return type(field) is int and low <= field <= high


def _is_session(field: object) -> bool:
    return type(field) is int and 1 <= field <= UNSIGNED_MAX


def _check_sender(command: Command, length: int) -> None:
    if len(command) != length:
        raise BadCommand(f"the command has {len(command)} fields, expected {length}")
    _, session, sequence, low_water = command[: fields.ARGUMENTS]
    if not (
        type(session) is type(sequence) is type(low_water) is int
        and 0 < session <= UNSIGNED_MAX
        and 0 <= low_water < sequence <= SIGNED_MAX
        and sequence - low_water <= WINDOW
    ):
        raise BadCommand("invalid session ID, sequence number or low-water mark")


def _check_put_fields(key: object, value: object, ephemeral: object, ttl: object) -> None:
    if not is_text(key, KEY_BYTES_MAX):
        raise BadCommand("invalid key")
    if not (type(value) is bytes and type(ephemeral) is bool and type(ttl) is int and 0 <= ttl <= SIGNED_MAX):
        raise BadCommand("invalid value, ephemeral flag or TTL")


def _check_open(command: Command) -> None:
    _need(len(command) == 7, "number of fields")
    _, session, owner, instance, ttl, replaces, gone = command
    _need(_is_session(session) and is_number(instance, 0, UNSIGNED_MAX), "session or instance")
    _need(is_text(owner, OWNER_BYTES_MAX), "owner")
    _need(is_number(ttl, 1) and is_number(replaces, 0, UNSIGNED_MAX) and type(gone) is bool, "session parameters")


def _check_expire(command: Command) -> None:
    _need(len(command) == 3, "session or term")
    _, session, term = command
    _need(_is_session(session) and is_number(term, 0), "session or term")


def _check_tick(command: Command) -> None:
    _need(len(command) == 1, "number of fields")


def _check_limits(command: Command) -> None:
    _need(len(command) == 3, "index")
    _, index, limits = command
    _need(is_number(index, 0), "index")
    try:
        read_limits(limits)
    except ValueError as error:
        raise BadCommand(str(error)) from error


def _check_report(command: Command) -> None:
    _need(len(command) == 4, "owner")
    _, owner, index, state_hash = command
    _need(is_text(owner, OWNER_BYTES_MAX), "owner")
    _need(is_number(index, 1) and is_number(state_hash, 0, UNSIGNED_MAX), "state hash report")


def _check_epoch(command: Command) -> None:
    _need(len(command) == 2, "epoch")
    _, epoch = command
    _need(is_number(epoch, 1, EPOCH_MAX), "epoch")


def _check_close_gate(command: Command) -> None:
    _need(len(command) == 5, "epoch")
    _, epoch, wait, unix_time, recovered = command
    _need(is_number(epoch, 1, EPOCH_MAX), "epoch")
    _need(is_number(wait, 1) and is_number(unix_time, 0) and type(recovered) is bool, "gate parameters")


def _check_begin_epoch(command: Command) -> None:
    _need(len(command) == 5, "epoch")
    _, token, wait, unix_time, recovered = command
    _need(is_number(token, 1, EPOCH_MAX << EPOCH_SHIFT), "token")
    _need(is_number(wait, 0) and is_number(unix_time, 0) and type(recovered) is bool, "gate parameters")


def _check_open_gate(command: Command) -> None:
    _need(len(command) == 1, "gate")


def _check_limit_ttl(command: Command) -> None:
    _need(len(command) == 2, "ttl")
    _, ttl = command
    _need(is_number(ttl, 0), "ttl")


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
        raise BadCommand("invalid expected revision")


def _check_delete(command: Command) -> None:
    _check_sender(command, 6)
    key, expected = command[fields.ARGUMENTS :]
    _need(is_text(key, KEY_BYTES_MAX), "key")
    _need(is_number(expected, ANY), "expected revision")


def _check_renew_key(command: Command) -> None:
    _check_sender(command, 7)
    key, ttl, expected = command[fields.ARGUMENTS :]
    _need(is_text(key, KEY_BYTES_MAX), "key")
    _need(is_number(ttl, 1) and is_number(expected, ANY), "TTL or revision")


def _check_delete_prefix(command: Command) -> None:
    _check_sender(command, 5)
    _need(is_text(command[fields.NAME], KEY_BYTES_MAX), "prefix")


def _check_move(command: Command) -> None:
    _check_sender(command, 9)
    attempt, before, after, to, claim = command[fields.ARGUMENTS :]
    _need(before in ("", *STAGES), "stage")
    check_move(attempt, after, to, claim)


def check_move(attempt: object, stage: object, to: object, claim: object) -> None:
    """Raise BadCommand unless the arguments are valid fields of a `Move`."""
    _need(is_number(attempt, 0) and stage in STAGES, "attempt or stage")
    for text in (to, claim):
        _need(is_text(text, ADDRESS_BYTES_MAX) or (text == "" and stage == OPEN), "address or claim")


def _check_transaction(command: Command) -> None:
    _check_sender(command, 6)
    compares, operations = command[fields.ARGUMENTS :]
    check_changes(compares, operations)


def check_branches(id: object, branches: Any, marker: object) -> None:
    """Raise BadCommand unless the arguments are valid fields of a `commit` command."""
    _need(fits(id, TRANSACTION_ID) and (marker == "" or fits(marker, BRANCH)), "transaction or marker")
    _need(type(branches) is tuple and len(branches) <= BRANCHES_MAX, "branches")
    _need(all(fits(branch, BRANCH) for branch in branches), "branch")


def _check_commit(command: Command) -> None:
    _check_sender(command, 9)
    compares, operations, id, branches, marker = command[fields.ARGUMENTS :]
    check_changes(compares, operations)
    check_branches(id, branches, marker)


def _check_resolve(command: Command) -> None:
    _check_sender(command, 7)
    id, witness, committed = command[fields.ARGUMENTS :]
    check_branches(id, (), witness)
    _need(type(committed) is bool, "outcome")


def _check_acknowledge(command: Command) -> None:
    _check_sender(command, 8)
    finished, opened, ceiling, exceptions = command[fields.ARGUMENTS :]
    _need(type(finished) is type(exceptions) is tuple and is_number(opened, 0) and is_number(ceiling, 0), "numbers")
    _need(all(is_number(number, 1, ceiling) for number in exceptions), "open transactions")
    for pair in finished:
        _need(type(pair) is tuple and len(pair) == 2, "finished branch")
        check_branches(pair[0], pair[1:], "")


def _check_id_prefix(command: Command) -> None:
    _need(len(command) == 2, "id prefix")
    _, prefix = command
    _need(is_number(prefix, 1, UNSIGNED_MAX), "id prefix")


def _check_report_branch(command: Command) -> None:
    _check_sender(command, 7)
    id, branch, age = command[fields.ARGUMENTS :]
    check_branches(id, (branch,), "")
    _need(age is None or is_number(age, 0), "age")


def check_changes(compares: Any, operations: Any) -> None:
    """Raise BadCommand unless the arguments are valid fields of a `transaction` command."""
    _need(type(compares) is tuple and len(compares) <= COMPARES_MAX, "comparisons")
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
            _need(
                operation[0] == DELETE and len(operation) == 2 and is_text(operation[fields.KEY], KEY_BYTES_MAX),
                "delete",
            )
        keys.add(operation[fields.KEY])
    _need(len(keys) == len(operations), "operations (duplicate key)")


def _check_compare(compare: object) -> None:
    if type(compare) is not tuple or len(compare) < 2 or type(compare[0]) is not int:
        raise BadCommand("invalid comparison")
    kind, has_key = compare[0], is_text(compare[fields.KEY], KEY_BYTES_MAX)
    if kind == COMPARE_REVISION:
        _need(len(compare) == 3 and has_key and is_number(compare[fields.EXPECTED], ABSENT), "comparison")
    elif kind == COMPARE_VALUE:
        _need(len(compare) == 3 and has_key and type(compare[fields.EXPECTED]) is bytes, "comparison")
    elif kind in (COMPARE_EXISTS, COMPARE_EMPTY):
        _need(len(compare) == 2 and has_key, "comparison key")
    else:
        _need(kind == COMPARE_HOLD and len(compare) == 5, "comparison type")
        _, name, session, request, token = compare
        _need(is_text(name, LOCK_NAME_BYTES_MAX) and _is_session(session), "lock or session")
        _need(is_number(request, 1) and is_number(token, 1), "request or token")


def _check_acquire(command: Command) -> None:
    _check_sender(command, 12)
    _, _, _, _, name, shared, permits, priority, wait, delay, reclaim, value = command
    if not is_text(name, LOCK_NAME_BYTES_MAX):
        raise BadCommand("invalid lock name")
    if not (type(shared) is type(wait) is type(reclaim) is bool):
        raise BadCommand("invalid flag in a lock request")
    if not (type(permits) is int and 1 <= permits <= (1 if shared else PERMITS_MAX)):
        raise BadCommand("invalid number of permits")
    if not (type(priority) is type(delay) is int and -PRIORITY_MAX <= priority <= PRIORITY_MAX):
        raise BadCommand("invalid priority or lock-delay")
    if not (0 <= delay <= LOCK_DELAY_MAX and is_lock_value(value)):
        raise BadCommand("invalid lock-delay or lock value")


def _check_hold(command: Command, length: int) -> None:
    """Validate the fields common to all commands on a held lock: the sender, the lock name, the request and the
    token."""
    _check_sender(command, length)
    name, request, token = command[fields.ARGUMENTS : fields.ARGUMENTS + 3]
    _need(is_text(name, LOCK_NAME_BYTES_MAX), "lock name")
    are_numbers = type(request) is type(token) is int and 0 < request <= SIGNED_MAX and 0 < token <= SIGNED_MAX
    _need(are_numbers, "request or token")


def _check_release(command: Command) -> None:
    _check_hold(command, 8)
    if (successor := command[-1]) != "":
        _need(is_text(successor, OWNER_BYTES_MAX), "successor")


def _check_cancel(command: Command) -> None:
    _check_sender(command, 6)
    name, request = command[fields.ARGUMENTS :]
    _need(is_text(name, LOCK_NAME_BYTES_MAX) and is_number(request, 1), "lock or request")


def _check_recall(command: Command) -> None:
    _check_sender(command, 5)
    _need(is_text(command[fields.NAME], LOCK_NAME_BYTES_MAX), "lock name")


def _check_revoke(command: Command) -> None:
    _check_sender(command, 8)
    name, holder, token, delivered = command[fields.ARGUMENTS :]
    _need(is_text(name, LOCK_NAME_BYTES_MAX) and type(delivered) is bool, "lock name or flag")
    _need(is_number(holder, 1, UNSIGNED_MAX) and is_number(token, 1), "holder or token")


def _check_acquire_for(command: Command) -> None:
    _check_acquire(command[:-1])
    _need(is_number(command[-1], 1), "ttl")


def _check_renew_hold(command: Command) -> None:
    _check_cancel(command[:-1])
    _need(is_number(command[-1], 1), "ttl")


def _check_set_value(command: Command) -> None:
    _check_hold(command, 8)
    _need(is_lock_value(command[fields.LOCK_VALUE]), "lock value")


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
    SET_ID_PREFIX: _check_id_prefix,
    CLOSE_GATE: _check_close_gate,
    BEGIN_EPOCH: _check_begin_epoch,
    OPEN_GATE: _check_open_gate,
    LIMIT_TTL: _check_limit_ttl,
    CLOSE_SESSION: _check_close,
    PUT: _check_put,
    DELETE: _check_delete,
    TRANSACTION: _check_transaction,
    COMMIT: _check_commit,
    RESOLVE: _check_resolve,
    ACKNOWLEDGE: _check_acknowledge,
    REPORT_BRANCH: _check_report_branch,
    RENEW_KEY: _check_renew_key,
    DELETE_PREFIX: _check_delete_prefix,
    MOVE: _check_move,
    ACQUIRE: _check_acquire,
    RELEASE: _check_release,
    CANCEL: _check_cancel,
    SET_VALUE: _check_set_value,
    DOWNGRADE: _check_downgrade,
    ACQUIRE_FOR: _check_acquire_for,
    RENEW_HOLD: _check_renew_hold,
    CACHE: _check_cancel,
    UNCACHE: _check_cancel,
    RECALL: _check_recall,
    REVOKE: _check_revoke,
}
