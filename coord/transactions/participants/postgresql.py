"""A connection of psycopg 3 or psycopg2 as a participant: recoverable by PREPARE TRANSACTION, or markable.

The driver's `tpc_begin` starts the transaction, because it then refuses `commit()` in the block. Its `tpc_prepare` is
not used: it reports a prepare that the server turned into a rollback, and leaves the connection unusable after one that
failed or that somebody else is to finish.
"""

from __future__ import annotations

import sys
from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager
from typing import Any
from weakref import WeakKeyDictionary

from coord.errors import ConfigurationError, TransactionAborted
from coord.transactions.participants.base import (
    FORMAT_ID,
    RECOVERABLE,
    Xid,
    ended_early,
    in_transaction,
    may_pass,
    sqlstate,
)
from coord.transactions.participants.decision_table import CREATE, DecisionTable

#: libpq's states of a connection.
_IDLE, _IN_TRANSACTION, _FAILED = 0, 2, 3
_NO_SUCH_TRANSACTION, _NOT_ITS_OWNER = "42704", "42501"
#: Another connection made the table at the same moment.
_MADE_TWICE = ("23505", "42P07", "42710")
#: Classes of errors that say nothing about a commit: the connection or the server ended, or its disk failed.
_UNCERTAIN = ("08", "53", "57", "58", "XX", "40003")
_DURABLE = "SELECT set_config('synchronous_commit', 'on', true) WHERE current_setting('synchronous_commit') = 'off'"

#: The identity of each connection's database, which can prepare.
_identities: WeakKeyDictionary[Any, str] = WeakKeyDictionary()

#: Waits for a coroutine of an asynchronous connection, which its event loop runs.
Await = Callable[[Any], Any]


class _Connection:
    """A transaction of one phase, on either driver."""

    _xid: Xid

    def __init__(self, connection: Any, wait: Await | None = None) -> None:
        self._connection = connection
        self._is_async, self._wait = wait is not None, wait or (lambda result: result)
        self._is_psycopg2 = not hasattr(connection, "pgconn")
        self._autocommit = connection.autocommit
        #: The driver has a transaction of `tpc_begin`.
        self._begun = False
        #: Nobody has looked yet whether the block has ended that transaction.
        self._unchecked = False

    def tpc_begin(self, xid: Xid) -> None:
        self._xid = xid
        self._set_autocommit(False)
        self._wait(self._connection.tpc_begin(_gid(xid)))
        self._begun = self._unchecked = True

    def tpc_prepare(self) -> None:
        self._unchecked = False
        if self._connection.closed:
            raise TransactionAborted(f"the connection to {self._xid.bqual!r} was closed or lost within the block", True)
        if self._status == _IDLE:
            raise ended_early(self._xid)
        if self._status == _FAILED:
            raise TransactionAborted(f"a statement on {self._xid.bqual!r} failed, and the block went on")

    def tpc_commit(self, xid: Xid | None = None) -> None:
        _Connection.tpc_prepare(self)
        with self._refusals():
            self._end("COMMIT")

    def tpc_rollback(self, xid: Xid | None = None) -> None:
        has_ended = self._unchecked and not self._connection.closed and self._status == _IDLE
        self._roll_back()
        if has_ended:
            raise ended_early(self._xid)

    def _roll_back(self) -> None:
        begun, self._begun, self._unchecked = self._begun, False, False
        if begun and not self._connection.closed:
            self._wait(self._connection.tpc_rollback())

    def release(self, committed: bool) -> None:
        self._roll_back()
        self._set_autocommit(self._autocommit)

    def _end(self, statement: str) -> None:
        """End the transaction in SQL, then tell the driver."""
        if self._is_psycopg2:
            # It sends a ROLLBACK whatever the server's state is, and the server would log a warning for each.
            self._execute(f"{statement}; BEGIN")
        else:
            self._execute(statement)
        self.release(True)  # now, because the callbacks of another participant may use this connection

    @contextmanager
    def _refusals(self) -> Iterator[None]:
        """Raise TransactionAborted for an error by which the server says that it has rolled back."""
        try:
            yield
        except self._connection.Error as error:
            code = sqlstate(error)
            if not code or code.startswith(_UNCERTAIN) or self._connection.closed:
                raise
            raise TransactionAborted(f"{self._xid.bqual!r} refused: {error}".strip(), may_pass(error)) from error

    @property
    def _status(self) -> int:
        return int(self._connection.info.transaction_status)

    def _check_idle(self) -> None:
        if self._status in (_IN_TRANSACTION, _FAILED):
            raise in_transaction()

    def _set_autocommit(self, value: bool) -> None:
        if self._connection.autocommit == value or self._connection.closed:
            return
        if self._is_async:
            self._wait(self._connection.set_autocommit(value))
        else:
            self._connection.autocommit = value

    def _execute(self, sql: str, *parameters: str) -> Any:
        """With a plain cursor, whatever factories the connection has."""
        if self._is_psycopg2:
            cursor = self._connection.cursor(cursor_factory=sys.modules["psycopg2.extensions"].cursor)
        else:
            psycopg = sys.modules["psycopg"]
            kind = psycopg.AsyncClientCursor if self._is_async else psycopg.ClientCursor
            cursor = kind(self._connection, row_factory=psycopg.rows.tuple_row)
        self._wait(cursor.execute(sql.replace("?", "%s"), parameters or None))
        return cursor

    def _outside(self, sql: str, *parameters: str) -> Any:
        before = self._connection.autocommit
        self._set_autocommit(True)
        try:
            return self._execute(sql, *parameters)
        finally:
            if self._status in (_IN_TRANSACTION, _FAILED):
                # Within its `with` statement psycopg2 begins one even so. The commit of a failed one rolls back.
                self._wait(self._connection.commit())
            self._set_autocommit(before)

    def _read(self, sql: str, *parameters: str) -> list[Any]:
        rows = self._wait(self._outside(sql, *parameters).fetchall())
        return [row[0].decode() if isinstance(row[0], bytes) else row[0] for row in rows]


class Prepared(_Connection):
    """With PREPARE TRANSACTION."""

    guarantee = RECOVERABLE
    #: PREPARE TRANSACTION was sent.
    _asked = False

    def identity(self) -> str:
        self._check_idle()
        if self._connection not in _identities:
            if self._read("SHOW max_prepared_transactions") == ["0"]:
                raise ConfigurationError(
                    'this PostgreSQL prepares no transactions; put the line "max_prepared_transactions = 100" into '
                    'postgresql.conf and restart it, or use mode="marker"'
                )
            [_identities[self._connection]] = self._read(
                "SELECT system_identifier || '.' || oid FROM pg_control_system(), pg_database "
                "WHERE datname = current_database()"
            )
        return _identities[self._connection]

    def tpc_prepare(self) -> None:
        super().tpc_prepare()
        self._asked = True
        with self._refusals():
            self._end(f"PREPARE TRANSACTION '{_gid(self._xid)}'")

    def tpc_commit(self, xid: Xid | None = None) -> None:
        if xid is None and not self._asked:
            super().tpc_commit()
        else:
            self._finish(self._connection.tpc_commit, xid or self._xid)

    def tpc_rollback(self, xid: Xid | None = None) -> None:
        super().tpc_rollback()
        if xid is not None or self._asked:
            self._finish(self._connection.tpc_rollback, xid or self._xid)

    def tpc_recover(self) -> Iterable[Xid]:
        gids = self._read("SELECT gid FROM pg_prepared_xacts WHERE database = current_database()")
        parts = (gid.split(":", 2) for gid in gids)
        return [Xid(FORMAT_ID, *part[1:]) for part in parts if len(part) == 3 and part[0] == "coord"]

    def _finish(self, finish: Callable[[str], Any], xid: Xid) -> None:
        try:
            self._wait(finish(_gid(xid)))
        except self._connection.Error as error:
            if sqlstate(error) == _NOT_ITS_OWNER:
                self._finish_as_owner(finish, xid)
            elif sqlstate(error) != _NO_SUCH_TRANSACTION:
                raise

    def _finish_as_owner(self, finish: Callable[[str], Any], xid: Xid) -> None:
        """After SET LOCAL ROLE in the block, the branch belongs to that role."""
        [role] = self._read("SHOW role")
        self._outside("SELECT set_config('role', owner, false) FROM pg_prepared_xacts WHERE gid = ?", _gid(xid))
        try:
            self._wait(finish(_gid(xid)))
        finally:
            self._outside("SELECT set_config('role', ?, false)", role)


class Marked(_Connection, DecisionTable):
    """With a decision table."""

    def identity(self) -> str:
        self._check_idle()
        if self._read("SELECT to_regclass('coord_decisions') IS NULL")[0]:
            try:
                self._write(CREATE)
            except self._connection.Error as error:
                if sqlstate(error) not in _MADE_TWICE:
                    raise
        return self._identify()

    def _write(self, sql: str, *parameters: str) -> None:
        # A paused coordinator may keep its row locked for any time, and recovery has other work.
        self._outside(f"SET LOCAL lock_timeout = '2s'; {_DURABLE}; {sql}", *parameters)

    def _change(self, sql: str, *parameters: str) -> int:
        return int(self._execute(f"{sql} RETURNING ({_DURABLE})", *parameters).rowcount)


def _gid(xid: Xid) -> str:
    return f"coord:{xid.gtrid}:{xid.bqual}"
