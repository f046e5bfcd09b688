"""Stores fencing tokens in a database table, through any DB-API 2 connection."""

import re
from collections.abc import Callable, Mapping, Sequence
from contextlib import AbstractContextManager, closing
from typing import Any

from coord._platform.interrupts import reraise_interrupt
from coord._text.strings import plain
from coord.errors import ConfigurationError

_TABLE = re.compile(r"[A-Za-z_][A-Za-z0-9_]*(\.[A-Za-z_][A-Za-z0-9_]*){0,2}")
_TABLE_LENGTH_MAX = 128
#: `accepted` is incremented on each acceptance, so that an UPDATE changes the row even if the token is the same. This
#: matters because MySQL counts changed rows, while other databases count matched rows.
SCHEMA = "{table} (resource {text} NOT NULL PRIMARY KEY, token BIGINT NOT NULL, accepted BIGINT NOT NULL)"
#: The placeholder syntax of each PEP 249 parameter style.
_PLACEHOLDERS: dict[str, Callable[[str, int], str]] = {
    "qmark": lambda name, position: "?",
    "numeric": lambda name, position: f":{position}",
    "named": lambda name, position: f":{name}",
    "format": lambda name, position: "%s",
    "pyformat": lambda name, position: f"%({name})s",
}
_BY_NAME = ("named", "pyformat")
#: The number of attempts. The second finds a row that another transaction inserted concurrently. The third covers the
#: case where that row was rolled back to a savepoint.
_ATTEMPTS = 3


def check_table_name(table: str) -> str:
    """Validate and return `table`, which is interpolated into SQL statements."""
    if not isinstance(table, str) or len(table) > _TABLE_LENGTH_MAX or not _TABLE.fullmatch(table):
        raise ConfigurationError(
            f"table={table!r} is not a valid table name. Use letters, digits and underscores, and do not start with a "
            f"digit. A schema prefix is allowed, and the total length is limited to {_TABLE_LENGTH_MAX} characters."
        )
    return plain(table)


class _Statement:
    """An SQL statement whose placeholders have been converted to the driver's `paramstyle`."""

    def __init__(self, template: str, paramstyle: str) -> None:
        self._names: list[str] = []
        self._by_name = paramstyle in _BY_NAME

        def mark(match: re.Match[str]) -> str:
            self._names.append(match[1])
            return _PLACEHOLDERS[paramstyle](match[1], len(self._names))

        self.text = re.sub(r"\{(\w+)\}", mark, template)

    def bind(self, values: Mapping[str, object]) -> Sequence[object] | Mapping[str, object]:
        if self._by_name:
            return {name: values[name] for name in self._names}
        return tuple(values[name] for name in self._names)


class TokenTable:
    """The SQL statements and token check for one table. Works with any DB-API connection, in the caller's
    transaction."""

    def __init__(self, table: str, paramstyle: str) -> None:
        if paramstyle not in _PLACEHOLDERS:
            raise ConfigurationError(
                f"paramstyle={paramstyle!r} is invalid. Pass the driver module's paramstyle, which must be one of "
                f"{', '.join(_PLACEHOLDERS)}."
            )
        self.name = check_table_name(table)
        self._update = _Statement(
            f"UPDATE {self.name} SET token = {{token}}, accepted = accepted + 1 "
            "WHERE resource = {resource} AND token <= {token}",
            paramstyle,
        )
        self._insert = _Statement(
            f"INSERT INTO {self.name} (resource, token, accepted) VALUES ({{resource}}, {{token}}, 1)", paramstyle
        )
        self._select = _Statement(f"SELECT token FROM {self.name} WHERE resource = {{resource}}", paramstyle)

    def advance(self, connection: Any, resource: str, token: int) -> int:
        """Implement `TokenStore.advance`. The first statement is a write, so that it locks the row.

        Only the UPDATE can accept a token, because a SELECT may read an older token from the transaction's snapshot.
        """
        values = {"resource": resource, "token": token}
        found: int | None = None
        failure: Exception | None = None
        for _ in range(_ATTEMPTS):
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
            cursor.execute(self._update.text, self._update.bind(values))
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
        execute_statement(connection, "SAVEPOINT coord_fence")
        failure: Exception | None = None
        try:
            with closing(connection.cursor()) as cursor:
                cursor.execute(self._insert.text, self._insert.bind(values))
        except Exception as error:
            reraise_interrupt(error)
            # Match by name, because every driver has its own class and not all raise IntegrityError for a duplicate. A
            # deadlock, lost connection or serialization failure ends the transaction, so it must reach the caller.
            if any(kind.__name__ == "OperationalError" for kind in type(error).__mro__):
                raise
            failure = error
        if failure is not None:
            try:
                execute_statement(connection, "ROLLBACK TO SAVEPOINT coord_fence")
            except Exception as error:
                reraise_interrupt(error)
                # The database has rolled back the whole transaction, including its earlier statements.
                raise failure from error
        execute_statement(connection, "RELEASE SAVEPOINT coord_fence")
        return failure


def _first(row: Any) -> int:
    """Return the only column of `row`, which may be a sequence, a dict or a plain value."""
    if isinstance(row, Mapping):
        return int(row["token"])
    return row if isinstance(row, int) else int(row[0])


def execute_statement(connection: Any, statement: str) -> None:
    with closing(connection.cursor()) as cursor:
        cursor.execute(statement)


class SqlStore:
    """Token storage in a table, accessed through a connection whose transactions the user manages."""

    def __init__(self, connection: Any, table: TokenTable) -> None:
        self._connection = connection
        self._table = table

    def advance(self, resource: str, token: int) -> int:
        return self._table.advance(self._connection, resource, token)

    def newest(self, resource: str) -> int:
        return self._table.select(self._connection, resource) or 0

    def writing(self, resource: str, token: int) -> AbstractContextManager[Any]:
        raise TypeError(
            "writing() is not available for a guard that was created from a connection. Call check() at the start of "
            "your own transaction, as in `with connection: guard.check(resource, token); connection.execute(...)`."
        )

    def describe(self) -> str:
        return f"in table {self._table.name} of a {type(self._connection).__module__} connection"
