"""A SQLAlchemy Session as a participant.

SQLAlchemy's own two-phase commit is not used, because it rolls a prepared transaction back when the Session closes.
"""

from __future__ import annotations

import sys
from typing import Any

from coord.errors import ConfigurationError, TransactionAborted
from coord.transactions.participants.base import Xid, may_pass
from coord.transactions.participants.wrapper import Adapt, Wrapper

_FLUSHES_MAX = 100
_ONE_DATABASE = "enlist one Session for each database"


class SQLAlchemySession(Wrapper):
    def __init__(self, session: Any, adapt: Adapt) -> None:
        if session.twophase or getattr(session, "binds", None):
            raise ConfigurationError(f"{_ONE_DATABASE}, without binds= and twophase=True")
        begins_now = not (session.in_transaction() or getattr(session.bind, "in_transaction", bool)())
        self._session, self._connection = session, session.connection()
        driver = self._connection.connection.driver_connection
        # SQLAlchemy's manual has the engine send BEGIN to SQLite. What a Session's hooks do next must not be lost.
        sends_begin = self._connection.dialect.name == "sqlite" and self._connection.dispatch.begin
        if begins_now and sends_begin and not session.dispatch.after_begin:
            driver.rollback()
        self._inner = adapt(driver)
        self._listeners = [
            (self._connection, "commit", self._refuse_commit),
            (self._connection, "rollback", self._give_back),
            (session, "before_commit", self._check),
            (session, "after_begin", self._note_connection),
        ]
        self._given_back = self._has_strayed = False

    def tpc_begin(self, xid: Xid) -> None:
        for listener in self._listeners:
            sys.modules["sqlalchemy.event"].listen(*listener)
        self._inner.tpc_begin(xid)

    def tpc_rollback(self, xid: Xid | None = None) -> None:
        if not self._given_back:
            self._inner.tpc_rollback(xid)

    def release(self, committed: bool) -> None:
        for listener in self._listeners:
            sys.modules["sqlalchemy.event"].remove(*listener)
        try:
            if not self._given_back:
                self._inner.release(committed)
        finally:
            (self._session.commit if committed else self._session.rollback)()

    def _check(self, session: Any) -> None:
        if self._given_back:
            raise TransactionAborted("the Session was rolled back within the block")
        if self._has_strayed:
            raise TransactionAborted(f"the Session has used a second engine, which takes no part: {_ONE_DATABASE}")

    def _note_connection(self, session: Any, transaction: Any, connection: Any) -> None:
        """`get_bind` may choose any engine, and the session would commit that one after the decision."""
        self._has_strayed |= connection is not self._connection

    def _flush(self) -> None:
        """Until it is clean, as `Session.commit` does: the hooks of a flush may change more."""
        self._check(session := self._session)
        for _ in range(_FLUSHES_MAX):
            try:
                session.flush()
            except Exception as error:
                raise TransactionAborted(f"the Session could not be flushed: {error}", may_pass(error)) from error
            self._check(session)
            if not (session.new or session.dirty or session.deleted):
                return
        raise TransactionAborted(f"the Session has new changes after each of {_FLUSHES_MAX} flushes")

    def _refuse_commit(self, connection: Any) -> None:
        self._give_back(connection)
        raise TransactionAborted("Session.commit() was called within the block, whose end commits")

    def _give_back(self, connection: Any) -> None:
        """The session rolls back, as after a failed flush. Then the pool may give its connection to another thread."""
        if not self._given_back:
            self._given_back = True
            try:
                self._inner.tpc_rollback()
            finally:
                self._inner.release(False)
