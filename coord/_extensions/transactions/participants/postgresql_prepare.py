"""A PostgreSQL connection as a recoverable participant."""

from collections.abc import Iterable, Mapping
from typing import Any
from weakref import WeakKeyDictionary

from coord._extensions.transactions.participants import postgresql
from coord._extensions.transactions.participants.base import FORMAT_ID, RECOVERABLE, Xid
from coord._extensions.transactions.participants.driver import literal
from coord._extensions.transactions.participants.driver_errors import sqlstate
from coord.errors import ConfigurationError, HeuristicMixed, TransactionAborted

_NO_SUCH_TRANSACTION = "42704"
#: The message of a failed check.
_OTHER_ROLE = "coord: harmless, the role is reset before PREPARE"

#: The last identity of each connection's database, which can prepare.
_identities: WeakKeyDictionary[Any, str] = WeakKeyDictionary()


class Prepared(postgresql.PostgresTransaction):
    """A participant that uses PREPARE TRANSACTION."""

    guarantee = RECOVERABLE
    #: `release` rolls back a transaction that is still open, so an interrupted prepare needs no `tpc_rollback`.
    rolls_back_on_release = True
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
                    'This PostgreSQL server cannot prepare transactions. Set "max_prepared_transactions = 100" in '
                    'postgresql.conf and restart the server. Alternatively, use mode="marker" if this is a two-phase '
                    "commit in which no other resource, such as SQLite, uses marker mode."
                )
            _identities[self._driver.connection] = identity
        cluster, oid = identity.split(".")
        # A catalog's path contains the database's OID. A query on pg_database would slow every commit down.
        self._wrong_database = (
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
        except TransactionAborted, HeuristicMixed:
            self._may_be_prepared = False
            raise
        self._driver.release()

    def _prepare(self) -> None:
        """Prepare under the session's role. Only the role that prepares a branch can finish it, and COMMIT PREPARED
        cannot follow a SET LOCAL ROLE."""
        role, prepare = literal(self._role), f"PREPARE TRANSACTION {literal(postgresql.gid_of(self._xid))}"
        checks = postgresql.fail_if({**self._checks(), _OTHER_ROLE: f"current_setting('role') <> {role}"})
        try:
            self._driver.end("SAVEPOINT coord", f"SELECT {checks}, {postgresql.DURABLE}", prepare)
        except Exception as error:
            if not postgresql.has_failed(error, _OTHER_ROLE):
                raise
            self._driver.end(
                "ROLLBACK TO coord",
                "SET CONSTRAINTS ALL IMMEDIATE",  # deferred triggers must run under the role of the block
                f"SELECT set_config('role', {role}, true), {postgresql.DURABLE}",
                prepare,
            )

    def tpc_commit(self, xid: Xid | None = None) -> None:
        self._driver.drain()
        if xid is None and not self._may_be_prepared:
            super().tpc_commit()
        else:
            self._finish(postgresql.gid_of(xid or self._xid), commit=True)

    def tpc_rollback(self, xid: Xid | None = None) -> None:
        super().tpc_rollback()
        if xid is not None or self._may_be_prepared:
            self._finish(postgresql.gid_of(xid or self._xid), commit=False)

    def tpc_recover(self) -> Iterable[Xid]:
        return list(self.prepared_ages())

    def prepared_ages(self) -> Mapping[Xid, float]:
        """Return the seconds since each branch was prepared, by the database's clock."""
        rows = self._transact(
            "SELECT gid, extract(epoch FROM clock_timestamp() - prepared)::text FROM pg_prepared_xacts "
            "WHERE database = current_database() AND gid LIKE 'coord:%:%'"
        )
        return {Xid(FORMAT_ID, *gid.split(":", 2)[1:]): float(age) for gid, age in rows}

    def _moved(self) -> str:
        _identities.pop(self._driver.connection, None)
        return super()._moved()

    def _finish(self, gid: str, commit: bool) -> None:
        self._check_idle()
        try:
            self._driver.finish(gid, commit)
        except Exception as error:
            if sqlstate(error) not in (_NO_SUCH_TRANSACTION, postgresql.NO_PERMISSION):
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
        """Finish a branch that belongs to another role. This requires switching the role for the whole session, which
        is safe only without a pooler."""
        if int(pid) != self._driver.backend_pid:  # a pooler announces a process id of its own
            raise ConfigurationError(
                f"Cannot finish {gid!r}, which belongs to the role {owner!r}. The connection goes through a pooler, "
                "where SET ROLE would affect other clients. Make connect= log in as that role, or bypass the pooler."
            )
        self._driver.transact(f"SELECT set_config('role', {literal(owner)}, false)")
        try:
            self._driver.finish(gid, commit)
        finally:
            self._driver.transact(f"SELECT set_config('role', {literal(role)}, false)")
