"""What callers ask of a register, and what it does to the value: once, however often and by whomever it is proposed.

For that, *notes* travel with the value: the last batch of each member with its results, and the floor at the key's
birth. Dropping a tombstone loses them. A batch that may have been accepted below that floor has an unknown outcome.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Container
from typing import Any, NamedTuple

import msgpack

from coord.machine.commands import SIGNED_MAX
from coord.machine.values import pack
from coord.paxos.acceptor import NO_BYTES
from coord.paxos.messages import unpack

#: 64 KiB, and the bytes with which msgpack begins a text.
VALUE_BYTES_MAX = (64 << 10) + 5
#: What keys begin with, before the name.
REGISTER, DECISION = "r", "d"
#: For `Call.number` of a SET: whatever the version is. 0: only if there is no value.
ANY = -1
#: Kinds of calls. SETTLE: a GET that writes the value again. COLLECT: a SETTLE that then drops a tombstone. SET: with
#: the value b"" it deletes. LIST: a page of the keys with a prefix, above the key in `value`.
#: SET_EXPIRING: a SET of a `coord.paxos.expiring` value. Members that do not support these reject the unknown kind. The
#: others check the protocol version and pass it on as a SET.
GET, SETTLE, COLLECT, SET, INCREMENT, LIST, SET_EXPIRING = range(7)
WRITES = (SET, INCREMENT, SET_EXPIRING)
#: Statuses. UNSENT: no effect, now or later. LOST: it may have had its effect, and nobody can tell any more.
OK, DIFFERS, NO_NUMBER, FULL, UNSENT, LOST = range(6)

#: (kind, value, number)
Operation = tuple[int, bytes, int]
#: (status, number). SET: the new version, 0 if there was nothing to delete; INCREMENT: the sum.
Result = tuple[int, int]


class Call:
    """One caller's operation. `done` gets (status, number, value, version): the last two as its round left the key."""

    __slots__ = ("_claim", "done", "expires_at", "key", "kind", "number", "value")

    def __init__(
        self,
        kind: int,
        key: str,
        done: Callable[[Any], None],
        value: bytes = b"",
        number: int = ANY,
        expires_at: float = math.inf,
    ) -> None:
        self.kind, self.key, self.done = kind, key, done
        self.value, self.number, self.expires_at = value, number, expires_at
        self._claim = bytearray(1)

    def claim(self) -> bool:
        """True for the first who asks: the proposer, before it sends a write, or a caller that gives up."""
        try:
            self._claim.pop()
        except IndexError:
            return False
        return True


class Batch(NamedTuple):
    """The writes of one member's callers to one key, which take effect together."""

    id: int
    #: It was never accepted under a ballot with a lower counter, and must not be.
    bound: int
    operations: tuple[Operation, ...]


class State:
    """A register, as a proposer changes it."""

    __slots__ = ("birth", "done", "value", "version")
    birth: int

    def __init__(self, value: bytes, version: int, notes: bytes, floor: int) -> None:
        """Without notes the key is born now. Its versions then go on above those of its earlier lives."""
        self.birth, done = unpack(notes) if notes else (floor, ())
        self.value, self.version = value, version if notes else floor
        self.done: dict[int, tuple[int, int, tuple[Result, ...]]] = {row[0]: row for row in done}

    def notes(self) -> bytes:
        return pack((self.birth, tuple(self.done.values())))

    def prune(self, members: Container[int]) -> None:
        self.done = {origin: row for origin, row in self.done.items() if origin in members}

    def apply(self, origin: int, batch: Batch, full: int, fresh: bool) -> tuple[Result, ...]:
        """Apply a batch unless that was done, and return its results. fresh: it was never sent."""
        last = self.done.get(origin)
        if last is not None and last[1] == batch.id:
            return last[2]
        if (last is not None and last[1] > batch.id) or (self.birth > batch.bound and not fresh):
            return ((LOST, 0),) * len(batch.operations)
        results = tuple([self._do(*operation, full) for operation in batch.operations])
        if results:
            self.done[origin] = origin, batch.id, results
        return results

    def _do(self, kind: int, value: bytes, number: int, full: int) -> Result:
        if kind == INCREMENT:
            before = _number_in(self.value)
            if before is None or abs(number := before + number) > SIGNED_MAX:
                return NO_NUMBER, 0
            value = pack(number)
        elif number != ANY and number != (found := self.version if self.value else 0):
            return DIFFERS, found
        elif not (value or self.value):
            return OK, 0
        if full and len(value) > len(self.value) and (full & NO_BYTES or not self.value):
            return FULL, full
        self.value = value
        self.version += 1
        return OK, number if kind == INCREMENT else self.version


def _number_in(value: bytes) -> int | None:
    try:
        found = msgpack.unpackb(value, max_array_len=0, max_map_len=0) if value else 0
    except (ValueError, msgpack.UnpackException):
        return None
    return found if type(found) is int else None
