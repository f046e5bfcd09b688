"""The participant for a `sqlite3` connection, which always uses marker mode.

The module begins and commits transactions by rules that depend on its mode and its version. So this adapter does both
in SQL, and a savepoint shows at the end whether the transaction is still the one that it began.

If the savepoint is gone, the block has committed, or the transaction was rolled back. SQLite rolls back by itself after
some errors. A row in a temporary table, written within the transaction, distinguishes the two: only a commit keeps it.
"""

import sys
from typing import Any

from coord._extensions.transactions.participants.base import Xid, ended_early, in_transaction
from coord._extensions.transactions.participants.decision_table import CREATE, DecisionTable
from coord._extensions.transactions.participants.driver_errors import is_transient_for_participant
from coord.errors import ConfigurationError, HeuristicMixed, TransactionAborted

_FULL = 2
#: Without a rowid, so that writing it leaves `last_insert_rowid()` unchanged.
_CREATE_TEMPORARY = "CREATE TEMP TABLE IF NOT EXISTS coord_transaction (slot PRIMARY KEY, id) WITHOUT ROWID"
_DISK_FULL = "database or disk is full"
#: The messages of the operational errors after which SQLite may roll back the whole transaction.
_ROLLS_BACK = (_DISK_FULL, "disk I/O error", "interrupted")


class SQLite(DecisionTable):
    def __init__(self, connection: Any) -> None:
        self._connection = connection
        #: The module keeps a transaction open at all times.
        self._always_open = getattr(connection, "autocommit", None) is False
        self._needs_extra = False
        self._started = False
        #: The open transaction, until its savepoint has been checked.
        self._unchecked: Xid | None = None
        #: The result of `_count_writes` at the start of the block.
        self._writes = 0, 0

    def identity(self) -> str:
        self._check_idle()
        [synchronous], [journal] = self._read("PRAGMA synchronous"), self._read("PRAGMA journal_mode")
        if journal in ("off", "memory"):
            raise ConfigurationError(
                f"Cannot use a SQLite database with journal_mode={journal}, because it does not survive a crash. Use a "
                "database file with journal_mode=WAL or DELETE."
            )
        if synchronous < _FULL:
            raise ConfigurationError(
                f"Cannot use a SQLite database with PRAGMA synchronous={synchronous}, because a power failure could "
                "undo a commit that the group relies on. Execute PRAGMA synchronous=FULL first."
            )
        # Here the removal of the journal is the commit, and FULL does not sync that.
        self._needs_extra = journal == "delete" and synchronous == _FULL
        if not self._read("SELECT 1 FROM sqlite_master WHERE name = 'coord_decisions'"):
            self._write(CREATE)
        return self._identify()

    def tpc_begin(self, xid: Xid) -> None:
        self._begin(_CREATE_TEMPORARY)
        self._change("REPLACE INTO temp.coord_transaction VALUES (0, ?)", xid.gtrid)
        self._change("SAVEPOINT coord")
        self._unchecked, self._writes = xid, self._count_writes()

    def tpc_prepare(self) -> None:
        xid = self._unchecked
        try:
            if self._was_rolled_back(None):
                raise TransactionAborted(
                    "the SQLite transaction was rolled back within the block, but the block continued"
                )
        except self._connection.Error as error:
            if xid is not None and "closed database" in str(error):  # with or without a commit() before
                raise ended_early(xid) from error
            raise TransactionAborted(f"SQLite cannot commit: {error}", is_transient_for_participant(error)) from error

    def _was_rolled_back(self, failure: BaseException | None) -> bool:
        """Return whether the transaction was rolled back within the block. Raise HeuristicMixed if part of the block
        may have been committed. `failure` is the exception that ended the block, if any."""
        xid, self._unchecked = self._unchecked, None
        if xid is None or self._release_savepoint():
            return False
        if self._query("SELECT id FROM temp.coord_transaction") == [xid.gtrid]:
            raise ended_early(xid)
        # SQLite keeps no record of a connection's commits, so a block that continued may have made one.
        if self._count_writes() != self._writes and not self._stopped_at_rollback(failure):
            raise HeuristicMixed(
                xid.gtrid,
                (xid.bqual,),
                "the SQLite transaction was rolled back within the block, but the block continued. Its later "
                "statements may have been committed. The remaining changes were rolled back, and the config map was "
                "not written",
            )
        return True

    def _release_savepoint(self) -> bool:
        try:
            self._change("RELEASE coord")
        except self._connection.OperationalError as error:
            if "no such savepoint" not in str(error):
                raise
            return False
        return True

    def _count_writes(self) -> tuple[int, int]:
        """Return counters of changed rows and of schema changes."""
        return self._connection.total_changes, self._query("PRAGMA schema_version")[0]

    def _stopped_at_rollback(self, failure: BaseException | None) -> bool:
        """Return whether `failure` is an error that makes SQLite roll back. Its chained exceptions are checked too."""
        seen = set()
        while failure is not None and id(failure) not in seen:
            seen.add(id(failure))
            if isinstance(failure, self._connection.IntegrityError):
                return self._query("SELECT changes()") == [0]  # or an exception handler has written since
            if isinstance(failure, MemoryError) or (
                isinstance(failure, self._connection.OperationalError) and str(failure) in _ROLLS_BACK
            ):
                return True
            failure = failure.__cause__ or failure.__context__
        return False

    def tpc_commit(self, xid: Xid | None = None) -> None:
        self.tpc_prepare()
        try:
            self._change("COMMIT")
        except self._connection.Error as error:
            # Any other error that ends the transaction, such as a failed fsync, may have followed the commit point.
            if self._connection.in_transaction or str(error) == _DISK_FULL:
                raise TransactionAborted(
                    f"SQLite refused the commit: {error}", is_transient_for_participant(error)
                ) from error
            raise
        self._end()  # now, because the callbacks of another participant may use this connection

    def tpc_rollback(self, xid: Xid | None = None) -> None:
        try:
            self._was_rolled_back(sys.exc_info()[1])
        finally:
            self._end()

    def release(self, committed: bool) -> None:
        self._end()

    def _check_idle(self) -> None:
        if self._always_open:
            try:
                # There is no other way to distinguish an empty transaction from one that has read or written.
                self._change("PRAGMA wal_checkpoint")
            except self._connection.OperationalError as error:
                raise in_transaction() from error
        elif self._connection.in_transaction:
            raise in_transaction()

    def _begin(self, setup: str = "") -> None:
        """Run `setup` outside any transaction. Then begin a transaction that takes the write lock immediately, so that
        it can write to the decision table later."""
        self._started = True
        if self._always_open and self._connection.in_transaction:
            self._change("COMMIT")
        if self._needs_extra:
            self._change("PRAGMA synchronous=EXTRA")
        if setup:
            self._change(setup)
        self._change("BEGIN IMMEDIATE")

    def _end(self) -> None:
        """Roll back any uncommitted changes, and restore the connection's original state."""
        started, self._started = self._started, False
        if started:
            if self._connection.in_transaction:
                self._change("ROLLBACK")
            if self._needs_extra:
                self._change("PRAGMA synchronous=FULL")
            if self._always_open:
                self._change("BEGIN")

    def _read(self, sql: str, *parameters: str) -> list[Any]:
        values = self._query(sql, *parameters)
        if self._always_open:
            self._connection.rollback()  # or the next read would see the same snapshot
        return values

    def _query(self, sql: str, *parameters: str) -> list[Any]:
        """Return the first column of each row, regardless of the connection's row and text factories."""
        cursor = self._connection.cursor()
        cursor.row_factory = None
        rows = cursor.execute(sql, parameters).fetchall()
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
