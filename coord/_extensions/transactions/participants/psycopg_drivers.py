"""Drivers for psycopg 3, synchronous or asynchronous, and for psycopg2.

The library's `tpc_begin` starts the transaction, because it then refuses `commit()` in the block. Its `tpc_prepare` is
not used: it reports a prepare that the server turned into a rollback, and leaves the connection unusable after one that
failed or that another connection will finish.
"""

import sys
from abc import abstractmethod
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from typing import Any

from coord._extensions.transactions.interruption import RESOLVE_SECONDS
from coord._extensions.transactions.participants.driver import (
    ACTIVE,
    FAILED,
    IN_TRANSACTION,
    STANDBY_WAIT,
    Await,
    PostgresDriver,
    Rows,
)
from coord._extensions.transactions.participants.driver_errors import sqlstate
from coord._platform.clock import clock
from coord._platform.sleeping import sleep

_POLL_SECONDS = 0.005


def psycopg_driver(connection: Any, wait: Await | None = None) -> PostgresDriver:
    """Return the driver for a psycopg or psycopg2 connection. An asynchronous connection requires `wait`."""
    return _Psycopg3(connection, wait) if hasattr(connection, "pgconn") else _Psycopg2(connection)


class _Psycopg(PostgresDriver):
    """The base class of the psycopg 3 and psycopg2 drivers."""

    def __init__(self, connection: Any, wait: Await | None = None) -> None:
        super().__init__(connection)
        self._is_async, self._wait = wait is not None, wait or (lambda result: result)
        self._started = self._was_autocommit = False

    @property
    def closed(self) -> bool:
        return bool(self.connection.closed)

    @property
    def status(self) -> int:
        return int(self.connection.info.transaction_status)

    @property
    def backend_pid(self) -> int:
        return int(self.connection.info.backend_pid)

    def begin(self, gid: str) -> None:
        self._was_autocommit = self.connection.autocommit
        self._set_autocommit(False)
        try:
            self._wait(self.connection.tpc_begin(gid))
        except BaseException:
            self._set_autocommit(self._was_autocommit)
            raise
        self._started = True

    def execute(self, *statements: str) -> Rows:
        cursor = self._send("; ".join(statements))
        rows = self._wait(cursor.fetchall()) if cursor.description else []
        return [tuple(value.decode() if isinstance(value, bytes) else value for value in row) for row in rows]

    def release(self) -> None:
        if self._started and not self.closed:
            try:
                self._roll_back()
            except self.connection.ProgrammingError as error:
                if sqlstate(error):
                    raise
                self._wait(self.connection.rollback())  # an interrupted call has already ended two-phase mode
            finally:
                self._set_autocommit(self._was_autocommit)
        self._started = False  # last, so that an interrupted call can be repeated

    def transact(self, *statements: str) -> Rows:
        before = self.connection.autocommit
        self._set_autocommit(True)
        try:
            return self._execute_and_commit(*statements)
        finally:
            self._set_autocommit(before)

    def finish(self, gid: str, commit: bool) -> None:
        self._wait((self.connection.tpc_commit if commit else self.connection.tpc_rollback)(gid))

    def _execute_and_commit(self, *statements: str) -> Rows:
        try:
            return self.execute(*statements)
        finally:
            # Within its `with` statement, psycopg2 begins a transaction even in autocommit mode.
            if self.status in (IN_TRANSACTION, FAILED):
                self._wait(self.connection.commit())  # rolls back a failed transaction

    def _roll_back(self) -> None:
        self._wait(self.connection.tpc_rollback())

    def _set_autocommit(self, value: bool) -> None:
        if self.connection.autocommit != value and not self.closed:
            self._switch_autocommit(value)

    @abstractmethod
    def _switch_autocommit(self, value: bool) -> None:
        """Change the autocommit mode of an open, idle connection."""

    @abstractmethod
    def _send(self, sql: str) -> Any:
        """Run `sql` and return a cursor that is positioned at the last result set. The connection's cursor and row
        factories are ignored."""


class _Psycopg3(_Psycopg):
    @property
    def obstacle(self) -> str:
        if not self.closed and self.connection.pgconn.pipeline_status:
            return (
                "The connection is in pipeline mode, in which statements are only queued. "
                "Enter and leave pipeline() inside the transaction's block."
            )
        return ""

    def drain(self) -> None:
        # psycopg does this itself only after KeyboardInterrupt and, in recent versions, SystemExit.
        pgconn = self.connection.pgconn
        if pgconn.transaction_status != ACTIVE or self.obstacle:
            return
        deadline = clock() + RESOLVE_SECONDS
        while pgconn.transaction_status == ACTIVE and clock() < deadline:
            pgconn.consume_input()
            if pgconn.is_busy():
                sleep(_POLL_SECONDS)
            else:
                pgconn.get_result()

    def end(self, *statements: str) -> None:
        self._send("; ".join(statements))

    @contextmanager
    def cancelled_waits(self) -> Iterator[list[str]]:
        warnings: list[str] = []

        def collect(notice: Any) -> None:
            if notice.source_function == STANDBY_WAIT:
                warnings.append(notice.message_primary)

        self.connection.add_notice_handler(collect)
        try:
            yield warnings
        finally:
            self.connection.remove_notice_handler(collect)

    def _switch_autocommit(self, value: bool) -> None:
        if self._is_async:
            self._wait(self.connection.set_autocommit(value))
        else:
            self.connection.autocommit = value

    def _send(self, sql: str) -> Any:
        psycopg = sys.modules["psycopg"]
        # A client-side cursor never creates a prepared statement, which would be session state.
        kind = psycopg.AsyncClientCursor if self._is_async else psycopg.ClientCursor
        cursor = kind(self.connection, row_factory=psycopg.rows.tuple_row)
        self._wait(cursor.execute(sql))
        while cursor.nextset():
            pass
        return cursor


class _Psycopg2(_Psycopg):
    """The driver for psycopg2.

    When psycopg2 leaves autocommit mode, it resets the session's default for each transaction characteristic that is
    set on the connection, and never restores that default. This driver either avoids the reset or rolls it back.
    """

    def end(self, *statements: str) -> None:
        # `release` sends a ROLLBACK whatever the server's state is, and the server would log a warning for each.
        self._send("; ".join((*statements, "BEGIN")))

    def transact(self, *statements: str) -> Rows:
        return self._execute_and_commit(*statements) if self._characteristics() else super().transact(*statements)

    @contextmanager
    def cancelled_waits(self) -> Iterator[list[str]]:
        warnings: list[str] = []
        notices, self.connection.notices = self.connection.notices, []
        try:
            yield warnings
        finally:
            received, self.connection.notices = self.connection.notices, notices
            for notice in received:
                notices.append(notice)
                if "wait for synchronous replication" in notice:  # psycopg2 exposes only the text
                    warnings.append(notice)

    def _characteristics(self) -> dict[str, Any]:
        values = {name: getattr(self.connection, name) for name in ("isolation_level", "readonly", "deferrable")}
        return {name: value for name, value in values.items() if value is not None}

    @property
    def _has_started(self) -> bool:
        """Whether psycopg2 itself has begun a transaction. It does not track BEGIN and ROLLBACK in SQL."""
        return bool(self.connection.status == sys.modules["psycopg2.extensions"].STATUS_BEGIN)

    def _switch_autocommit(self, value: bool) -> None:
        if value or not (characteristics := self._characteristics()):
            self.connection.autocommit = value
            return
        with self._untracked_transaction():
            self.connection.set_session(**dict.fromkeys(characteristics, "DEFAULT"))
        self.connection.autocommit = False
        self.connection.set_session(**characteristics)

    @contextmanager
    def _untracked_transaction(self) -> Iterator[None]:
        """Run the block in a transaction that psycopg2 does not track, so that `set_session` is allowed. The
        transaction is then rolled back."""
        with ExitStack() as stack:
            self._send("BEGIN")
            if self._has_started:  # within `with connection:`, psycopg2 tracks one even in autocommit mode
                base = sys.modules["psycopg2.extensions"].connection  # a subclass may close itself at the exit
                base.__exit__(self.connection, None, None, None)
                stack.callback(base.__enter__, self.connection)
                self._send("BEGIN")
            stack.callback(self._send, "ROLLBACK")
            yield

    def _roll_back(self) -> None:
        if not self._has_started:
            # set_isolation_level() has rolled back. `tpc_rollback` ends two-phase mode, but needs a transaction.
            self._set_autocommit(False)
            self._send("SELECT")
        super()._roll_back()

    def _send(self, sql: str) -> Any:
        cursor = self.connection.cursor(cursor_factory=sys.modules["psycopg2.extensions"].cursor)
        cursor.execute(sql)
        return cursor
