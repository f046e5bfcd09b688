"""A PostgreSQL connection as a participant: recoverable by PREPARE TRANSACTION, or markable.

Behind a pooler, each transaction of a connection may reach another session, or another server. So settings are local to
a transaction, and each transaction checks that it runs in the database that `identity` found.
"""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import Iterable, Iterator, Mapping
from contextlib import contextmanager
from functools import cache
from typing import Any
from weakref import WeakKeyDictionary

from coord.errors import ConfigurationError, HeuristicMixed, TransactionAborted
from coord.system.logs import Log
from coord.transactions.participants.base import (
    FORMAT_ID,
    RECOVERABLE,
    BestEffort,
    Xid,
    ended_early,
    in_transaction,
)
from coord.transactions.participants.decision_table import CREATE, DecisionTable
from coord.transactions.participants.driver import FAILED, IDLE, IN_TRANSACTION, Driver, Rows, literal
from coord.transactions.participants.driver_errors import may_pass, sqlstate

_log = Log("coord.transactions")

_NO_SUCH_TRANSACTION, _NO_PERMISSION, _NO_SUCH_SCHEMA, _READ_ONLY = "42704", "42501", "3F000", "25006"
_TRANSACTION_FAILED, _NO_SUCH_TABLE, _NOT_A_NUMBER = "25P02", "42P01", "22P02"
#: Another connection created the table at the same moment.
_CREATED_TWICE = ("23505", "42P07", "42710")
#: Classes of errors that leave the outcome of a commit open: the connection or the server ended, or its disk failed.
_UNCERTAIN = ("08", "53", "57", "58", "XX", "40003")
#: The messages of failed checks. The server makes the checks, so they need no round trip and stop the next statement.
_ENDED = "coord: the transaction ended within its block"
_MOVED = "coord: the connection leads to another database"
_OTHER_ROLE = "coord: harmless, the role is reset before PREPARE"

#: A local setting that disappears with the transaction. A savepoint would forbid SET TRANSACTION in the block.
_BRANCH = "current_setting('coord.branch', true)"
#: Makes the commit wait for the disk and for a synchronous standby, and lets the warning of a cancelled wait through.
_DURABLE = (
    "CASE WHEN current_setting('synchronous_commit') IN ('off', 'local') "
    "THEN set_config('synchronous_commit', 'on', true) END, "
    "CASE WHEN current_setting('client_min_messages') = 'error' "
    "THEN set_config('client_min_messages', 'warning', true) END"
)
#: At SERIALIZABLE, reading the decision table would conflict with the transactions that insert into it.
_READ_COMMITTED = "SET TRANSACTION ISOLATION LEVEL READ COMMITTED"
_SERVER_PROCESS = "extract(epoch FROM pg_postmaster_start_time()) || '.' || current_database()"

#: The last identity of each connection's database, which can prepare.
_identities: WeakKeyDictionary[Any, str] = WeakKeyDictionary()
#: The schema in which each connection last found the only decision table.
_schemas: WeakKeyDictionary[Any, str] = WeakKeyDictionary()


class _Transaction(ABC):
    """A transaction with a one-phase commit."""

    _xid: Xid

    def __init__(self, driver: Driver) -> None:
        self._driver = driver
        #: An SQL condition that holds in any database but the one that `identity` found.
        self._elsewhere = "false"
        #: The session's role when the transaction began.
        self._role = "none"
        #: The block may have ended the transaction, and that is not checked yet.
        self._unchecked = False

    @abstractmethod
    def identity(self) -> str:
        """Return the identity, and set `_elsewhere`."""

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
        self._driver.begin(_gid(xid))
        # Neither statement takes a snapshot, so the block can still choose its isolation level.
        [(self._role,)] = self._driver.execute(f"SET LOCAL coord.branch = {literal(_gid(xid))}", "SHOW role")
        self._unchecked = True

    def tpc_prepare(self) -> None:
        if self._driver.closed:
            raise TransactionAborted(f"the connection to {self._xid.bqual!r} was closed or lost within the block", True)
        if self._driver.obstacle:
            raise TransactionAborted(self._driver.obstacle)
        if self._driver.status == IDLE:
            self._unchecked = False
            raise ended_early(self._xid)
        if self._driver.status == FAILED:
            raise _failed_statement(self._xid)

    def tpc_commit(self, xid: Xid | None = None) -> None:
        _Transaction.tpc_prepare(self)
        self._end(f"SELECT {_fail_if(self._checks())}", "COMMIT")

    def tpc_rollback(self, xid: Xid | None = None) -> None:
        unchecked, self._unchecked = self._unchecked, False
        try:
            if unchecked and self._has_ended():
                raise ended_early(self._xid)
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
            return self._driver.execute(f"SELECT {_BRANCH}") != [(_gid(self._xid),)]
        except Exception as error:
            if sqlstate(error) == _TRANSACTION_FAILED:
                return False
            raise

    def _checks(self) -> dict[str, str]:
        """Return the conditions under which the open transaction must not commit, by their messages."""
        return {_ENDED: f"{_BRANCH} IS DISTINCT FROM {literal(_gid(self._xid))}", _MOVED: self._elsewhere}

    def _end(self, *statements: str) -> None:
        self._unchecked = False
        with self._refusals():
            self._driver.end(*statements)
        self._driver.release()  # now, because the callbacks of another participant may use this connection

    @contextmanager
    def _refusals(self) -> Iterator[None]:
        """Translate the errors by which the server reports that the transaction cannot commit."""
        try:
            yield
        except Exception as error:
            code = sqlstate(error)
            if _has_failed(error, _ENDED):
                raise ended_early(self._xid) from None
            if _has_failed(error, _MOVED):
                raise TransactionAborted(self._moved(), True) from error
            if not code or code.startswith(_UNCERTAIN) or self._driver.closed:
                raise
            raise TransactionAborted(f"{self._xid.bqual!r} refused: {error}".strip(), may_pass(error)) from error

    @contextmanager
    def _replicated(self) -> Iterator[None]:
        """Raise if the wait for a synchronous standby is cancelled, which the server reports as a success."""
        with self._driver.cancelled_waits() as cancelled:
            yield
        if cancelled:
            raise ConnectionError(
                "PostgreSQL's wait for its synchronous standby was cancelled, so a failover may lose this write. "
                "Check the standby."
            )

    def _moved(self) -> str:
        """Forget the cached identity, and return the message for the error."""
        _identities.pop(self._driver.connection, None)
        return (
            "The connection now leads to another database or decision table, as after a pooler has switched servers. "
            "The next attempt uses the new one."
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
            return self._driver.transact(_READ_COMMITTED, f"SELECT {_fail_if({_MOVED: self._elsewhere})}", *statements)
        except Exception as error:
            if _has_failed(error, _MOVED):
                raise ConnectionError(self._moved()) from error
            raise


class Prepared(_Transaction):
    """With PREPARE TRANSACTION."""

    guarantee = RECOVERABLE
    #: PREPARE TRANSACTION was sent, and not refused.
    _may_be_prepared = False

    def identity(self) -> str:
        self._check_idle()
        if not (identity := _identities.get(self._driver.connection)):
            [(identity, slots)] = self._driver.transact(
                "SELECT system_identifier || '.' || oid, current_setting('max_prepared_transactions') "
                "FROM pg_control_system(), pg_database WHERE datname = current_database()"
            )
            if slots == "0":
                raise ConfigurationError(
                    'This PostgreSQL cannot prepare transactions. Put the line "max_prepared_transactions = 100" into '
                    "postgresql.conf and restart it. Alternatively, in a two-phase commit without SQLite or another "
                    'marker, use mode="marker".'
                )
            _identities[self._driver.connection] = identity
        cluster, oid = identity.split(".")
        # A catalog's path contains the database's OID. A query on pg_database would slow every commit down.
        self._elsewhere = (
            f"(pg_control_system()).system_identifier <> {cluster} "
            f"OR strpos(pg_relation_filepath('pg_catalog.pg_class'), '/{oid}/') = 0"
        )
        return identity

    def tpc_prepare(self) -> None:
        super().tpc_prepare()
        self._unchecked, self._may_be_prepared = False, True
        try:
            with self._replicated(), self._refusals():
                self._prepare()
        except (TransactionAborted, HeuristicMixed):
            self._may_be_prepared = False
            raise
        self._driver.release()

    def _prepare(self) -> None:
        """Prepare under the session's role. Only the role that prepares a branch can finish it, and COMMIT PREPARED
        cannot follow a SET LOCAL ROLE."""
        role, prepare = literal(self._role), f"PREPARE TRANSACTION {literal(_gid(self._xid))}"
        checks = _fail_if({**self._checks(), _OTHER_ROLE: f"current_setting('role') <> {role}"})
        try:
            self._driver.end("SAVEPOINT coord", f"SELECT {checks}, {_DURABLE}", prepare)
        except Exception as error:
            if not _has_failed(error, _OTHER_ROLE):
                raise
            self._driver.end(
                "ROLLBACK TO coord",
                "SET CONSTRAINTS ALL IMMEDIATE",  # deferred triggers must run under the role of the block
                f"SELECT set_config('role', {role}, true), {_DURABLE}",
                prepare,
            )

    def tpc_commit(self, xid: Xid | None = None) -> None:
        if xid is None and not self._may_be_prepared:
            super().tpc_commit()
        else:
            self._finish(_gid(xid or self._xid), commit=True)

    def tpc_rollback(self, xid: Xid | None = None) -> None:
        super().tpc_rollback()
        if xid is not None or self._may_be_prepared:
            self._finish(_gid(xid or self._xid), commit=False)

    def tpc_recover(self) -> Iterable[Xid]:
        return list(self.prepared_ages())

    def prepared_ages(self) -> Mapping[Xid, float]:
        """Return the seconds since each branch was prepared, by the database's clock."""
        rows = self._transact(
            "SELECT gid, extract(epoch FROM clock_timestamp() - prepared)::text FROM pg_prepared_xacts "
            "WHERE database = current_database() AND gid LIKE 'coord:%:%'"
        )
        return {Xid(FORMAT_ID, *gid.split(":", 2)[1:]): float(age) for gid, age in rows}

    def _finish(self, gid: str, commit: bool) -> None:
        self._check_idle()
        try:
            self._driver.finish(gid, commit)
        except Exception as error:
            if sqlstate(error) not in (_NO_SUCH_TRANSACTION, _NO_PERMISSION):
                raise
            # A missing branch counts as finished only if it is missing from the right database.
            found = self._transact(
                "SELECT owner::text, current_setting('role'), pg_backend_pid()::text FROM pg_prepared_xacts "
                f"WHERE gid = {literal(gid)}"
            )
            if found and sqlstate(error) == _NO_SUCH_TRANSACTION:
                raise
            if found:
                self._finish_as_owner(gid, commit, *found[0])

    def _finish_as_owner(self, gid: str, commit: bool, owner: str, role: str, pid: str) -> None:
        """Finish a branch of another role. That takes a session-level role, which is safe only without a pooler."""
        if int(pid) != self._driver.backend_pid:  # a pooler announces a process id of its own
            raise ConfigurationError(
                f"Cannot finish {gid!r}, which belongs to the role {owner!r}. The connection leads through a pooler, "
                "where SET ROLE would affect other clients. Make connect= log in as that role, or bypass the pooler."
            )
        self._driver.transact(f"SELECT set_config('role', {literal(owner)}, false)")
        try:
            self._driver.finish(gid, commit)
        finally:
            self._driver.transact(f"SELECT set_config('role', {literal(role)}, false)")


class Marked(_Transaction, DecisionTable):
    """With a decision table. A database has one, whatever the `search_path` of a connection is."""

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
            if sqlstate(error) in (_NO_PERMISSION, _NO_SUCH_SCHEMA, _READ_ONLY):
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
            raise TransactionAborted("recovery has aborted it first", True)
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
        """Try the table that this connection used last, in one round trip."""
        self._schema = schema
        query = f"SELECT outcome, {_SERVER_PROCESS} || '.' || tableoid FROM {self._table}"
        try:
            rows = self._driver.transact(_READ_COMMITTED, f"{query} WHERE id = 'identity'")
        except Exception as error:
            if sqlstate(error) != _NO_SUCH_TABLE:
                raise
            return False
        if rows:
            [(self._identity, place)] = rows
            self._expect(place)
        return bool(rows)

    def _find_table(self) -> bool:
        """Find the table in any schema. Of several, prefer the one on the `search_path`, then the one in `public`."""
        rows = self._driver.transact(
            f"SELECT relnamespace::regnamespace::text, pg_table_is_visible(oid)::text, {_SERVER_PROCESS} || '.' || oid "
            "FROM pg_class WHERE relname = 'coord_decisions' AND relkind IN ('r', 'p') AND relpersistence = 'p'"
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
                    f"Cannot choose a decision table. The schemas {schemas} each have a coord_decisions, and none is "
                    "on the search_path. When no transaction is in doubt, drop all but one."
                )
            _warn_of_several_tables(schemas)
        self._schema = schema
        self._expect(place)
        return True

    def _expect(self, place: str) -> None:
        """Check the server process and the table's OID from now on, because `mark` must not read the identity."""
        oid = f"to_regclass({literal(self._table)})::oid"
        self._elsewhere = f"{_SERVER_PROCESS} || '.' || {oid} IS DISTINCT FROM {literal(place)}"

    def _create_table(self) -> None:
        try:
            self._driver.transact(CREATE.replace("coord_decisions", self._table))
        except Exception as error:
            if sqlstate(error) not in _CREATED_TWICE:
                raise
        if not self._find_table():
            raise self._unusable("it is not an ordinary, logged table")

    def _unusable(self, why: str) -> ConfigurationError:
        return ConfigurationError(
            f"Cannot use the decision table {self._table}: {why}. Marker mode needs a writable connection, USAGE on "
            f"the schema, and: {CREATE.replace('coord_decisions', self._table)}; "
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
                f"SELECT {_DURABLE}",
                *statements,
            )

    def _change(self, sql: str, *parameters: str) -> int:
        self._unchecked = False
        checks = f"SELECT {_fail_if(self._checks())}, {_DURABLE}"
        with self._refusals():
            return len(self._driver.execute(checks, f"{_bind(sql, parameters)} RETURNING ''::text"))


class Unprepared(BestEffort):
    """With best effort. After a failed statement, `commit()` would roll back without an error."""

    _xid: Xid

    def __init__(self, driver: Driver) -> None:
        super().__init__(driver.connection)
        self._driver = driver

    def tpc_begin(self, xid: Xid) -> None:
        self._xid = xid
        super().tpc_begin(xid)

    def tpc_prepare(self) -> None:
        if self._driver.status == FAILED:
            raise _failed_statement(self._xid)

    def tpc_commit(self, xid: Xid | None = None) -> None:
        self.tpc_prepare()
        super().tpc_commit()


@cache
def _warn_of_several_tables(schemas: str) -> None:
    _log.warning(
        "The schemas %s each have a table coord_decisions. A transaction is recovered only if a registered connect= "
        "has its table on the search_path. When no transaction is in doubt, drop all but one.",
        schemas,
    )


def _failed_statement(xid: Xid) -> TransactionAborted:
    return TransactionAborted(f"a statement on {xid.bqual!r} failed, and the block went on")


def _gid(xid: Xid) -> str:
    return f"coord:{xid.gtrid}:{xid.bqual}"


def _bind(sql: str, parameters: tuple[str, ...]) -> str:
    first, *rest = sql.split("?", len(parameters))
    return first + "".join(literal(value) + part for value, part in zip(parameters, rest, strict=True))


def _fail_if(checks: Mapping[str, str]) -> str:
    """Return an expression that fails with the message of the first condition that holds.

    It casts the message to a number. RAISE would need PL/pgSQL, which is slower and loads settings into the session.
    """
    cases = " ".join(f"WHEN {condition} THEN {literal(message)}" for message, condition in checks.items())
    return f"CAST(CASE {cases} END AS int)"


def _has_failed(error: Exception, check: str) -> bool:
    return sqlstate(error) == _NOT_A_NUMBER and check in str(error)
