"""The participant for a PostgreSQL connection in marker mode, in which a row in a decision table decides the
outcome."""

from collections.abc import Mapping
from typing import Any
from weakref import WeakKeyDictionary

from coord._extensions.transactions.participants import postgresql
from coord._extensions.transactions.participants.base import Xid
from coord._extensions.transactions.participants.decision_table import CREATE, DecisionTable
from coord._extensions.transactions.participants.driver import literal
from coord._extensions.transactions.participants.driver_errors import sqlstate
from coord._logs.logs import Log
from coord._logs.warn_once import WarnOnce
from coord.errors import ConfigurationError, TransactionAborted

_log = Log("coord.transactions")
_warned = WarnOnce()

_NO_SUCH_SCHEMA, _NO_SUCH_TABLE, _READ_ONLY = "3F000", "42P01", "25006"
#: Another connection created the table at the same moment.
_CREATED_TWICE = ("23505", "42P07", "42710")
#: The key of the advisory lock under which the table is created: "coord_db" in ASCII.
_CREATION_LOCK = 0x636F6F72645F6462
#: The message of a failed check.
_EXISTS = "coord: harmless, another connection has created the decision table"
_TABLES = "pg_class WHERE relname = 'coord_decisions' AND relkind IN ('r', 'p') AND relpersistence = 'p'"
_SERVER_PROCESS = "extract(epoch FROM pg_postmaster_start_time()) || '.' || current_database()"

#: The schema in which each connection last found the only decision table.
_schemas: WeakKeyDictionary[Any, str] = WeakKeyDictionary()


class Marked(postgresql.PostgresTransaction, DecisionTable):
    """A participant that uses a decision table. A database has one such table, regardless of `search_path`."""

    #: The schema of the table, quoted.
    _schema = "public"
    _is_marked = False

    def identity(self) -> str:
        self._check_idle()
        try:
            if (schema := _schemas.get(self._driver.connection)) and self._read_identity(schema):
                return self._identity
            if not self._find_table():
                self._create_table()
            return self._identify()
        except Exception as error:
            if sqlstate(error) in (postgresql.NO_PERMISSION, _NO_SUCH_SCHEMA, _READ_ONLY):
                raise self._unusable(str(error).partition("\n")[0]) from error
            raise

    def check_recovery(self) -> None:
        super().check_recovery()
        self.identity()
        allowed = " AND ".join(f"has_table_privilege('coord_decisions', '{verb}')" for verb in ("INSERT", "DELETE"))
        if not self._read(f"SELECT '' WHERE {allowed} AND current_setting('transaction_read_only') = 'off'"):
            raise self._unusable("recovery cannot insert and delete rows")

    def prepared_ages(self) -> Mapping[Xid, float]:
        return {}

    def mark(self, id: str) -> None:
        # Without reading the table: at SERIALIZABLE, that would conflict with every other transaction's row.
        insert = f"INSERT INTO {self._table} VALUES ({literal(id)}, 'commit') ON CONFLICT DO NOTHING"
        if not self._change(insert):
            raise TransactionAborted("recovery has already aborted it", True)
        self._is_marked = True

    def tpc_commit(self, xid: Xid | None = None) -> None:
        if not self._is_marked:
            super().tpc_commit()
            return
        self.tpc_prepare()
        with self._replicated():
            self._end("COMMIT")

    def release(self, committed: bool) -> None:
        self._is_marked = False
        super().release(committed)

    def decide(self, id: str) -> bool:
        committed = super().decide(id)
        if committed:
            # After a cancelled wait or a restart, the row is visible before the standby has it. The standby receives
            # the WAL in order, so a later write that it confirms proves that it has the row.
            probe = literal(f"{id}/probe")
            self._write_all(
                f"INSERT INTO coord_decisions VALUES ({probe}, 'probe')",
                f"DELETE FROM coord_decisions WHERE id = {probe}",
            )
        return committed

    @property
    def _table(self) -> str:
        return f"{self._schema}.coord_decisions"

    def _read_identity(self, schema: str) -> bool:
        """Read the database's identity in one round trip, and return whether it was found.

        The query uses the decision table in `schema`, which is the table that this connection used last.
        """
        self._schema = schema
        query = f"SELECT outcome, {_SERVER_PROCESS} || '.' || tableoid FROM {self._table}"
        try:
            rows = self._driver.transact(postgresql.READ_COMMITTED, f"{query} WHERE id = 'identity'")
        except Exception as error:
            if sqlstate(error) != _NO_SUCH_TABLE:
                raise
            return False
        if rows:
            [(self._identity, place)] = rows
            self._expect(place)
        return bool(rows)

    def _find_table(self) -> bool:
        """Find the decision table in any schema. If there are several tables, prefer the table on the `search_path`,
        followed by the table in `public`."""
        rows = self._driver.transact(
            f"SELECT relnamespace::regnamespace::text, pg_table_is_visible(oid)::text, {_SERVER_PROCESS} || '.' || oid "
            f"FROM {_TABLES}"
        )
        if not rows:
            return False
        schema, visible, place = max(rows, key=lambda row: (row[1] == "true", row[0] == "public"))
        if len(rows) == 1:
            _schemas[self._driver.connection] = schema
        else:
            schemas = ", ".join(sorted(row[0] for row in rows))
            if visible != "true" and schema != "public":
                raise ConfigurationError(
                    f"Cannot choose a decision table. The schemas {schemas} each have a coord_decisions table, and "
                    "none is on the search_path. When no transaction is in doubt, drop all but one of the tables."
                )
            _warn_of_several_tables(schemas)
        self._schema = schema
        self._expect(place)
        return True

    def _expect(self, place: str) -> None:
        """Set the SQL condition that detects a switch to another database. Later transactions check this condition.

        The condition compares the server process and the table's OID. It cannot use the identity row, because `mark`
        must not read the table.
        """
        oid = f"to_regclass({literal(self._table)})::oid"
        self._wrong_database = f"{_SERVER_PROCESS} || '.' || {oid} IS DISTINCT FROM {literal(place)}"

    def _create_table(self) -> None:
        """Create the table in `public`, or else in the current schema. Since PostgreSQL 15, only the database's owner
        can create tables in `public` by default."""
        allowed = self._driver.transact(
            "SELECT oid::regnamespace::text FROM pg_namespace WHERE nspname IN ('public', current_schema()) "
            "AND has_schema_privilege(oid, 'CREATE') ORDER BY nspname <> 'public'"
        )
        self._schema = allowed[0][0] if allowed else "public"
        try:
            self._driver.transact(
                postgresql.READ_COMMITTED,
                f"SELECT pg_advisory_xact_lock({_CREATION_LOCK})",  # another role may choose another schema
                f"SELECT {postgresql.fail_if({_EXISTS: f'EXISTS (SELECT FROM {_TABLES})'})}",
                CREATE.replace("coord_decisions", self._table),
            )
        except Exception as error:
            if not postgresql.has_failed(error, _EXISTS) and sqlstate(error) not in _CREATED_TWICE:
                raise
        if not self._find_table():
            raise self._unusable("it is not an ordinary, logged table")

    def _unusable(self, why: str) -> ConfigurationError:
        return ConfigurationError(
            f"Cannot use the decision table {self._table}: {why}. Marker mode needs a writable connection, USAGE on "
            f"the schema, and the following setup: {CREATE.replace('coord_decisions', self._table)}; "
            f"GRANT SELECT, INSERT, DELETE ON {self._table} TO your_role"
        )

    def _read(self, sql: str, *parameters: str) -> list[Any]:
        rows = self._transact(f"SET LOCAL search_path = {self._schema}, pg_temp", _bind(sql, parameters))
        return [row[0] for row in rows]

    def _write(self, sql: str, *parameters: str) -> None:
        self._write_all(_bind(sql, parameters))

    def _write_all(self, *statements: str) -> None:
        with self._replicated():
            self._transact(
                f"SET LOCAL search_path = {self._schema}, pg_temp",
                # A paused coordinator may keep its row locked for any time, and recovery has other work.
                "SET LOCAL lock_timeout = '2s'",
                f"SELECT {postgresql.DURABLE}",
                *statements,
            )

    def _change(self, sql: str, *parameters: str) -> int:
        self._unchecked = False
        checks = f"SELECT {postgresql.fail_if(self._checks())}, {postgresql.DURABLE}"
        with self._refusals():
            return len(self._driver.execute(checks, f"{_bind(sql, parameters)} RETURNING ''::text"))


def _warn_of_several_tables(schemas: str) -> None:
    if _warned.is_first(schemas):
        _log.warning(
            "The schemas %s each have a table coord_decisions. A transaction can be recovered only if its table is on "
            "the search_path of a registered connection. When no transaction is in doubt, drop all but one of the "
            "tables.",
            schemas,
        )


def _bind(sql: str, parameters: tuple[str, ...]) -> str:
    first, *rest = sql.split("?", len(parameters))
    return first + "".join(literal(value) + part for value, part in zip(parameters, rest, strict=True))
