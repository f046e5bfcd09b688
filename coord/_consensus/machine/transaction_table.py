"""The replicated state for two-phase commit.

It has a record for each active transaction, and tracks the keys reserved by pending transactions.

A transaction's ID is `GROUP-OPENED-NUMBER`: the group's number, the log index that opened the transaction coordinator's
session, and a number within that session. Starting a transaction needs no log entry. It is *open*, and may still
commit, until its coordinator closes the number or the session ends. A record is removed only when its transaction is
closed and has no pending branches. A commit is then recorded in `CommitHistory`, because a database failover can return
one of its branches to the prepared state.
"""

from collections.abc import Iterable, Sequence
from typing import NamedTuple

from coord._consensus.machine import commands, fields
from coord._consensus.machine.commands import Command
from coord._consensus.machine.digests import MASK, transaction_digest
from coord._consensus.machine.limits import RECORD_OVERHEAD_BYTES
from coord._consensus.machine.outcomes import CommitHistory

#: States of a record. INTENT means that a database row decides the outcome, which the group does not know yet.
INTENT, COMMITTED, ABORTED = "intent", "committed", "aborted"
#: States of a transaction without a record. UNDECIDED: it is open. FORGOTTEN: it is closed and presumed aborted.
UNDECIDED, FORGOTTEN = "undecided", "no longer known"
#: The commit may have been evicted, or another group started the transaction. A record exists while a reported branch
#: remains.
IN_DOUBT = "in doubt"
RECORDS_MAX = 10_000

#: The (lock, slot, shared) of a hold that a transaction requires.
type Pin = tuple[str, int, bool]
#: (ceiling, exceptions): a session has closed all transaction numbers up to `ceiling`, except those in `exceptions`.
type Closed = tuple[int, tuple[int, ...]]


class Decision(NamedTuple):
    """The record of one transaction."""

    id: str
    state: str
    #: The owner of the transaction coordinator's session, or "" if the record was created for a reported branch.
    owner: str = ""
    #: Cluster time at which the record was made, nanoseconds.
    since: int = 0
    #: The log index at which the config map was written, or 0.
    revision: int = 0
    #: The branch whose database row decides the outcome, or "" if the log decides it.
    marker: str = ""
    #: The prepared branches that are not acknowledged yet.
    pending: tuple[str, ...] = ()
    pins: tuple[Pin, ...] = ()
    #: The compares and operations of an intent.
    compares: tuple[Command, ...] = ()
    operations: tuple[Command, ...] = ()

    @property
    def unfinished(self) -> bool:
        return self.state == INTENT or bool(self.pending)


def numbers_in(id: str) -> tuple[int, int]:
    """Parse a validated transaction ID into two numbers.

    The first is the log index at which the session was opened. The second is the transaction's number in that session.
    """
    _, opened, number = id.split("-")
    return int(opened), int(number)


def bytes_of(changes: Iterable[Command]) -> int:
    """Return the number of bytes that these comparisons and operations count towards the state size limit."""
    return sum(
        RECORD_OVERHEAD_BYTES + len(one[fields.KEY]) + (len(one[fields.PUT_VALUE]) if one[0] == commands.PUT else 0)
        for one in changes
    )


class TransactionTable:
    """The table of transaction records.

    A pending transaction is called an intent. An intent reserves the keys that it will write, and no other intent can
    write or compare those keys.
    """

    def __init__(self) -> None:
        self.records: dict[str, Decision] = {}
        #: By the log index that opened a live session.
        self.closed: dict[int, Closed] = {}
        self.outcomes = CommitHistory()
        #: Replaces the group's number in new ids; 0: none.
        self.id_prefix = 0
        #: The total size of all intents. 0 means that no key is reserved.
        self.intent_bytes = 0
        self._of_session: dict[int, set[str]] = {}
        #: The intents that write each key, that compare each key, and that require each prefix to stay empty.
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
        """Add a record, replacing any existing record with the same ID."""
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
            (self._empty if one[0] == commands.COMPARE_EMPTY else self._compared, one[fields.KEY])
            for one in record.compares
        ]
        return held + [(self._written, one[fields.KEY]) for one in record.operations]

    def unfinished(self) -> list[Decision]:
        """Return the unfinished transactions, oldest first. Thread-safe."""
        return sorted((one for one in list(self.records.values()) if one.unfinished), key=lambda one: one.since)

    def of_session(self, opened: int) -> list[str]:
        return sorted(self._of_session.get(opened, ()))

    def find_conflict(self, compares: Sequence[Command], written: Iterable[str]) -> tuple[str, str] | None:
        """Find a pending transaction (an intent) that conflicts with these comparisons or written keys. Return the
        conflicting key and the transaction's ID, or None."""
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

    def close(self, opened: int, closed_now: Closed) -> None:
        """Record that a session has stopped working on the transactions in `closed_now`.

        `opened` is the log index at which the session was opened. The new set is merged with the stored set, so a
        delayed command never reopens a transaction.
        """
        (low, open_below), (high, exceptions) = sorted((closed_now, self.closed.get(opened, (0, ()))))
        self.closed[opened] = high, tuple(number for number in exceptions if number > low or number in open_below)

    def digest(self) -> int:
        for id in self.records.keys() - self._digests.keys():
            self._digests[id] = transaction_digest(self.records[id])
        closed = transaction_digest(tuple(sorted(self.closed.items())))
        return (sum(self._digests.values()) + closed + self.outcomes.digest() + self.id_prefix) & MASK
