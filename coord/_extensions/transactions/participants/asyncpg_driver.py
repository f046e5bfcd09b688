"""The driver for asyncpg, used either directly or through SQLAlchemy.

It creates no named prepared statement, whatever the connection's `statement_cache_size` is. Behind a pooler, such a
statement would stay in a server session that the connection may never reach again.
"""

import sys
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from typing import Any

from coord._extensions.transactions.participants.base import unsupported_version
from coord._extensions.transactions.participants.driver import (
    IDLE,
    IN_TRANSACTION,
    STANDBY_WAIT,
    Await,
    PostgresDriver,
    Rows,
    literal,
)


def _without_proxy(connection: Any) -> Any:
    """Return the connection behind a pool's proxy, or `connection` itself. asyncpg has no public API for this."""
    # The proxy itself cannot be a key in the participants' weak dictionaries.
    if not hasattr(connection, "_con") and not hasattr(type(connection), "__weakref__"):
        raise unsupported_version("asyncpg", "PoolConnectionProxy._con")
    return getattr(connection, "_con", None) or connection


class Asyncpg(PostgresDriver):
    """The driver for an asyncpg connection, or for the connection proxy that an asyncpg pool returns."""

    def __init__(self, connection: Any, wait: Await) -> None:
        # Statements go through the proxy, which rejects them once the pool may have given the connection away.
        super().__init__(_without_proxy(connection))
        self._handle, self._wait = connection, wait
        self._roll_back: Callable[[], object] | None = None

    @property
    def closed(self) -> bool:
        try:
            return bool(self._handle.is_closed())
        except sys.modules["asyncpg"].InterfaceError:  # released to its pool
            return True

    @property
    def status(self) -> int:
        """IDLE or IN_TRANSACTION. asyncpg does not expose the FAILED state, in which the server rejects the next
        statement with SQLSTATE 25P02."""
        return IN_TRANSACTION if not self.closed and self._handle.is_in_transaction() else IDLE

    @property
    def backend_pid(self) -> int:
        return int(self._handle.get_server_pid())

    def begin(self, gid: str) -> None:
        # With asyncpg's own transaction, a `connection.transaction()` in the block becomes a savepoint.
        transaction = self._handle.transaction()
        self._run(transaction.start())
        self._roll_back = lambda: self._run(transaction.rollback())

    def execute(self, *statements: str) -> Rows:
        return self._run(self._fetch(*statements))  # type: ignore[no-any-return]

    def end(self, *statements: str) -> None:
        # `release` sends a ROLLBACK whatever the server's state is, and the server would log a warning for each.
        self._run(self._handle.execute("; ".join((*statements, "BEGIN"))))

    def release(self) -> None:
        roll_back, self._roll_back = self._roll_back, None
        if roll_back is not None and not self.closed:
            roll_back()

    def transact(self, *statements: str) -> Rows:
        return self._run(self._transact(*statements))  # type: ignore[no-any-return]

    def finish(self, gid: str, commit: bool) -> None:
        self._run(self._handle.execute(f"{'COMMIT' if commit else 'ROLLBACK'} PREPARED {literal(gid)}"))

    @contextmanager
    def cancelled_waits(self) -> Iterator[list[str]]:
        warnings: list[str] = []

        def collect(connection: Any, notice: Any) -> None:
            if notice.server_source_function == STANDBY_WAIT:
                warnings.append(notice.message)

        self.connection.add_log_listener(collect)
        try:
            yield warnings
        finally:
            self.connection.remove_log_listener(collect)

    def _run(self, coroutine: Any) -> Any:
        return self._wait(coroutine)

    async def _fetch(self, *statements: str) -> Rows:
        """Run the statements, and return the rows of the last statement. It is sent separately, because asyncpg returns
        rows only from a single prepared statement."""
        if statements[:-1]:
            await self._handle.execute("; ".join(statements[:-1]))
        unnamed = await self._handle.prepare(statements[-1], name="")
        return [tuple(row.values()) for row in await unnamed.fetch()]

    async def _transact(self, *statements: str) -> Rows:
        if len(statements) == 1:
            return await self._fetch(*statements)
        try:
            rows = await self._fetch("BEGIN", *statements)
        except BaseException:
            if not self.closed:
                await self._handle.execute("ROLLBACK")
            raise
        await self._handle.execute("COMMIT")
        return rows


class AsyncpgInSQLAlchemy(Asyncpg):
    """The driver for an asyncpg connection that SQLAlchemy manages. SQLAlchemy must begin and end the transaction,
    because it emulates the DB-API's implicit transactions for asyncpg."""

    def __init__(self, connection: Any, wait: Await) -> None:
        """Create the driver for a SQLAlchemy `Connection`."""
        super().__init__(connection.connection.driver_connection, wait)
        self._outer = connection

    def begin(self, gid: str) -> None:
        self._send_empty_statement()
        if self.status == IDLE:  # the engine is in autocommit mode
            super().begin(gid)
        else:
            self._roll_back = self._outer.connection.rollback

    def _run(self, coroutine: Any) -> Any:
        try:
            return super()._run(coroutine)
        finally:
            # SQLAlchemy must see an error of its own. Otherwise its pool would hand a lost connection out forever.
            if self.closed and not (self._outer.invalidated or self._outer.closed):
                with suppress(Exception):
                    self._send_empty_statement()

    def _send_empty_statement(self) -> None:
        self._outer.exec_driver_sql(";")
