"""The resource's side of fencing: it stores the newest token for each resource and rejects older tokens.

A lock is a lease, so its holder may be paused past the end of the lease and then write. Only the resource itself can
reject that write. It must accept a token only if the token is at least the newest seen, and store the token atomically
with the write. `docs/guides/fencing.md` shows how to do this with or without a guard.

A guard decides by tokens alone, and needs no coordinator, clock or network. `sqlite3` is imported only by the functions
that use it.
"""

from __future__ import annotations

import os
import re
import threading
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import AbstractContextManager, closing, contextmanager
from typing import TYPE_CHECKING, Any, NoReturn, Protocol

from coord.errors import ConfigurationError, StaleToken, Unavailable
from coord.system.paths import expand_path
from coord.system.texts import plain

if TYPE_CHECKING:
    import sqlite3

RESOURCE_BYTES_MAX = 255
#: Tokens fit in a signed BIGINT, which every database supports.
TOKEN_MAX = 2**63 - 1
#: Seconds that a guard with its own SQLite connection waits while other connections lock the database.
TIMEOUT = 10.0
TIMEOUT_MAX = 86_400.0

_TABLE = re.compile(r"[A-Za-z_][A-Za-z0-9_]*(\.[A-Za-z_][A-Za-z0-9_]*){0,2}")
_TABLE_LENGTH_MAX = 128
#: `accepted` is incremented on each acceptance, so that an UPDATE changes the row even if the token is the same. This
#: matters because MySQL counts changed rows, while other databases count matched rows.
_SCHEMA = "{table} (resource {text} NOT NULL PRIMARY KEY, token BIGINT NOT NULL, accepted BIGINT NOT NULL)"
#: The placeholder syntax of each PEP 249 parameter style.
_MARKS: dict[str, Callable[[str, int], str]] = {
    "qmark": lambda name, position: "?",
    "numeric": lambda name, position: f":{position}",
    "named": lambda name, position: f":{name}",
    "format": lambda name, position: "%s",
    "pyformat": lambda name, position: f"%({name})s",
}
_BY_NAME = ("named", "pyformat")
#: The number of attempts. The second finds a row that another transaction inserted concurrently. The third covers the
#: case where that row was rolled back to a savepoint.
_LOOKS = 3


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

    __slots__ = ("_memory",)

    def __init__(self) -> None:
        self._memory: _Memory = _InProcess()

    @classmethod
    def sqlite(
        cls,
        database: str | os.PathLike[str] | sqlite3.Connection,
        table: str = "coord_fence",
        *,
        timeout: float | None = None,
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
        import sqlite3

        guard = cls()
        if isinstance(database, sqlite3.Connection):
            if timeout is not None:
                raise ConfigurationError("timeout cannot be used with a connection. Pass it to sqlite3.connect().")
            guard._memory = _SqliteConnection(database, table)
        elif isinstance(database, (str, os.PathLike)):
            guard._memory = _SqliteFile(database, table, TIMEOUT if timeout is None else timeout)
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
        guard._memory = _Sql(connection, _Table(table, paramstyle))
        return guard

    @staticmethod
    def schema(table: str = "coord_fence", *, text: str = "VARCHAR(255)") -> str:
        """Return the CREATE TABLE statement for the table that `FenceGuard.sql` needs.

        `text` is the type of the resource column, and must be case-sensitive. On MySQL, use "VARBINARY(255)".
        """
        if not re.fullmatch(r"[A-Za-z]+( ?\([0-9]+\))?", text):
            raise ConfigurationError(f"text={text!r} is invalid. Pass a column type, such as 'VARCHAR(255)'.")
        return "CREATE TABLE " + _SCHEMA.format(table=_checked_table(table), text=text)

    def accept(self, resource: str, token: int) -> bool:
        """Store `token` and return True, unless a newer token has already been accepted for `resource`.

        With a connection, the update is part of its transaction and is rolled back with it. An in-memory guard blocks
        only while another thread is in `writing` for this resource. Raises Unavailable, without writing anything, if
        other connections keep an SQLite database locked.
        """
        resource, token = _checked(resource, token)
        return self._memory.raise_to(resource, token) <= token

    def check(self, resource: str, token: int) -> None:
        """Check `token` like `accept`, but raise StaleToken instead of returning False."""
        resource, token = _checked(resource, token)
        newest = self._memory.raise_to(resource, token)
        if newest > token:
            _refuse(resource, token, newest)

    def newest(self, resource: str) -> int:
        """Return the newest token accepted for `resource`, or 0. Use this for monitoring only, as it does not fence."""
        return self._memory.newest(_checked(resource, 1)[0])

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
        return self._memory.writing(*_checked(resource, token))

    def __repr__(self) -> str:
        return f"<coord.FenceGuard {self._memory.describe()}>"


class _Memory(Protocol):
    """The token storage of a guard. Arguments have already been validated."""

    def raise_to(self, resource: str, token: int) -> int:
        """Store `token` unless a newer token is stored. Return `token` if it was accepted, or a greater token if
        not."""
        ...

    def newest(self, resource: str) -> int: ...

    def writing(self, resource: str, token: int) -> AbstractContextManager[Any]: ...

    def describe(self) -> str: ...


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


def _checked_table(table: str) -> str:
    """Validate and return `table`, which is interpolated into SQL statements."""
    if not isinstance(table, str) or len(table) > _TABLE_LENGTH_MAX or not _TABLE.fullmatch(table):
        raise ConfigurationError(
            f"table={table!r} is not a valid table name. Use letters, digits and underscores, and do not start with a "
            f"digit. A schema prefix is allowed, and the total length is limited to {_TABLE_LENGTH_MAX} characters."
        )
    return plain(table)


def _refuse(resource: str, token: int, newest: int) -> NoReturn:
    raise StaleToken(
        f"Cannot write to {resource!r}: token {token} is stale, and the newest token is {newest}. Nothing was written. "
        "Another holder has the lock now. Stop the protected work.",
        resource=resource,
        token=token,
        newest=newest,
    )


class _Seen:
    """The newest token of one resource, in memory."""

    __slots__ = ("lock", "token")

    def __init__(self) -> None:
        self.token = 0
        #: Held while the token is compared, and throughout `writing`.
        self.lock = threading.RLock()


class _InProcess:
    """Thread-safe token storage in a dict."""

    def __init__(self) -> None:
        self._lock = threading.RLock()
        self._seen: dict[str, _Seen] = {}

    def _of(self, resource: str) -> _Seen:
        with self._lock:
            return self._seen.setdefault(resource, _Seen())

    def raise_to(self, resource: str, token: int) -> int:
        seen = self._of(resource)
        with seen.lock:
            seen.token = max(seen.token, token)
            return seen.token

    def newest(self, resource: str) -> int:
        seen = self._seen.get(resource)
        return seen.token if seen is not None else 0

    @contextmanager
    def writing(self, resource: str, token: int) -> Iterator[None]:
        with self._of(resource).lock:
            newest = self.raise_to(resource, token)
            if newest > token:
                _refuse(resource, token, newest)
            yield

    def describe(self) -> str:
        return "in memory"


class _Statement:
    """A statement with its parameters written in the driver's style."""

    def __init__(self, template: str, paramstyle: str) -> None:
        self._names: list[str] = []
        self._by_name = paramstyle in _BY_NAME

        def mark(match: re.Match[str]) -> str:
            self._names.append(match[1])
            return _MARKS[paramstyle](match[1], len(self._names))

        self.text = re.sub(r"\{(\w+)\}", mark, template)

    def bind(self, values: Mapping[str, object]) -> Sequence[object] | Mapping[str, object]:
        if self._by_name:
            return {name: values[name] for name in self._names}
        return tuple(values[name] for name in self._names)


class _Table:
    """The SQL statements and token check for one table. Works with any DB-API connection, in the caller's
    transaction."""

    def __init__(self, table: str, paramstyle: str) -> None:
        if paramstyle not in _MARKS:
            raise ConfigurationError(
                f"paramstyle={paramstyle!r} is invalid. Pass the driver module's paramstyle, which must be one of "
                f"{', '.join(_MARKS)}."
            )
        self.name = _checked_table(table)
        self._raise = _Statement(
            f"UPDATE {self.name} SET token = {{token}}, accepted = accepted + 1 "
            "WHERE resource = {resource} AND token <= {token}",
            paramstyle,
        )
        self._insert = _Statement(
            f"INSERT INTO {self.name} (resource, token, accepted) VALUES ({{resource}}, {{token}}, 1)", paramstyle
        )
        self._select = _Statement(f"SELECT token FROM {self.name} WHERE resource = {{resource}}", paramstyle)

    def raise_to(self, connection: Any, resource: str, token: int) -> int:
        """Implement `_Memory.raise_to`. The first statement is a write, so that it locks the row.

        Only the UPDATE can accept a token, because a SELECT may read an older token from the transaction's snapshot.
        """
        values = {"resource": resource, "token": token}
        found: int | None = None
        failure: Exception | None = None
        for _ in range(_LOOKS):
            if self._updated(connection, values):
                return token
            found = self.select(connection, resource)
            if found is not None and found > token:
                return found
            if found is None:
                failure = self._inserted(connection, values)
                if failure is None:
                    return token
            # Another transaction inserted the row concurrently, so the next attempt will find it.
        if found is None:
            assert failure is not None, "no row was found, and inserting one did not fail"
            raise failure
        # The UPDATE sees a newer token, which the transaction's snapshot hides from the SELECT.
        return token + 1

    def _updated(self, connection: Any, values: Mapping[str, object]) -> bool:
        with closing(connection.cursor()) as cursor:
            cursor.execute(self._raise.text, self._raise.bind(values))
            if cursor.rowcount < 0:
                raise ConfigurationError(
                    "This driver does not report how many rows an UPDATE affected (cursor.rowcount), so the guard "
                    "cannot check tokens. Roll back the transaction."
                )
            return bool(cursor.rowcount)

    def select(self, connection: Any, resource: str) -> int | None:
        with closing(connection.cursor()) as cursor:
            cursor.execute(self._select.text, self._select.bind({"resource": resource}))
            row = cursor.fetchone()
        return None if row is None else _first(row)

    def _inserted(self, connection: Any, values: Mapping[str, object]) -> Exception | None:
        """Insert the first row of a resource. Returns the exception if another transaction has inserted it first.

        PostgreSQL aborts a transaction at its first error, unless there is a savepoint to go back to.
        """
        _execute(connection, "SAVEPOINT coord_fence")
        failure: Exception | None = None
        try:
            with closing(connection.cursor()) as cursor:
                cursor.execute(self._insert.text, self._insert.bind(values))
        except Exception as error:
            # Match by name, because every driver has its own class and not all raise IntegrityError for a duplicate. A
            # deadlock, lost connection or serialization failure ends the transaction, so it must reach the caller.
            if any(kind.__name__ == "OperationalError" for kind in type(error).__mro__):
                raise
            failure = error
        if failure is not None:
            try:
                _execute(connection, "ROLLBACK TO SAVEPOINT coord_fence")
            except Exception as error:
                # The database has rolled back the whole transaction, including its earlier statements.
                raise failure from error
        _execute(connection, "RELEASE SAVEPOINT coord_fence")
        return failure


def _first(row: Any) -> int:
    """Return the only column of `row`, which may be a sequence, a dict or a plain value."""
    if isinstance(row, Mapping):
        return int(row["token"])
    return row if isinstance(row, int) else int(row[0])


def _execute(connection: Any, statement: str) -> None:
    with closing(connection.cursor()) as cursor:
        cursor.execute(statement)


class _Sql:
    """Token storage in a table, accessed through a connection whose transactions the user manages."""

    def __init__(self, connection: Any, table: _Table) -> None:
        self._connection = connection
        self._table = table

    def raise_to(self, resource: str, token: int) -> int:
        return self._table.raise_to(self._connection, resource, token)

    def newest(self, resource: str) -> int:
        return self._table.select(self._connection, resource) or 0

    def writing(self, resource: str, token: int) -> AbstractContextManager[Any]:
        raise TypeError(
            "writing() is not available for a guard that was created from a connection. Call check() at the start of "
            "your own transaction, as in `with connection: guard.check(resource, token); connection.execute(...)`."
        )

    def describe(self) -> str:
        return f"in table {self._table.name} of a {type(self._connection).__module__} connection"


class _SqliteConnection(_Sql):
    """A variant of `_Sql` for SQLite that also begins the transaction and creates the table."""

    def __init__(self, connection: sqlite3.Connection, table: str) -> None:
        super().__init__(connection, _Table(table, "qmark"))

    def raise_to(self, resource: str, token: int) -> int:
        connection = self._connection
        if not connection.in_transaction:
            # `autocommit` was added in Python 3.12. Unless it is True or False, `isolation_level` applies.
            autocommit = getattr(connection, "autocommit", -1)
            if autocommit is True or (autocommit is not False and connection.isolation_level is None):
                raise ConfigurationError(
                    "this connection is in autocommit mode and no transaction is open, so the check and the write "
                    "would not be atomic. Execute BEGIN IMMEDIATE first, or connect without isolation_level=None "
                    "and autocommit=True."
                )
        with _locked_is_unavailable("The database", "Roll back and retry, calling check() before any read"):
            if not connection.in_transaction:
                _execute(connection, "BEGIN IMMEDIATE")
            return _raise_in_sqlite(self._table, connection, resource, token)

    def newest(self, resource: str) -> int:
        with _locked_is_unavailable("The database", "Retry the call"):
            return _newest_in_sqlite(self._table, self._connection, resource)


class _SqliteFile:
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
        self._table = _Table(table, "qmark")

    def _open(self) -> closing[sqlite3.Connection]:
        import sqlite3

        return closing(sqlite3.connect(self._path, timeout=self._timeout, isolation_level=None))

    def _waiting(self) -> AbstractContextManager[None]:
        return _locked_is_unavailable(f"After waiting {self._timeout:g} s, {self._path}", "Retry the call")

    @contextmanager
    def _begun(self) -> Iterator[sqlite3.Connection]:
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

    def raise_to(self, resource: str, token: int) -> int:
        with self._begun() as connection:
            return _raise_in_sqlite(self._table, connection, resource, token)

    def newest(self, resource: str) -> int:
        with self._open() as connection, self._waiting():
            return _newest_in_sqlite(self._table, connection, resource)

    @contextmanager
    def writing(self, resource: str, token: int) -> Iterator[sqlite3.Connection]:
        with self._begun() as connection:
            newest = _raise_in_sqlite(self._table, connection, resource, token)
            if newest > token:
                _refuse(resource, token, newest)
            yield connection

    def describe(self) -> str:
        return f"in table {self._table.name} of {self._path}"


def _raise_in_sqlite(table: _Table, connection: sqlite3.Connection, resource: str, token: int) -> int:
    """Run `_Table.raise_to` in an open transaction, and create the table if it is missing.

    This does not check for the table first, because a transaction that has read cannot wait for the write lock.
    """
    if (newest := _unless_missing(lambda: table.raise_to(connection, resource, token))) is not None:
        return newest
    _execute(connection, "CREATE TABLE IF NOT EXISTS " + _SCHEMA.format(table=table.name, text="VARCHAR(255)"))
    return table.raise_to(connection, resource, token)


def _newest_in_sqlite(table: _Table, connection: sqlite3.Connection, resource: str) -> int:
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
        # Match "database is locked", "database table is locked" and so on, because error codes need Python 3.11.
        if "locked" not in str(error):
            raise
        raise Unavailable(
            f"{what} is in use by another connection, so nothing was written. {remedy}. SQLite error: {error}"
        ) from error
