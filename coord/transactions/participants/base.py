"""What a transaction asks of a resource. What must not live here: any one database, the order of the calls."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from typing import Any, NamedTuple, Protocol

from coord.errors import ConfigurationError, HeuristicMixed, TransactionAborted

RECOVERABLE, MARKABLE, BEST_EFFORT = "recoverable", "markable", "best effort"
#: "COOR"
FORMAT_ID = 0x434F4F52


class Xid(NamedTuple):
    """Names one branch of a transaction, as in PEP 249. Each text has at most 64 letters, digits and `_.:/-`."""

    format_id: int
    #: The id of the transaction.
    gtrid: str
    #: The name of the resource.
    bqual: str


class Participant(Protocol):
    """One connection to a resource, with the methods of PEP 249's two-phase commit. They may block.

    `coord.testing.check_participant` tests an implementation.
    """

    @property
    def guarantee(self) -> str:
        """One of "recoverable": what is prepared survives any crash; "markable": see `MarkableParticipant`; "best
        effort": it commits after the decision, and nobody repeats that."""
        ...

    def identity(self) -> str:
        """Tell this resource from others of its name: up to 64 letters, digits and `_.:/-`, the same on every
        connection to it. It is the first call; ConfigurationError if the connection cannot take part."""
        ...

    def tpc_begin(self, xid: Xid) -> None:
        """Begin a transaction."""
        ...

    def tpc_prepare(self) -> None:
        """Return only if the transaction can commit; if recoverable, only once it is durable. Raise otherwise: an
        OSError or a driver's OperationalError is worth a retry, and a TransactionAborted says whether it is."""
        ...

    def tpc_commit(self, xid: Xid | None = None) -> None:
        """Commit this connection's transaction, prepared or not; TransactionAborted says that it certainly did not.
        With `xid`: commit that prepared transaction of any connection, and do nothing if there is none."""
        ...

    def tpc_rollback(self, xid: Xid | None = None) -> None:
        """As `tpc_commit`, but roll back."""
        ...

    def tpc_recover(self) -> Iterable[Xid]:
        """The prepared transactions of this resource."""
        ...

    def release(self, committed: bool) -> None:
        """The last call after `tpc_begin`: give the connection back to its user. What is prepared must stay so."""
        ...


class MarkableParticipant(Participant, Protocol):
    """A resource that cannot prepare. A row in its decision table, written once, decides the whole transaction."""

    def mark(self, id: str) -> None:
        """Write the row "commit" within the open transaction. Raise if there is a row for `id`."""
        ...

    def decide(self, id: str) -> bool:
        """Write the row "abort" durably, unless there is one for `id`. Return whether the row says "commit"."""
        ...

    def marked(self) -> Sequence[str]:
        """The ids of the rows "commit"."""
        ...

    def unmark(self, ids: Sequence[str]) -> None:
        """Delete these rows."""
        ...


class BestEffort:
    """Anything that has `commit()` and `rollback()`."""

    guarantee = BEST_EFFORT
    _xid: Xid

    def __init__(self, resource: Any, has_failed: Callable[[], bool] = lambda: False) -> None:
        """has_failed: returns whether `commit()` would roll back without an error, as PostgreSQL does after a failed
        statement."""
        self._resource, self._has_failed = resource, has_failed
        self._open = False

    def identity(self) -> str:
        return "any"

    def tpc_begin(self, xid: Xid) -> None:
        self._xid, self._open = xid, True

    def tpc_prepare(self) -> None:
        if self._has_failed():
            raise failed_statement(self._xid)

    def tpc_commit(self, xid: Xid | None = None) -> None:
        self.tpc_prepare()
        self._resource.commit()
        self._open = False

    def tpc_rollback(self, xid: Xid | None = None) -> None:
        self._open = False
        self._resource.rollback()

    def tpc_recover(self) -> Iterable[Xid]:
        return ()

    def release(self, committed: bool) -> None:
        if self._open:  # after an interrupt; or its next commit would be of these changes too
            self.tpc_rollback()


def in_transaction() -> ConfigurationError:
    return ConfigurationError(
        "the connection is in a transaction already, which even a SELECT may begin; commit() or rollback() first"
    )


def failed_statement(xid: Xid) -> TransactionAborted:
    return TransactionAborted(f"a statement on {xid.bqual!r} failed, and the block went on")


def ended_early(xid: Xid, cause: str = "commit() or executescript()") -> HeuristicMixed:
    return HeuristicMixed(
        xid.gtrid,
        (xid.bqual,),
        f"a database's transaction ended within the block, as by {cause}, so what came before may be committed; "
        "the rest was rolled back, and the config map was not written",
    )
