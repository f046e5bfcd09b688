"""Register operations and their effects. Each operation takes effect at most once, even if it is proposed repeatedly or
by several members.

For deduplication, metadata (`notes`) is stored with the value: each member's last batch with its results, and the floor
when the key was created. Dropping a tombstone discards this metadata, so a batch that may have been accepted below that
floor has an unknown outcome.
"""

import math
from collections.abc import Callable, Container
from typing import Any, NamedTuple

import msgpack

from coord._consensus.machine.commands import SIGNED_MAX
from coord._consensus.machine.values import pack
from coord._consensus.paxos.acceptor import NO_BYTES
from coord._consensus.paxos.messages import unpack

#: 64 KiB, plus the msgpack string header.
VALUE_BYTES_MAX = (64 << 10) + 5
#: Key prefixes, which precede the name.
REGISTER, DECISION = "r", "d"
#: As the `RegisterCall.number` of a SET, matches any version. 0 matches only a missing value.
ANY = -1
#: Kinds of calls. SETTLE is a GET that rewrites the value. COLLECT is a SETTLE that then drops a tombstone. A SET of
#: b"" deletes the value. LIST returns a page of the keys with a prefix, after the key in `value`. SET_EXPIRING is a SET
#: of a `coord._consensus.paxos.expiring` value. Members that do not support it reject the unknown kind, and the others
#: check the protocol version and pass it on as a SET.
GET, SETTLE, COLLECT, SET, INCREMENT, LIST, SET_EXPIRING = range(7)
WRITES = (SET, INCREMENT, SET_EXPIRING)
#: Statuses. UNSENT means that the call had no effect and never will. LOST means that its outcome can no longer be
#: determined.
OK, DIFFERS, NO_NUMBER, FULL, UNSENT, LOST = range(6)

#: (kind, value, number)
type Operation = tuple[int, bytes, int]
#: (status, number). SET: the new version, 0 if there was nothing to delete; INCREMENT: the sum.
type Result = tuple[int, int]


class RegisterCall:
    """One caller's register operation. `done` is called with (status, number, value, version). The value and version
    describe the register at the end of the Paxos round."""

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
        """Claim the call, and return True only for the first claim. The proposer claims a write before sending it, and
        the caller claims it on timeout, so only one of the two succeeds."""
        try:
            self._claim.pop()
        except IndexError:
            return False
        return True


class WriteBatch(NamedTuple):
    """A batch of writes from one member to one key. The writes take effect together."""

    id: int
    #: The batch has never been accepted under a ballot with a lower counter than this, and must not be.
    bound: int
    operations: tuple[Operation, ...]


class RegisterState:
    """The state of a register while a proposer modifies it."""

    __slots__ = ("birth", "done", "value", "version")
    birth: int

    def __init__(self, value: bytes, version: int, notes: bytes, floor: int) -> None:
        """Load the register's state.

        An empty `notes` argument means that the key is new. Its version numbers then continue from `floor`, so that
        they are higher than those of any deleted key with the same name.
        """
        self.birth, done = unpack(notes) if notes else (floor, ())
        self.value, self.version = value, version if notes else floor
        self.done: dict[int, tuple[int, int, tuple[Result, ...]]] = {row[0]: row for row in done}

    def notes(self) -> bytes:
        return pack((self.birth, tuple(self.done.values())))

    def prune(self, members: Container[int]) -> None:
        self.done = {origin: row for origin, row in self.done.items() if origin in members}

    def apply(self, origin: int, batch: WriteBatch, full: int, fresh: bool) -> tuple[Result, ...]:
        """Apply a batch unless it was already applied, and return its results. `fresh` means that the batch has never
        been sent before."""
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
    except ValueError, msgpack.UnpackException:
        return None
    return found if type(found) is int else None
