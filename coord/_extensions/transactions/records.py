"""Queries the group's transaction records, and asks the group to decide transactions."""

from collections.abc import Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from typing import Any

from coord._client.proposals import Maker
from coord._consensus.machine import commands, fields
from coord._consensus.machine.cluster_clock import NANOSECONDS
from coord._consensus.machine.transaction_rows import PAGE_ROWS, Row
from coord._consensus.machine.transaction_table import FORGOTTEN, IN_DOUBT, UNDECIDED
from coord._consensus.wire.owner_names import shown
from coord._durations import time_left
from coord._extensions.transactions.ledger import ledger_of
from coord._features.calls.caller import Caller
from coord._features.calls.config_writes import outcome
from coord.errors import CoordError


@dataclass(slots=True, frozen=True)
class TransactionStatus:
    """The status of a transaction, as the group knows it. A branch is written `NAME@IDENTITY`, where NAME is the
    resource's name and IDENTITY distinguishes resources with that name."""

    id: str
    #: One of "undecided", "intent" (a row in the `marker` database decides, and the group does not know the outcome
    #: yet), "committed", "aborted", "in doubt" (the group cannot know the outcome, so an operator must decide it),
    #: "no longer known" (it has ended, and may have committed), or "blocked" (see `Transactions.blocked`).
    state: str
    #: The name of the transaction coordinator, or "" if there is no record.
    owner: str = ""
    #: Seconds of cluster time since its intent or decision.
    age: float = 0.0
    #: Whether the transaction coordinator may still be working on it.
    attended: bool = False
    marker: str = ""
    #: The prepared branches that are not known to be finished.
    pending: tuple[str, ...] = ()
    #: The first ten keys that it has reserved, and the first ten locks that cannot pass on until it finishes.
    keys: tuple[str, ...] = ()
    locks: tuple[str, ...] = ()


class TransactionRecords:
    """Provides access to the group's transaction records during one API call. `timeout` limits the total waiting
    time."""

    def __init__(self, caller: Caller, timeout: float | None) -> None:
        timeout = caller.await_start(timeout)
        self.caller, self.ledger = caller, ledger_of(caller)
        self.deadline = caller.shared_deadline(self.ledger.loop, timeout)

    @property
    def left(self) -> float:
        return time_left(self.deadline, self.ledger.loop.clock())

    @contextmanager
    def timeout_paused(self) -> Iterator[None]:
        """Exclude the time spent in the block, such as a wait for a database, from the timeout."""
        started_at = self.ledger.loop.clock()
        try:
            yield
        finally:
            self.deadline += self.ledger.loop.clock() - started_at

    def is_ours(self, id: str) -> bool:
        """Return whether the transaction started in this group.

        A transaction may instead come from another group that shares the database. If this group was restored from a
        backup, the transaction may also come from the original group.
        """
        return commands.fits(id, commands.TRANSACTION_ID) and id[:16] == self.ledger.stem(self.caller, self.left)[:16]

    def is_known_foreign(self, id: str) -> bool:
        """Return whether the transaction is known to have started in another group. Unlike `is_ours`, this method does
        not wait for a session or raise an error. It returns False if the origin cannot be determined."""
        with suppress(CoordError):
            stem = self.caller.consensus("transactions").stem(self.ledger.loop.engine.numbering.session, self.left)
            return stem is not None and commands.fits(id, commands.TRANSACTION_ID) and id[:16] != stem[:16]
        return False

    def status(self, id: str) -> TransactionStatus:
        if not commands.fits(id, commands.TRANSACTION_ID):
            raise ValueError(f"{id!r:.100} is not a valid transaction ID. An ID looks like 5f3a9c0e12b7d481-17-3.")
        found = _status(self.caller.consensus("transactions").transaction(id, self.left))
        # Without a record, these states follow from the numbers in the id, which mean nothing in another group's id.
        is_inferred = found.state in (UNDECIDED, IN_DOUBT) and not found.pending
        return TransactionStatus(id, FORGOTTEN) if is_inferred and not self.is_ours(id) else found

    def unfinished(self) -> list[TransactionStatus]:
        found: list[TransactionStatus] = []
        while True:
            page = self.caller.consensus("transactions").transactions(found[-1].id if found else "", self.left)
            found += map(_status, page)
            if len(page) < PAGE_ROWS:
                return found

    def resolve(self, id: str, witness: str = "", committed: bool = False) -> tuple[str, int]:
        """Send `commands.resolve`. Return the transaction's state and the revision at which the map was written."""
        reply = self._propose(commands.resolve, id, witness, committed)
        return reply[fields.OK_STATE], reply[fields.OK_REVISION]

    def report(self, id: str, branch: str, age: float | None) -> str:
        """Send `commands.report_branch`, with `age` in seconds. Return the transaction's state."""
        nanoseconds = None if age is None else int(age * NANOSECONDS)
        return str(self._propose(commands.report_branch, id, branch, nanoseconds)[3])

    def acknowledge(self, id: str, branch: str) -> None:
        self._propose(commands.acknowledge, [(id, branch)])

    def _propose(self, maker: Maker, *arguments: Any) -> Any:
        reply = self.caller.propose(maker, arguments, self.left)
        outcome(reply, self.caller.view.config)
        return reply


def _status(row: Row) -> TransactionStatus:
    id, state, owner, age, *rest = row
    return TransactionStatus(id, state, shown(owner), age / 1e9, *rest)
