"""The user's handles on registers and write-once decisions. `coord._consensus.paxos` implements the protocol."""

import math
from collections.abc import Callable
from contextlib import suppress
from datetime import timedelta
from functools import partial
from typing import Any, NamedTuple

from coord._client.view import Answered, Later
from coord._consensus.machine.commands import SIGNED_MAX
from coord._consensus.machine.values import Value, decode_value, encode_value
from coord._consensus.paxos import expiring, operations
from coord._consensus.paxos.acceptor import NO_BYTES
from coord._consensus.paxos.engine import FRAME_BYTES_MAX
from coord._consensus.paxos.operations import (
    ANY,
    DECISION,
    GET,
    INCREMENT,
    LIST,
    LOST,
    OK,
    REGISTER,
    SET,
    SET_EXPIRING,
    SETTLE,
    UNSENT,
)
from coord._durations import time_left
from coord._features.calls.caller import Caller, is_last_moment
from coord._features.config.turns import in_turn
from coord._features.config.updating import call_update, own_copy
from coord._features.running import lost_terms
from coord._features.usage import misuse
from coord._features.usage.arguments import check_name, check_ttl
from coord._features.usage.callbacks import check_sync
from coord.errors import (
    ConfigurationError,
    Conflict,
    CoordError,
    OutcomeUnknown,
    QuotaExceeded,
    RegisterUnknown,
    Unavailable,
)

NAME_BYTES_MAX = 500
#: The limits of the decision cache: seconds per entry, number of entries, and bytes per entry.
CACHE_SECONDS, _CACHE_ENTRIES_MAX, _CACHE_VALUE_BYTES_MAX = 60.0, 10_000, 4096
#: The maximum retry delay, in seconds.
_RETRY_SECONDS = 0.05


class RegisterEntry(NamedTuple):
    """A register's value and version."""

    value: Any
    #: Increases with each write, and is not reset by a delete.
    version: int


class Register:
    """A thread-safe handle on one value of up to 64 KiB, which can have any type that the config map accepts.

    All calls are linearizable. They block until a majority of the voters has responded, and do not need a leader.

    Calls raise Unavailable if they had no effect, RegisterUnknown if a write may have taken effect, and QuotaExceeded
    if the value is too large or there are too many registers.
    """

    def __init__(self, caller: Caller, name: str) -> None:
        name = check_name(name, "register", NAME_BYTES_MAX)
        self.name = name
        self._caller = caller
        self._call = partial(_call, caller, REGISTER + name)

    def get(self, default: Any = None, *, timeout: float | timedelta | None = None) -> Any:
        """Return the register's value, or `default` if the register is empty."""
        entry = self.entry(timeout=timeout)
        return default if entry is None else entry.value

    def entry(self, *, timeout: float | timedelta | None = None) -> RegisterEntry | None:
        """Return the register's value and version, or None if it has no value."""
        _, _, value, version = self._call(GET, b"", ANY, timeout, tuple)
        return RegisterEntry(decode_value(value), version) if value else None

    def set(self, value: Value, *, timeout: float | timedelta | None = None) -> int:
        """Set the register to `value` and return the new version."""
        return int(self._call(SET, _encoded(value), ANY, timeout, self._number_in))

    def compare_and_set(self, value: Value, *, version: int, timeout: float | timedelta | None = None) -> int:
        """Set the register only if it is at `version`, and return the new version. Raises Conflict otherwise.

        Pass `coord.ABSENT` to require that the register has no value.
        """
        return int(self._call(SET, _encoded(value), _checked("version", version, 0), timeout, self._number_in))

    def increment(self, amount: int = 1, *, timeout: float | timedelta | None = None) -> int:
        """Add `amount` to the register's integer value and return the sum. An empty register counts as 0.

        Raises Conflict if the value is not an integer, or if the sum does not fit in 64 bits.
        """
        return int(self._call(INCREMENT, b"", _checked("amount", amount, -SIGNED_MAX), timeout, self._number_in))

    def delete(self, *, version: int | None = None, timeout: float | timedelta | None = None) -> bool:
        """Delete the value, and return whether it existed. Raises Conflict if `version` is set and does not match."""
        expected = ANY if version is None else _checked("version", version, 0)
        return bool(self._call(SET, b"", expected, timeout, lambda answer: bool(self._number_in(answer))))

    def update[Updated: Value](
        self, fn: Callable[[Any], Updated], *, default: Any = None, timeout: float | timedelta | None = None
    ) -> Updated:
        """Atomically set the register to `fn(value)`, and return the new value.

        `fn` receives `default` if the register is empty. A list or dict is copied first. Raises TypeError if `fn`
        changes a list or dict in place, and returns something else.

        `fn` is called again after a concurrent write, so it must have no side effects. The callers in one process
        queue, as in `ConfigMap.update`. Raises Unavailable if conflicts continue until the timeout.
        """
        check_sync(fn, "update")
        timeout, loop = self._caller.await_group(timeout), self._caller.running_loop()
        deadline = self._caller.shared_deadline(loop, timeout)
        return in_turn(self._caller, "register", self.name, deadline, lambda turn: self._update(fn, default, deadline))

    def _update[Updated: Value](self, fn: Callable[[Any], Updated], default: Any, deadline: float) -> Updated:
        loop, pause = self._caller.running_loop(), 0.002
        while True:
            if (entry := self.entry(timeout=time_left(deadline, loop.clock()))) is None:
                version = 0
                value = call_update(fn, own_copy(default), self.name)
            else:
                found, version = entry
                value = call_update(fn, found, self.name)
            if (left := time_left(deadline, loop.clock())) > 0:
                with suppress(Conflict):
                    self._call(SET, _encoded(value), version, left, partial(self._updated, value))
                    return value
            if left <= pause:
                raise Unavailable(
                    f"register {self.name!r} could not be updated in time; nothing was changed. Try again."
                )
            loop.back_off(pause)
            pause = min(2 * pause, _RETRY_SECONDS)

    def __repr__(self) -> str:
        return f"<coord.Register {self.name!r}>"

    def _updated(self, value: Any, answer: Answered) -> Any:
        self._number_in(answer)
        return value

    def _number_in(self, answer: Answered) -> int:
        status, number = answer[:2]
        if status == OK:
            return number
        found = f"is at version {number}" if number else "has no value"
        if status == operations.NO_NUMBER:
            found = "does not hold an integer, or the sum would overflow"
        raise Conflict(f"register {self.name!r} {found}; nothing was changed. Read it before retrying.", key=self.name)


def names(caller: Caller, prefix: str, decisions: bool, timeout: float | timedelta | None) -> list[str]:
    if prefix != "":
        prefix = check_name(prefix, "register", NAME_BYTES_MAX)
        misuse.check_glob(prefix)
    timeout = caller.await_group(timeout)
    loop, key = caller.running_loop(), (DECISION if decisions else REGISTER) + prefix
    deadline, after, more = caller.shared_deadline(loop, timeout), "", True
    found: list[str] = []
    while more:
        _, _, page, more = _call(caller, key, LIST, after.encode(), 0, time_left(deadline, loop.clock()), tuple)
        found += [name[1:] for name, has_value in page if has_value]
        after = page[-1][0] if page else ""
    return found


class Decisions:
    """Implements write-once decisions. Each decision is stored in a register that can be set only while it is empty.

    Decisions without a TTL are cached.
    """

    def __init__(self, caller: Caller) -> None:
        self._caller = caller
        #: The cache, which maps a name to (expiry time, encoded value).
        self._cache: dict[str, tuple[float, bytes]] = {}
        #: Replaced by each `forget`, so that a response to an earlier request is not cached.
        self._generation = object()
        caller.register(self)

    def _carry_over(self, forked: bool) -> None:
        """Clear the cache, because the coordinator may connect to a different group next."""
        self._cache, self._generation = {}, object()

    def decide(
        self, name: str, value: Value, timeout: float | timedelta | None, ttl: float | timedelta | None = None
    ) -> Any:
        ttl = check_ttl(ttl)
        kind, encoded = SET, _encoded(value)
        timeout, loop = self._caller.await_group(timeout), self._caller.running_loop()
        if ttl is not None:
            kind, encoded = SET_EXPIRING, expiring.Expiring(math.ceil(ttl * 1e9), 0, encoded).encode()
        deadline = self._caller.shared_deadline(loop, timeout)
        unknown: RegisterUnknown | None = None
        while True:
            try:
                if found := self._request(name, kind, encoded, time_left(deadline, loop.clock())):
                    return decode_value(found)
            except RegisterUnknown as error:  # a retry is safe, because the operation is idempotent
                unknown = RegisterUnknown(*error.args, resolve=partial(self.decide, name, value, ttl=ttl))
            except Unavailable:
                if unknown is None:
                    raise
            except CoordError as error:  # this attempt failed, but an earlier one may have succeeded
                if unknown is None:
                    raise
                raise unknown from error
            if unknown is not None and (loop.clock() >= deadline or lost_terms.is_trapped(loop)):
                raise unknown

    def decided(self, name: str, default: Any, timeout: float | timedelta | None) -> Any:
        found = self._request(name, GET, b"", timeout)
        return decode_value(found) if found else default

    def forget(self, name: str, timeout: float | timedelta | None) -> bool:
        name = check_name(name, "decision", NAME_BYTES_MAX)
        try:
            return bool(_call(self._caller, DECISION + name, SET, b"", ANY, timeout, lambda answer: bool(answer[1])))
        finally:
            self._generation = object()
            self._cache.pop(name, None)

    def _request(self, name: str, kind: int, value: bytes, timeout: float | timedelta | None) -> bytes:
        name = check_name(name, "decision", NAME_BYTES_MAX)
        timeout = self._caller.await_group(timeout)
        loop, generation = self._caller.running_loop(), self._generation
        loop.check()
        started_at, (until, found) = loop.clock(), self._cache.get(name, (0.0, b""))
        if not found or started_at >= until:
            status, _, found, _ = _call(self._caller, DECISION + name, kind, value, 0, timeout, tuple)
            found = value if kind != GET and status == OK else found
            if len(self._cache) >= _CACHE_ENTRIES_MAX:
                self._cache.clear()
            if found and len(found) <= _CACHE_VALUE_BYTES_MAX and not expiring.expires(found):
                self._cache[name] = started_at + CACHE_SECONDS, found
            if generation is not self._generation:
                self._cache.pop(name, None)
        return expiring.value_of(found)


def check_frames(caller: Caller, what: str) -> None:
    if caller.options.max_frame_bytes < FRAME_BYTES_MAX:
        raise ConfigurationError(
            f"{what} require max_frame_bytes={FRAME_BYTES_MAX} or more on all members. Set that in COORD_OPTIONS."
        )


def _call(
    caller: Caller,
    key: str,
    kind: int,
    value: bytes,
    number: int,
    timeout: float | timedelta | None,
    read: Callable[[Answered], Any],
) -> Any:
    """Run one operation, and return the result of calling `read` on its response."""
    check_frames(caller, "registers")
    caller.require_time(timeout)
    timeout, loop = caller.await_group(timeout), caller.running_loop()
    deadline = caller.deadline(loop, timeout)
    grace_until = loop.clock() + lost_terms.TRAPPED_SECONDS
    while True:
        answer, later = caller.consensus("registers").operate(kind, key, value, number, deadline)
        if answer is not None and answer[0] == OK:
            return read(answer)
        if answer is None or answer[0] == LOST:
            raise _unknown(caller, key, later, read)
        is_cut_short = loop.clock() >= grace_until and lost_terms.is_trapped(loop)
        if answer[0] != UNSENT or loop.clock() >= deadline or is_cut_short:
            break
        loop.check()
        if (left := deadline - loop.clock()) < 2 * _RETRY_SECONDS:
            # An attempt with no time left for its response would turn "no effect" into "outcome unknown".
            loop.back_off(max(0.0, left))
            break
        loop.back_off(_RETRY_SECONDS)
    if answer[0] == UNSENT and timeout is not None and is_last_moment(timeout):
        raise caller.no_answer(True, timeout)
    return _read(caller, key, answer, read)


def _read(caller: Caller, key: str, answer: Answered, read: Callable[[Answered], Any]) -> Any:
    if answer[0] == UNSENT:
        raise Unavailable(
            f"The request for {key[1:]!r} timed out, because no majority of the voters responded. The call had no "
            "effect and can be retried. The first use of registers also requires a Raft leader."
        )
    if answer[0] == operations.FULL:
        limit = "max_state_bytes" if answer[1] & NO_BYTES else "max_registers"
        raise QuotaExceeded(
            f"The {limit} limit has been reached, so nothing was changed. Delete unused registers or decisions."
        )
    return read(answer)


def _unknown(caller: Caller, key: str, later: Later, read: Callable[[Answered], Any]) -> RegisterUnknown:
    def resolve(timeout: float | timedelta | None) -> Any:
        loop = caller.running_loop()
        deadline = caller.deadline(loop, timeout)
        answer = later(deadline)
        if answer is not None and answer[0] != LOST:
            return _read(caller, key, answer, read)
        with suppress(Unavailable):
            if answer is not None:
                # This completes or overwrites any write that a dead member left on a minority of the voters.
                _call(caller, key, SETTLE, b"", ANY, time_left(deadline, loop.clock()), tuple)
                raise OutcomeUnknown(
                    f"The outcome of the write to {key[1:]!r} can no longer be determined. Read the current value."
                )
        raise _unknown(caller, key, later, read)

    return RegisterUnknown(
        f"The write to {key[1:]!r} got no response. It may have taken effect already or may take effect later, but "
        "never twice. Call resolve() on this error before you retry.",
        resolve=resolve,
    )


def _encoded(value: Value) -> bytes:
    encoded = encode_value(value)
    if len(encoded) > operations.VALUE_BYTES_MAX:
        raise QuotaExceeded(f"the value has {len(encoded)} bytes, over the 64 KiB register limit; nothing was changed")
    return encoded


def _checked(name: str, number: int, minimum: int) -> int:
    if type(number) is not int or not minimum <= number <= SIGNED_MAX:
        raise ValueError(f"{name}={number!r} is invalid. Pass an integer from {minimum} to {SIGNED_MAX}.")
    return number
