"""What the group remembers of two-phase commits: one record for each that is not over, and the keys that intents hold.

A transaction's id is `GROUP-OPENED-NUMBER`: the group's number, the log index that opened its coordinator's session,
and a number within that session. It needs no entry to begin. It is *open*, and may still commit, until its coordinator
closes the number or the session ends. A record is removed only when its transaction is closed and no branch waits for
it. A commit is then remembered in `Outcomes`, because a database failover can make its branch prepared again.

What must not live here: what the commands do (`coord.machine.transaction_commands`).
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from typing import NamedTuple

from coord.machine import commands
from coord.machine.commands import Command
from coord.machine.digests import MASK, transaction_digest
from coord.machine.limits import RECORD_OVERHEAD_BYTES
from coord.machine.outcomes import Outcomes

#: States of a record. INTENT: a row in a database decides, and the group does not know it yet.
INTENT, COMMITTED, ABORTED = "intent", "committed", "aborted"
#: States of a transaction without a record: it is open; it is closed, and presumed to have aborted.
UNDECIDED, FORGOTTEN = "undecided", "no longer known"
#: Its commit may have been evicted, or another group began it. It has a record while a reported branch is left.
IN_DOUBT = "in doubt"
RECORDS_MAX = 10_000

#: (lock, slot, shared): of a hold that a transaction requires.
Pin = tuple[str, int, bool]
#: (ceiling, exceptions): a session has closed all numbers up to the first, except those in the second.
Closed = tuple[int, tuple[int, ...]]


class Decision(NamedTuple):
    """The record of one transaction."""

    id: str
    state: str
    #: Of its coordinator's session; "": the record was made for a reported branch.
    owner: str = ""
    #: Cluster time at which the record was made, nanoseconds.
    since: int = 0
    #: Log index at which the map was written; 0: it was not.
    revision: int = 0
    #: The branch whose row decides; "": the log decides.
    marker: str = ""
    #: The prepared branches that nobody has acknowledged.
    pending: tuple[str, ...] = ()
    pins: tuple[Pin, ...] = ()
    #: Of an intent.
    compares: tuple[Command, ...] = ()
    operations: tuple[Command, ...] = ()

    @property
    def unfinished(self) -> bool:
        return self.state == INTENT or bool(self.pending)


def numbers_in(id: str) -> tuple[int, int]:
    """(log index that opened the session, number within the session) of a checked id."""
    _, opened, number = id.split("-")
    return int(opened), int(number)


def bytes_of(changes: Iterable[Command]) -> int:
    """What these compares and operations count towards the limit on the state while an intent keeps them."""
    return sum(RECORD_OVERHEAD_BYTES + len(one[1]) + (len(one[2]) if one[0] == commands.PUT else 0) for one in changes)


class TransactionTable:
    """Invariant: no key is written by two intents, or written by one and compared by another."""

    def __init__(self) -> None:
        self.records: dict[str, Decision] = {}
        #: By the log index that opened a live session.
        self.closed: dict[int, Closed] = {}
        self.outcomes = Outcomes()
        #: Replaces the group's number in new ids; 0: none.
        self.id_prefix = 0
        #: What the intents keep; 0: no key is held.
        self.intent_bytes = 0
        self._of_session: dict[int, set[str]] = {}
        #: The intents that write a key; that compare a key; that require a prefix to stay empty.
        self._written: dict[str, set[str]] = {}
        self._compared: dict[str, set[str]] = {}
        self._empty: dict[str, set[str]] = {}
        self._digests: dict[str, int] = {}

    def __bool__(self) -> bool:
        return bool(self.records or self.closed or self.needs_version_3)

    @property
    def needs_version_3(self) -> bool:
        return bool(self.outcomes or self.id_prefix) or not all(record.owner for record in self.records.values())

    def put(self, record: Decision) -> None:
        """Add a record, or replace the one with its id."""
        if record.id in self.records:
            self.remove(record.id)
        self.records[record.id] = record
        self._of_session.setdefault(numbers_in(record.id)[0], set()).add(record.id)
        for holders, key in self._held_by(record):
            holders.setdefault(key, set()).add(record.id)
        self.intent_bytes += bytes_of(record.compares + record.operations)

    def remove(self, id: str) -> None:
        record, opened = self.records.pop(id), numbers_in(id)[0]
        self._digests.pop(id, None)
        self._of_session[opened].remove(id)
        if not self._of_session[opened]:
            del self._of_session[opened]
        for holders, key in self._held_by(record):
            holders.setdefault(key, set()).discard(id)
            if not holders[key]:
                del holders[key]
        self.intent_bytes -= bytes_of(record.compares + record.operations)

    def _held_by(self, record: Decision) -> list[tuple[dict[str, set[str]], str]]:
        held = [
            (self._empty if one[0] == commands.COMPARE_EMPTY else self._compared, one[1]) for one in record.compares
        ]
        return held + [(self._written, one[1]) for one in record.operations]

    def unfinished(self) -> list[Decision]:
        """Oldest first. Any thread may ask."""
        return sorted((one for one in list(self.records.values()) if one.unfinished), key=lambda one: one.since)

    def of_session(self, opened: int) -> list[str]:
        return sorted(self._of_session.get(opened, ()))

    def in_the_way(self, compares: Sequence[Command], written: Iterable[str]) -> tuple[str, str] | None:
        """A key of a write that an intent holds, and that intent's id."""
        for key in written:
            ids = [*self._written.get(key, ()), *self._compared.get(key, ())]
            ids += [id for prefix, some in self._empty.items() if key.startswith(prefix) for id in some]
            if ids:
                return key, min(ids)
        for kind, key, *_ in compares:
            if kind == commands.COMPARE_EMPTY:
                key = min((held for held in self._written if held.startswith(key)), default="")
            if kind != commands.COMPARE_HOLD and key in self._written:
                return key, min(self._written[key])
        return None

    def has_closed(self, opened: int, number: int) -> bool:
        ceiling, exceptions = self.closed.get(opened, (0, ()))
        return number <= ceiling and number not in exceptions

    def close(self, opened: int, said: Closed) -> None:
        """Close what a session says, too. A command that comes late opens nothing again."""
        (low, open_below), (high, exceptions) = sorted((said, self.closed.get(opened, (0, ()))))
        self.closed[opened] = high, tuple(number for number in exceptions if number > low or number in open_below)

    def digest(self) -> int:
        for id in self.records.keys() - self._digests.keys():
            self._digests[id] = transaction_digest(self.records[id])
        closed = transaction_digest(tuple(sorted(self.closed.items())))
        return (sum(self._digests.values()) + closed + self.outcomes.digest() + self.id_prefix) & MASK
