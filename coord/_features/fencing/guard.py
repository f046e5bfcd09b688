"""`FenceGuard`, which validates its arguments and passes them to a token store."""

from __future__ import annotations

import os
import re
from contextlib import AbstractContextManager
from datetime import timedelta
from typing import TYPE_CHECKING, Any

from coord._durations import in_seconds
from coord._features.fencing.memory import MemoryStore
from coord._features.fencing.sql import SCHEMA, SqlStore, TokenTable, check_table_name
from coord._features.fencing.sqlite import TIMEOUT, SqliteConnectionStore, SqliteFileStore
from coord._features.fencing.store import TokenStore, reject_stale
from coord._features.running.recording import record_loss
from coord._platform import forks
from coord._text.strings import plain
from coord.errors import ConfigurationError

if TYPE_CHECKING:
    import sqlite3


RESOURCE_BYTES_MAX = 255
#: Tokens fit in a signed BIGINT, which every database supports.
TOKEN_MAX = 2**63 - 1


class FenceGuard:
    """Stores the newest fencing token of each resource, and rejects older tokens.

    `FenceGuard()` keeps tokens in memory until the process exits. Use it for a resource that only this process writes
    to. `FenceGuard.sqlite` and `FenceGuard.sql` store tokens in the database that they protect.

    The same token is accepted any number of times. Tokens are never deleted, so each resource costs one row or dict
    entry. An in-memory or path-based guard is thread-safe. A connection-based guard can be used wherever its connection
    can.

    A resource is a str of 1 to 255 bytes in UTF-8, and a token is an int from 1 to 2**63 - 1. Other values raise
    TypeError or ValueError.
    """

    __slots__ = ("_store",)

    def __init__(self) -> None:
        self._store: TokenStore = MemoryStore()

    @classmethod
    def sqlite(
        cls,
        database: str | os.PathLike[str] | sqlite3.Connection,
        table: str = "coord_fence",
        *,
        timeout: float | timedelta | None = None,
    ) -> FenceGuard:
        """Create a guard that stores tokens in `table` of an SQLite database. The table is created on first use.

        If `database` is a connection, checks run in its transaction, so the check and the write are atomic. The guard
        begins a transaction if none is open, but never commits or rolls back. Make the check the first statement of the
        transaction. After a read, SQLite may fail the check immediately if another process is writing, regardless of
        the connection's timeout. A connection in autocommit mode is rejected unless a transaction is open.

        If `database` is a path, `accept` and `check` run in their own transactions, so a newer holder may write between
        the check and your write. Use `writing` to close that gap. `timeout` limits the wait for other processes, and
        defaults to 10 seconds. It must be None for a connection, which has its own timeout.

        Raises ConfigurationError for an invalid table name, path or timeout. Does no I/O.
        """
        with forks.importing("sqlite3"):
            import sqlite3

        guard = cls()
        if isinstance(database, sqlite3.Connection):
            if timeout is not None:
                raise ConfigurationError("timeout cannot be used with a connection. Pass it to sqlite3.connect().")
            guard._store = SqliteConnectionStore(database, table)
        elif isinstance(database, (str, os.PathLike)):
            guard._store = SqliteFileStore(database, table, TIMEOUT if timeout is None else in_seconds(timeout))
        else:
            raise TypeError(
                f"database must be a path or a sqlite3.Connection, not {type(database).__name__}. "
                "Use FenceGuard.sql() for other drivers."
            )
        return guard

    @classmethod
    def sql(cls, connection: Any, *, paramstyle: str, table: str = "coord_fence") -> FenceGuard:
        """Create a guard that stores tokens through a DB-API 2 (PEP 249) connection. `table` must exist (see `schema`).

        `paramstyle` is the driver's parameter style, such as `psycopg.paramstyle`. Checks run in the connection's
        transaction, which the guard never commits or rolls back. In autocommit mode, you must begin a transaction
        first. The first use of a resource also needs SAVEPOINT, which PostgreSQL, MySQL, MariaDB and SQLite support. To
        avoid this, insert the resource's row with token 0 in advance.

        Raises ConfigurationError for an invalid table name or style. Does no I/O. The driver's exceptions propagate
        unchanged. Roll back after one, and retry the transaction if it was a deadlock or a serialization failure.
        """
        guard = cls()
        guard._store = SqlStore(connection, TokenTable(table, paramstyle))
        return guard

    @staticmethod
    def schema(table: str = "coord_fence", *, text: str = "VARCHAR(255)") -> str:
        """Return the CREATE TABLE statement for the table that `FenceGuard.sql` needs.

        `text` is the type of the resource column, and must be case-sensitive. On MySQL, use "VARBINARY(255)".
        """
        if not re.fullmatch(r"[A-Za-z]+( ?\([0-9]+\))?", text):
            raise ConfigurationError(f"text={text!r} is invalid. Pass a column type, such as 'VARCHAR(255)'.")
        return "CREATE TABLE " + SCHEMA.format(table=check_table_name(table), text=text)

    def accept(self, resource: str, token: int) -> bool:
        """Store `token` and return True, unless a newer token has already been accepted for `resource`.

        With a connection, the update is part of its transaction and is rolled back with it. An in-memory guard blocks
        only while another thread is in `writing` for this resource. Raises Unavailable, without writing anything, if
        other connections keep an SQLite database locked.
        """
        resource, token = _checked(resource, token)
        if not (is_accepted := self._store.advance(resource, token) <= token):
            record_loss()
        return is_accepted

    def check(self, resource: str, token: int) -> None:
        """Check `token` like `accept`, but raise StaleToken instead of returning False."""
        resource, token = _checked(resource, token)
        newest = self._store.advance(resource, token)
        if newest > token:
            reject_stale(resource, token, newest)

    def newest(self, resource: str) -> int:
        """Return the newest token accepted for `resource`, or 0. Use this for monitoring only, as it does not fence."""
        return self._store.newest(_checked(resource, 1)[0])

    def writing(self, resource: str, token: int) -> AbstractContextManager[Any]:
        """Check `token` and write atomically: `with guard.writing("reports", hold.token) as connection: ...`.

        With an SQLite path, this takes the database's write lock (BEGIN IMMEDIATE), checks the token, yields the
        connection, and commits on exit. An exception rolls everything back. No other connection can write in the
        meantime, so do not nest these blocks. Committing or rolling back inside the block raises RuntimeError on exit.
        Note that `executescript` commits.

        An in-memory guard yields None, and blocks other threads' checks of this resource until the block ends. The
        token stays accepted after an exception.

        Raises StaleToken before the block is entered, and Unavailable in the same cases as `accept`. Raises TypeError
        for a connection-based guard, because the caller manages its transactions.
        """
        return self._store.writing(*_checked(resource, token))

    def __repr__(self) -> str:
        return f"<coord.FenceGuard {self._store.describe()}>"


def _checked(resource: str, token: int) -> tuple[str, int]:
    if not isinstance(resource, str):
        raise TypeError(f"resource must be a str, not {type(resource).__name__}")
    # `encode` raises ValueError for lone surrogates, which no database can store.
    if not 1 <= len(resource.encode()) <= RESOURCE_BYTES_MAX:
        raise ValueError(f"resource must be 1 to {RESOURCE_BYTES_MAX} bytes long, not {len(resource.encode())}")
    if not isinstance(token, int) or isinstance(token, bool):
        raise TypeError(f"token must be an int, not {type(token).__name__}")
    if not 1 <= token <= TOKEN_MAX:
        raise ValueError(f"token must be between 1 and 2**63 - 1, not {token}")
    return plain(resource), int(token)
