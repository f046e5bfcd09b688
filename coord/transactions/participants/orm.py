"""A session of SQLAlchemy, and a connection of Django, as participants.

The participant of the driver's connection does the work. These keep the ORM from committing by itself, and tell it the
outcome. Neither uses its ORM's two-phase commit: SQLAlchemy rolls a prepared transaction back when it closes.
"""

from __future__ import annotations

import sys
from collections.abc import Callable
from typing import Any

from coord.errors import ConfigurationError, TransactionAborted
from coord.transactions.participants.base import Participant, Xid, in_transaction, may_pass

_FLUSHES_MAX = 100
_ONE_DATABASE = "enlist one Session for each database"

Adapt = Callable[[Any], Participant]


def is_in_use(resource: Any) -> bool:
    """Whether this is a connection of Django, or a Session, in which its thread has begun something."""
    orm: Any = sys.modules.get("sqlalchemy.orm")
    if hasattr(orm, "scoped_session") and hasattr(orm, "Session"):  # another thread may be importing it
        session = resource() if isinstance(resource, orm.scoped_session) else resource
        if isinstance(session, orm.Session):
            return bool(session.in_transaction())
    return getattr(resource, "in_atomic_block", False) is True


class _Wrapper:
    _inner: Participant
    _prepared = False

    def __getattr__(self, name: str) -> Any:
        return getattr(self._inner, name)

    def _flush(self) -> None:
        raise AssertionError("a wrapper says how")

    def tpc_prepare(self) -> None:
        self._flush()
        self._inner.tpc_prepare()
        self._prepared = True

    def tpc_commit(self, xid: Xid | None = None) -> None:
        if xid is None and not self._prepared:
            self._flush()
        self._inner.tpc_commit(xid)


class SQLAlchemySession(_Wrapper):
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


class DjangoConnection(_Wrapper):
    """The block is an `atomic()` to Django: blocks within it are savepoints, and `on_commit` waits for its end."""

    def __init__(self, alias: str, adapt: Adapt) -> None:
        django = sys.modules["django.db"]
        self._wrapper = django.connections[alias]
        if not self._wrapper.get_autocommit() or self._wrapper.in_atomic_block:
            raise ConfigurationError(f"{in_transaction()}, or enlist outside atomic() and ATOMIC_REQUESTS")
        self._atomic = django.transaction.atomic(using=alias)
        self._inner = adapt(self._wrapper.connection)

    def tpc_begin(self, xid: Xid) -> None:
        self._atomic.__enter__()
        self._wrapper.connection.rollback()  # on SQLite, Django has begun a transaction, which is still empty
        self._inner.tpc_begin(xid)

    def release(self, committed: bool) -> None:
        try:
            self._inner.release(committed)
        finally:
            self._wrapper.set_rollback(not committed)
            self._atomic.__exit__(None, None, None)

    def _flush(self) -> None:
        if self._wrapper.needs_rollback:
            raise TransactionAborted("Django has marked the transaction for a rollback")
