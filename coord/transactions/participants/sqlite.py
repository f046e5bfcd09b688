"""A connection of `sqlite3` as a markable participant.

The module begins and commits transactions by rules that depend on its mode and its version. So this adapter does both
in SQL, and a savepoint shows at the end whether the transaction is still the one that it began.
"""

from __future__ import annotations

from typing import Any

from coord.errors import ConfigurationError, TransactionAborted
from coord.transactions.participants.base import Xid, ended_early, in_transaction, may_pass
from coord.transactions.participants.decision_table import CREATE, DecisionTable

_FULL = 2


class SQLite(DecisionTable):
    def __init__(self, connection: Any) -> None:
        self._connection = connection
        #: From Python 3.12 on: the module keeps a transaction open at all times.
        self._always_open = getattr(connection, "autocommit", None) is False
        self._needs_extra = False
        self._begun = False
        #: Of the open transaction, until its savepoint was looked for.
        self._unchecked: Xid | None = None

    def identity(self) -> str:
        self._check_idle()
        [synchronous], [journal] = self._read("PRAGMA synchronous"), self._read("PRAGMA journal_mode")
        if synchronous < _FULL:
            raise ConfigurationError(
                f"with PRAGMA synchronous={synchronous} a loss of power can undo a commit that the group relies on; "
                "execute PRAGMA synchronous=FULL first"
            )
        if journal in ("off", "memory"):
            raise ConfigurationError(
                f"with journal_mode={journal} the database does not survive a crash; use a file with a journal, or "
                'enlist it with mode="best effort"'
            )
        # Here the removal of the journal is the commit, and FULL does not sync that.
        self._needs_extra = journal == "delete" and synchronous == _FULL
        if not self._read("SELECT 1 FROM sqlite_master WHERE name = 'coord_decisions'"):
            self._write(CREATE)
        return self._identify()

    def tpc_begin(self, xid: Xid) -> None:
        self._begin()
        self._change("SAVEPOINT coord")
        self._unchecked = xid

    def tpc_prepare(self) -> None:
        xid = self._unchecked
        try:
            self._check_savepoint()
        except self._connection.Error as error:
            if xid is not None and "closed database" in str(error):  # with or without a commit() before
                raise ended_early(xid) from error
            raise TransactionAborted(f"SQLite cannot commit: {error}", may_pass(error)) from error

    def _check_savepoint(self) -> None:
        xid, self._unchecked = self._unchecked, None
        if xid is not None:
            try:
                self._change("RELEASE coord")
            except self._connection.OperationalError as error:
                if "no such savepoint" in str(error):
                    raise ended_early(xid) from None
                raise

    def tpc_commit(self, xid: Xid | None = None) -> None:
        self.tpc_prepare()
        try:
            self._change("COMMIT")
        except self._connection.Error as error:
            if self._connection.in_transaction:
                raise TransactionAborted(f"SQLite refused the commit: {error}", may_pass(error)) from error
            raise
        self._end()  # now, because the callbacks of another participant may use this connection

    def tpc_rollback(self, xid: Xid | None = None) -> None:
        try:
            self._check_savepoint()
        finally:
            self._end()

    def release(self, committed: bool) -> None:
        self._end()

    def _check_idle(self) -> None:
        if self._always_open:
            try:
                # Nothing else tells an empty transaction from one that has read or written.
                self._change("PRAGMA wal_checkpoint")
            except self._connection.OperationalError as error:
                raise in_transaction() from error
        elif self._connection.in_transaction:
            raise in_transaction()

    def _begin(self) -> None:
        """With the write lock from the start, so that the transaction can write its row."""
        self._begun = True
        if self._always_open and self._connection.in_transaction:
            self._change("COMMIT")
        if self._needs_extra:
            self._change("PRAGMA synchronous=EXTRA")
        self._change("BEGIN IMMEDIATE")

    def _end(self) -> None:
        """Roll back what is not committed, and leave the connection as it was."""
        begun, self._begun = self._begun, False
        if begun:
            if self._connection.in_transaction:
                self._change("ROLLBACK")
            if self._needs_extra:
                self._change("PRAGMA synchronous=FULL")
            if self._always_open:
                self._change("BEGIN")

    def _read(self, sql: str, *parameters: str) -> list[Any]:
        cursor = self._connection.cursor()
        cursor.row_factory = None
        rows = cursor.execute(sql, parameters).fetchall()
        if self._always_open:
            self._connection.rollback()  # or the next read would be of the same snapshot
        return [row[0].decode() if isinstance(row[0], bytes) else row[0] for row in rows]

    def _write(self, sql: str, *parameters: str) -> None:
        try:
            self._begin()
            self._change(sql, *parameters)
            self._change("COMMIT")
        finally:
            self._end()

    def _change(self, sql: str, *parameters: str) -> int:
        return int(self._connection.execute(sql, parameters).rowcount)
