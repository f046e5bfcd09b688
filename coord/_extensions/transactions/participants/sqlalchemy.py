"""A SQLAlchemy Session as a participant.

SQLAlchemy's own two-phase commit is not used, because it rolls a prepared transaction back when the Session closes.
"""

import sys
from functools import cache
from typing import Any, cast

from coord._extensions.transactions.participants.base import RECOVERABLE, MarkableParticipant, Xid, unsupported_version
from coord._extensions.transactions.participants.driver_errors import is_transient_for_participant
from coord._extensions.transactions.participants.wrapper import Adapt, Wrapper
from coord._platform.interrupts import ignoring, reraise_interrupt
from coord.errors import ConfigurationError, HeuristicMixed, TransactionAborted

_FLUSHES_MAX = 100
_ONE_DATABASE = "enlist one Session for each database"


def binds_of(session: Any) -> list[Any]:
    """Return the engines and connections that a Session is configured with, without connecting."""
    by_table = getattr(session, "binds", getattr(session, "_Session__binds", None))  # private in SQLAlchemy 2.0
    if by_table is None:
        raise unsupported_version("SQLAlchemy", "Session.binds")
    return [bind for bind in (session.bind, *by_table.values()) if bind is not None]


def connections_of(session: Any) -> list[Any]:
    """Return the connections of the Session's transaction."""
    return [connection for connection, *_ in _connections(session).values()]


def _connections(session: Any) -> dict[Any, tuple[Any, Any, bool, bool]]:
    """Return the Session's connections, keyed by bind. SQLAlchemy has no public API for this.

    Each value is a tuple of the connection, its transaction and two flags. The flags indicate whether the Session
    commits the connection, and whether it closes the connection.
    """
    transaction = session.get_transaction()
    found = getattr(transaction, "_connections", None) if transaction else {}
    if not isinstance(found, dict) or not all(isinstance(each, tuple) and len(each) == 4 for each in found.values()):
        raise unsupported_version("SQLAlchemy", "SessionTransaction._connections")
    return found


@cache
def check_sqlalchemy_version() -> None:
    """Raise ConfigurationError if `connections_of` would fail at the commit. Connects to no database."""
    with sys.modules["sqlalchemy.orm"].Session() as session:
        session.begin()
        _connections(session)


def is_autocommit(bind: Any) -> bool:
    """Return whether an engine or a connection has the isolation level AUTOCOMMIT.

    The public `get_isolation_level` needs a connection, and never returns AUTOCOMMIT.
    """
    if not hasattr(bind.dialect, "_on_connect_isolation_level"):
        raise unsupported_version("SQLAlchemy", "Dialect._on_connect_isolation_level")
    level = bind.get_execution_options().get("isolation_level") or bind.dialect._on_connect_isolation_level
    return str(level).upper() == "AUTOCOMMIT"


class SQLAlchemySession(Wrapper):
    """The participant for a SQLAlchemy Session.

    It delegates ending the transaction to the participant for the underlying driver. The Session then commits or rolls
    back to update its objects.
    """

    def __init__(self, session: Any, adapt: Adapt) -> None:
        # SQLAlchemy 2.0 has no `binds` attribute. There, `_check` aborts if the Session uses a second engine.
        if session.twophase or getattr(session, "binds", None):
            raise ConfigurationError(f"Sessions with binds= or twophase=True are not supported; {_ONE_DATABASE}.")
        begins_now = not (session.in_transaction() or getattr(session.bind, "in_transaction", bool)())
        self._session, self._connection = session, session.connection()
        _connections(session)  # an unsupported version must fail now, and not at the commit
        driver = self._connection.connection.driver_connection
        # SQLAlchemy's manual has the engine send BEGIN to SQLite. What a Session's hooks do next must not be lost.
        sends_begin = self._connection.dialect.name == "sqlite" and self._connection.dispatch.begin
        if begins_now and sends_begin and not session.dispatch.after_begin:
            driver.rollback()
        self._inner = adapt(driver)
        self._listeners = [
            (self._connection, "commit", self._refuse_commit),
            (self._connection, "rollback", self._return_connection),
            (session, "before_commit", self._check),
        ]
        self._connection_returned = self._commit_failed = False
        #: Found by a rollback within the block, and raised at the end, where the application cannot swallow it.
        self._mixed: HeuristicMixed | None = None

    def identity(self) -> str:
        try:
            return self._inner.identity()
        except ConfigurationError:
            raise
        except Exception:
            # SQLAlchemy has not seen the error. If the connection is lost, this makes the pool replace its connections.
            with ignoring(Exception):
                self._session.rollback()
            raise

    def tpc_begin(self, xid: Xid) -> None:
        for listener in self._listeners:
            sys.modules["sqlalchemy.event"].listen(*listener)
        self._inner.tpc_begin(xid)

    def mark(self, id: str) -> None:
        self._check(self._session)
        cast(MarkableParticipant, self._inner).mark(id)

    def tpc_commit(self, xid: Xid | None = None) -> None:
        if not self._is_durable:
            self._check(self._session)
        elif self._connection_returned:
            raise ConnectionError("The Session was closed during the commit. Recovery will commit its prepared branch.")
        try:
            super().tpc_commit(xid)
        except BaseException:
            self._commit_failed = True
            raise

    def tpc_rollback(self, xid: Xid | None = None) -> None:
        with ignoring(Exception):  # the whole transaction is rolled back next
            while not self._connection_returned and (savepoint := self._session.get_nested_transaction()):
                savepoint.rollback()
        if self._mixed is not None:
            raise self._mixed
        if not self._connection_returned:
            self._inner.tpc_rollback(xid)

    def release(self, committed: bool) -> None:
        for listener in self._listeners:
            sys.modules["sqlalchemy.event"].remove(*listener)
        try:
            if not self._connection_returned:
                self._release_driver(committed)
        finally:
            (self._commit_session if committed and not self._connection_returned else self._session.rollback)()

    def _release_driver(self, committed: bool) -> None:
        try:
            self._inner.release(committed)
        except BaseException:
            self._connection.invalidate()  # its settings may not be restored, so it must not return to the pool
            raise

    def _commit_session(self) -> None:
        if self._commit_failed or self._connection.invalidated:
            # Recovery commits the branch. The Session must keep its objects and fire its events without a connection.
            self._connection.invalidate()
            self._connection.rollback()
            connections = _connections(self._session)
            for bind, (connection, transaction, _, close) in connections.items():
                connections[bind] = connection, transaction, False, close
        try:
            self._session.commit()
        except BaseException:
            # After an error in a listener, the Session would keep its connection and refuse all further statements.
            if transaction := self._session.get_transaction():
                transaction.close()
            raise

    @property
    def _is_durable(self) -> bool:
        """Whether the branch is prepared in the database, in which case the group may already have decided to commit
        it."""
        return self._prepared and self._inner.guarantee == RECOVERABLE

    def _check(self, session: Any) -> None:
        if self._connection_returned:
            raise TransactionAborted("the Session was rolled back within the block")
        # `get_bind` may choose any engine, and the Session would commit that one after the decision.
        if any(connection is not self._connection for connection in connections_of(self._session)):
            raise TransactionAborted(
                f"before or after enlist(), the Session used a second engine that is not enlisted; "
                f"{_ONE_DATABASE}, and end earlier reads with commit() or rollback()"
            )

    def _flush(self) -> None:
        """Flush until the Session is clean, as `Session.commit` does, because flush hooks may make further changes."""
        self._check(session := self._session)
        for _ in range(_FLUSHES_MAX):
            try:
                session.flush()
                while savepoint := session.get_nested_transaction():
                    savepoint.commit()
            except Exception as error:
                reraise_interrupt(error)
                raise TransactionAborted(
                    f"the Session could not be flushed: {error}", is_transient_for_participant(error)
                ) from error
            self._check(session)
            if not (session.new or session.dirty or session.deleted):
                return
        raise TransactionAborted(f"the Session still has new changes after {_FLUSHES_MAX} flushes")

    def _refuse_commit(self, connection: Any) -> None:
        self._return_connection(connection)
        raise TransactionAborted(
            "Session.commit() was called within the block, but the transaction may only commit when the block ends"
        )

    def _return_connection(self, connection: Any) -> None:
        """Release the driver's connection when the Session rolls back, for example after a failed flush. The pool may
        then give the connection to another thread."""
        if self._connection_returned:
            return
        self._connection_returned = True
        try:
            if not self._is_durable:
                self._inner.tpc_rollback()
        except HeuristicMixed as mixed:
            self._mixed = mixed
        except Exception as error:
            connection.invalidate()  # closing it rolls back too, and the error that caused the rollback stays visible
            reraise_interrupt(error)
        finally:
            with ignoring(Exception):
                self._release_driver(False)
