"""The transaction handling that is common to both PostgreSQL participants.

Behind a pooler, each transaction of a connection may reach another session, or another server. So settings are local to
a transaction, and each transaction checks that it runs in the database that `identity` found.
"""

from abc import ABC, abstractmethod
from collections.abc import Iterator, Mapping
from contextlib import contextmanager

from coord._extensions.transactions.participants.base import Xid, ended_early, failed_statement, in_transaction
from coord._extensions.transactions.participants.driver import (
    FAILED,
    IDLE,
    IN_TRANSACTION,
    PostgresDriver,
    Rows,
    literal,
)
from coord._extensions.transactions.participants.driver_errors import is_transient_for_participant, sqlstate
from coord.errors import ConfigurationError, TransactionAborted

NO_PERMISSION, _TRANSACTION_FAILED, _NOT_A_NUMBER = "42501", "25P02", "22P02"
#: Classes of errors that leave the outcome of a commit open: the connection or the server ended, or its disk failed.
_UNCERTAIN = ("08", "53", "57", "58", "XX", "40003")
#: The messages of failed checks. The server makes the checks, so they need no round trip and stop the next statement.
_ENDED = "coord: the transaction ended within its block"
_MOVED = "coord: the connection leads to another database"

#: A local setting that disappears with the transaction. A savepoint would forbid SET TRANSACTION in the block.
_BRANCH = "current_setting('coord.branch', true)"
#: RESET ALL removes the setting too, and leaves nothing that distinguishes it from the end of the transaction.
_ENDED_BY = "COMMIT or ROLLBACK (or the block ran RESET ALL, which coord cannot distinguish from them)"
#: Makes the commit wait for the disk and for a synchronous standby, and lets the warning of a cancelled wait through.
DURABLE = (
    "CASE WHEN current_setting('synchronous_commit') IN ('off', 'local') "
    "THEN set_config('synchronous_commit', 'on', true) END, "
    "CASE WHEN current_setting('client_min_messages') = 'error' "
    "THEN set_config('client_min_messages', 'warning', true) END"
)
#: At SERIALIZABLE, reading the decision table would conflict with the transactions that insert into it.
READ_COMMITTED = "SET TRANSACTION ISOLATION LEVEL READ COMMITTED"


class PostgresTransaction(ABC):
    """The base class of the PostgreSQL participants. It implements a one-phase commit."""

    _xid: Xid

    def __init__(self, driver: PostgresDriver) -> None:
        self._driver = driver
        #: An SQL condition that holds in any database but the one that `identity` found.
        self._wrong_database = "false"
        #: The session's role when the transaction began.
        self._role = "none"
        #: The block may have ended the transaction, and that is not checked yet.
        self._unchecked = False

    @abstractmethod
    def identity(self) -> str:
        """Return the database's identity, and set the SQL condition that detects a switch to another database."""

    def check_recovery(self) -> None:
        """Raise ConfigurationError if recovery cannot work on this connection."""
        self._check_idle()
        if self._driver.transact("SELECT pg_is_in_recovery()::text") == [("true",)]:
            raise ConfigurationError(
                "Cannot recover transactions on a PostgreSQL standby. Make connect= return a connection to the "
                "primary, for example with target_session_attrs=primary."
            )

    def tpc_begin(self, xid: Xid) -> None:
        self._xid = xid
        self._driver.begin(gid_of(xid))
        # Neither statement takes a snapshot, so the block can still choose its isolation level.
        [(self._role,)] = self._driver.execute(f"SET LOCAL coord.branch = {literal(gid_of(xid))}", "SHOW role")
        self._unchecked = True

    def tpc_prepare(self) -> None:
        if self._driver.closed:
            raise TransactionAborted(f"the connection to {self._xid.bqual!r} was closed or lost within the block", True)
        if self._driver.obstacle:
            raise TransactionAborted(self._driver.obstacle)
        if self._driver.status == IDLE:
            self._unchecked = False
            raise ended_early(self._xid, _ENDED_BY)
        if self._driver.status == FAILED:
            raise failed_statement(self._xid)

    def tpc_commit(self, xid: Xid | None = None) -> None:
        PostgresTransaction.tpc_prepare(self)
        # The group has no record of a one-phase commit, so the database's identity does not matter.
        self._end(f"SELECT {fail_if({_ENDED: self._ended})}", "COMMIT")

    def tpc_rollback(self, xid: Xid | None = None) -> None:
        unchecked, self._unchecked = self._unchecked, False
        try:
            self._driver.drain()
            if unchecked and self._has_ended():
                raise ended_early(self._xid, _ENDED_BY)
        finally:
            self._driver.release()

    def release(self, committed: bool) -> None:
        self._unchecked = False
        self._driver.release()

    def _has_ended(self) -> bool:
        if self._driver.closed or self._driver.obstacle:
            return False
        if self._driver.status != IN_TRANSACTION:
            return self._driver.status == IDLE
        try:
            return self._driver.execute(f"SELECT {_BRANCH}") != [(gid_of(self._xid),)]
        except Exception as error:
            if sqlstate(error) == _TRANSACTION_FAILED:
                return False
            raise

    @property
    def _ended(self) -> str:
        """An SQL condition that is true if the transaction started by `tpc_begin` is no longer the open transaction."""
        return f"{_BRANCH} IS DISTINCT FROM {literal(gid_of(self._xid))}"

    def _checks(self) -> dict[str, str]:
        """Return the SQL conditions under which the open transaction must not commit, keyed by their error messages."""
        return {_ENDED: self._ended, _MOVED: self._wrong_database}

    def _end(self, *statements: str) -> None:
        self._unchecked = False
        with self._refusals():
            self._driver.end(*statements)
        self._driver.release()  # now, because the callbacks of another participant may use this connection

    @contextmanager
    def _refusals(self) -> Iterator[None]:
        """Raise a coord exception in place of a server error if that error means the transaction cannot commit."""
        try:
            yield
        except Exception as error:
            code = sqlstate(error)
            if has_failed(error, _ENDED):
                raise ended_early(self._xid, _ENDED_BY) from None
            if has_failed(error, _MOVED):
                raise TransactionAborted(self._moved(), True) from error
            if not code or code.startswith(_UNCERTAIN) or self._driver.closed:
                raise
            raise TransactionAborted(
                f"{self._xid.bqual!r} refused: {error}".strip(), is_transient_for_participant(error)
            ) from error

    @contextmanager
    def _replicated(self) -> Iterator[None]:
        """Raise ConnectionError if the server's wait for a synchronous standby is cancelled inside the `with` block.

        The server itself reports success in that case, although a failover may lose the write.
        """
        with self._driver.cancelled_waits() as cancelled:
            yield
        if cancelled:
            raise ConnectionError(
                "PostgreSQL's wait for its synchronous standby was cancelled, so a failover may lose this write. "
                "Check the standby."
            )

    def _moved(self) -> str:
        """Return the error message for a connection that now reaches a different database."""
        return (
            "The connection now leads to another database or decision table, for example because a pooler has switched "
            "servers. The next attempt will use the new database or table."
        )

    def _check_idle(self) -> None:
        if self._driver.obstacle:
            raise ConfigurationError(self._driver.obstacle)
        if self._driver.status in (IN_TRANSACTION, FAILED):
            raise in_transaction()

    def _transact(self, *statements: str) -> Rows:
        """Run statements in a transaction of their own, in the database that `identity` found."""
        self._check_idle()
        try:
            return self._driver.transact(
                READ_COMMITTED, f"SELECT {fail_if({_MOVED: self._wrong_database})}", *statements
            )
        except Exception as error:
            if has_failed(error, _MOVED):
                raise ConnectionError(self._moved()) from error
            raise


def gid_of(xid: Xid) -> str:
    return f"coord:{xid.gtrid}:{xid.bqual}"


def fail_if(checks: Mapping[str, str]) -> str:
    """Return an SQL expression that raises an error if any condition in `checks` is true.

    `checks` maps error messages to conditions. The error contains the message of the first true condition.

    The expression fails by casting the message to a number. RAISE would need PL/pgSQL, which is slower and loads
    settings into the session.
    """
    cases = " ".join(f"WHEN {condition} THEN {literal(message)}" for message, condition in checks.items())
    return f"CAST(CASE {cases} END AS int)"


def has_failed(error: Exception, check: str) -> bool:
    return sqlstate(error) == _NOT_A_NUMBER and check in str(error)
