"""The interface that a resource implements to take part in a transaction."""

from collections.abc import Callable, Iterable, Sequence
from typing import Any, NamedTuple, Protocol

from coord.errors import ConfigurationError, HeuristicMixed, TransactionAborted

RECOVERABLE, MARKABLE, BEST_EFFORT = "recoverable", "markable", "best effort"
#: "COOR"
FORMAT_ID = 0x434F4F52


class Xid(NamedTuple):
    """The ID of one branch of a transaction, as in PEP 249.

    Each string is at most 64 characters long, and may contain only letters, digits and `_.:/-`.
    """

    format_id: int
    #: The id of the transaction.
    gtrid: str
    #: The name of the resource.
    bqual: str


class Participant(Protocol):
    """A connection to a resource, with the two-phase commit methods of PEP 249. The methods may block.

    `coord.testing.check_participant` tests an implementation.
    """

    @property
    def guarantee(self) -> str:
        """The guarantee that this participant provides: "recoverable", "markable" or "best effort".

        With "recoverable", a prepared branch survives any crash. For "markable", see `MarkableParticipant`. With "best
        effort", the participant commits after the decision, and a failed commit is not retried.
        """
        ...

    def identity(self) -> str:
        """Return a string that distinguishes this resource from others with the same name.

        It has up to 64 letters, digits and `_.:/-`, and is the same on every connection to the resource. This method is
        called first. Raise ConfigurationError if the connection cannot take part.
        """
        ...

    def tpc_begin(self, xid: Xid) -> None:
        """Begin a transaction."""
        ...

    def tpc_prepare(self) -> None:
        """Prepare the transaction, or raise an exception if it cannot commit. A recoverable participant must make the
        transaction durable before returning.

        An OSError or a driver's OperationalError counts as retryable. TransactionAborted has its own `retryable` flag.
        """
        ...

    def tpc_commit(self, xid: Xid | None = None) -> None:
        """Commit this connection's transaction, whether or not it has been prepared.

        Raise TransactionAborted only if the transaction definitely did not commit. If `xid` is given, commit the
        prepared transaction with that ID instead, even if another connection prepared it. Do nothing if it does not
        exist.
        """
        ...

    def tpc_rollback(self, xid: Xid | None = None) -> None:
        """Roll back this connection's transaction, or the prepared transaction `xid`, as in `tpc_commit`."""
        ...

    def tpc_recover(self) -> Iterable[Xid]:
        """Return the prepared transactions of this resource."""
        ...

    def release(self, committed: bool) -> None:
        """Return the connection to the application, leaving any prepared branch intact. This is the last call."""
        ...


class MarkableParticipant(Participant, Protocol):
    """A participant whose resource does not support prepared transactions.

    Instead, the outcome of the whole transaction is decided by a row in the resource's decision table. That row is
    written only once.
    """

    def mark(self, id: str) -> None:
        """Insert a "commit" row for `id` within the open transaction. Raise an exception if `id` already has a row."""
        ...

    def decide(self, id: str) -> bool:
        """Durably insert an "abort" row for `id`, unless `id` already has a row. Return True if its row is a "commit"
        row."""
        ...

    def marked(self) -> Sequence[str]:
        """Return the transaction IDs of all "commit" rows."""
        ...

    def unmark(self, ids: Sequence[str]) -> None:
        """Delete the rows of the transactions `ids` from the decision table."""
        ...


class BestEffort:
    """A best-effort participant for any object that has `commit()` and `rollback()`."""

    guarantee = BEST_EFFORT
    _xid: Xid

    def __init__(self, resource: Any, has_failed: Callable[[], bool] = lambda: False) -> None:
        """Wrap the resource. `has_failed` returns whether `commit()` would silently roll back, as PostgreSQL does after
        a failed statement."""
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
        if self._open:  # after an interrupt; otherwise its next commit would include these changes
            self.tpc_rollback()


def in_transaction() -> ConfigurationError:
    return ConfigurationError(
        "The connection is already in a transaction, which even a SELECT can start. Call commit() or rollback() first."
    )


def failed_statement(xid: Xid) -> TransactionAborted:
    return TransactionAborted(f"a statement on {xid.bqual!r} failed, and the block continued after the error")


def ended_early(xid: Xid, cause: str = "commit() or executescript()") -> HeuristicMixed:
    return HeuristicMixed(
        xid.gtrid,
        (xid.bqual,),
        f"a database's transaction ended within the block, for example through {cause}, so earlier statements may have "
        "been committed; the remaining changes were rolled back, and the config map was not written",
    )


def unsupported_version(library: str, name: str) -> ConfigurationError:
    """Return the error for a library whose undocumented `name` has changed. Raise it before the transaction's work."""
    return ConfigurationError(
        f"coord's transactions do not support this version of {library}, because its {name} has changed. The resource "
        f"was not enlisted. Upgrade coord, or install an older {library}."
    )
