"""The interface that the PostgreSQL participants need from a client library. The SQL is in the `postgresql` modules."""

from abc import ABC, abstractmethod
from collections.abc import Callable
from contextlib import AbstractContextManager
from typing import Any

#: libpq's transaction states.
IDLE, ACTIVE, IN_TRANSACTION, FAILED = 0, 1, 2, 3
#: The server function that warns when a wait for a synchronous standby is cancelled. Unlike the text of the warning,
#: its name does not depend on `lc_messages`.
STANDBY_WAIT = "SyncRepWaitForLSN"

#: Runs a coroutine of an asynchronous connection on its event loop, and returns the result.
type Await = Callable[[Any], Any]
type Rows = list[tuple[str, ...]]


class PostgresDriver(ABC):
    """Wraps a connection for the duration of one transaction or one round of recovery. All methods block.

    Statements are complete SQL without parameters, and return only text columns. Errors are those of the library, with
    the SQLSTATE in `sqlstate` or `pgcode`. A driver must not set session state, because a pooler may give the server
    connection to another client after each transaction.
    """

    def __init__(self, connection: Any) -> None:
        #: Must support weak references: it is the key of the cached identity.
        self.connection = connection

    @property
    @abstractmethod
    def closed(self) -> bool:
        """Whether the connection is closed or lost."""

    @property
    @abstractmethod
    def status(self) -> int:
        """The transaction status that the server last reported: IDLE, IN_TRANSACTION or FAILED. A driver may report
        FAILED as IN_TRANSACTION."""

    @property
    @abstractmethod
    def backend_pid(self) -> int:
        """The backend process id that the server reported when the connection was opened."""

    @property
    def obstacle(self) -> str:
        """A message that explains why the connection is currently unusable, and how to fix it. Empty if it is usable.

        A usable connection can run statements and confirm their results.
        """
        return ""

    def drain(self) -> None:  # noqa: B027 - most libraries never leave a statement running
        """Wait briefly for a statement that an interrupt has left running, and discard its result."""

    @abstractmethod
    def begin(self, gid: str) -> None:
        """Begin a transaction with the connection's isolation level, even in autocommit mode."""

    @abstractmethod
    def execute(self, *statements: str) -> Rows:
        """Run statements in the open transaction, in one round trip if possible. Return the last statement's rows."""

    @abstractmethod
    def end(self, *statements: str) -> None:
        """Run `statements`. The last statement must end the open transaction. The caller must then call `release`."""

    @abstractmethod
    def release(self) -> None:
        """Roll back the transaction that `begin` started if it is still open, and restore the connection's settings.
        This method is idempotent, and does nothing on a closed connection."""

    @abstractmethod
    def transact(self, *statements: str) -> Rows:
        """Run statements in a new transaction on an idle connection, and commit. Return the last statement's rows."""

    @abstractmethod
    def finish(self, gid: str, commit: bool) -> None:
        """Run COMMIT PREPARED or ROLLBACK PREPARED on an idle connection."""

    @abstractmethod
    def cancelled_waits(self) -> AbstractContextManager[list[str]]:
        """Return a context manager that collects server warnings about cancelled waits, and yields them as a list.

        The server sends such a warning if it is interrupted while waiting for a synchronous standby.

        The list is complete once the context has exited.
        """


def literal(text: str) -> str:
    """Quote a string, independently of `standard_conforming_strings`."""
    return "E'" + text.replace("\\", "\\\\").replace("'", "''") + "'"
