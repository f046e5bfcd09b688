"""Stores fencing tokens in SQLite. The guard either uses the application's connection or opens the file itself."""

from __future__ import annotations

import os
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, closing, contextmanager
from typing import TYPE_CHECKING

from coord._features.fencing.sql import SCHEMA, SqlStore, TokenTable, execute_statement
from coord._features.fencing.store import reject_stale
from coord._settings.paths import expand_path
from coord.errors import ConfigurationError, Unavailable

if TYPE_CHECKING:
    import sqlite3


#: Seconds that a guard with its own SQLite connection waits while other connections lock the database.
TIMEOUT = 10.0
TIMEOUT_MAX = 86_400.0


class SqliteConnectionStore(SqlStore):
    """A variant of `SqlStore` for SQLite that also begins the transaction and creates the table."""

    def __init__(self, connection: sqlite3.Connection, table: str) -> None:
        super().__init__(connection, TokenTable(table, "qmark"))

    def advance(self, resource: str, token: int) -> int:
        connection = self._connection
        if not connection.in_transaction:
            # Unless `autocommit` is True or False, `isolation_level` applies.
            autocommit = getattr(connection, "autocommit", -1)
            if autocommit is True or (autocommit is not False and connection.isolation_level is None):
                raise ConfigurationError(
                    "this connection is in autocommit mode and no transaction is open, so the check and the write "
                    "would not be atomic. Execute BEGIN IMMEDIATE first, or connect with neither isolation_level=None "
                    "nor autocommit=True."
                )
        with _locked_is_unavailable("The database", "Roll back and retry, calling check() before any read"):
            if not connection.in_transaction:
                execute_statement(connection, "BEGIN IMMEDIATE")
            return _advance_in_sqlite(self._table, connection, resource, token)

    def newest(self, resource: str) -> int:
        with _locked_is_unavailable("The database", "Retry the call"):
            return _newest_in_sqlite(self._table, self._connection, resource)


class SqliteFileStore:
    """Token storage in an SQLite file. Each use opens a new connection, so it is thread-safe and fork-safe."""

    def __init__(self, path: str | os.PathLike[str], table: str, timeout: float) -> None:
        if os.fspath(path) in ("", ":memory:"):
            raise ConfigurationError(
                f"database={os.fspath(path)!r} would open a separate database for each connection. Use FenceGuard(), "
                "or pass a connection."
            )
        if not isinstance(timeout, (int, float)) or isinstance(timeout, bool):
            raise TypeError(f"timeout must be a number of seconds, not {type(timeout).__name__}")
        if not 0 <= timeout <= TIMEOUT_MAX:
            raise ConfigurationError(
                f"timeout={timeout!r} is invalid. Pass a number of seconds from 0 to {TIMEOUT_MAX:g}. The default is "
                f"{TIMEOUT:g}."
            )
        #: An absolute path, so that it is not affected by a change of the working directory.
        self._path = os.path.abspath(expand_path(path))
        self._timeout = timeout
        self._table = TokenTable(table, "qmark")

    def _open(self) -> closing[sqlite3.Connection]:
        import sqlite3

        return closing(sqlite3.connect(self._path, timeout=self._timeout, isolation_level=None))

    def _waiting(self) -> AbstractContextManager[None]:
        return _locked_is_unavailable(f"After waiting {self._timeout:g} s, {self._path}", "Retry the call")

    @contextmanager
    def _transaction(self) -> Iterator[sqlite3.Connection]:
        """Yield a connection in a new transaction. The transaction commits on exit, or rolls back after an error."""
        with self._open() as connection:
            with self._waiting():
                connection.execute("BEGIN IMMEDIATE")
            yield connection
            if not connection.in_transaction:
                raise RuntimeError(
                    "the transaction was ended inside writing() by commit, rollback or executescript. Writes after "
                    "that point were not guarded."
                )
            with self._waiting():
                connection.execute("COMMIT")

    def advance(self, resource: str, token: int) -> int:
        with self._transaction() as connection:
            return _advance_in_sqlite(self._table, connection, resource, token)

    def newest(self, resource: str) -> int:
        with self._open() as connection, self._waiting():
            return _newest_in_sqlite(self._table, connection, resource)

    @contextmanager
    def writing(self, resource: str, token: int) -> Iterator[sqlite3.Connection]:
        with self._transaction() as connection:
            newest = _advance_in_sqlite(self._table, connection, resource, token)
            if newest > token:
                reject_stale(resource, token, newest)
            yield connection

    def describe(self) -> str:
        return f"in table {self._table.name} of {self._path}"


def _advance_in_sqlite(table: TokenTable, connection: sqlite3.Connection, resource: str, token: int) -> int:
    """Run `TokenTable.advance` in an open transaction, and create the table if it is missing.

    This does not check for the table first, because a transaction that has read cannot wait for the write lock.
    """
    if (newest := _unless_missing(lambda: table.advance(connection, resource, token))) is not None:
        return newest
    execute_statement(connection, "CREATE TABLE IF NOT EXISTS " + SCHEMA.format(table=table.name, text="VARCHAR(255)"))
    return table.advance(connection, resource, token)


def _newest_in_sqlite(table: TokenTable, connection: sqlite3.Connection, resource: str) -> int:
    return _unless_missing(lambda: table.select(connection, resource)) or 0


def _unless_missing(act: Callable[[], int | None]) -> int | None:
    """Return the result of `act`, or None if the table does not exist."""
    import sqlite3

    try:
        return act()
    except sqlite3.OperationalError as error:
        if not str(error).startswith("no such table"):
            raise
        return None


@contextmanager
def _locked_is_unavailable(what: str, remedy: str) -> Iterator[None]:
    import sqlite3

    try:
        yield
    except sqlite3.OperationalError as error:
        # "database is locked", "database table is locked" and so on
        if "locked" not in str(error):
            raise
        raise Unavailable(
            f"{what} is in use by another connection, so nothing was written. {remedy}. SQLite error: {error}"
        ) from error
