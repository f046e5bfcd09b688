"""SQLAlchemy's AsyncSession as a participant."""

from collections.abc import Callable
from functools import partial
from typing import Any

from coord._extensions.transactions.participants.driver import Await
from coord._extensions.transactions.participants.sqlalchemy import SQLAlchemySession
from coord._extensions.transactions.participants.wrapper import Adapt


class AsyncSession:
    """Wraps a `SQLAlchemySession` participant, just as SQLAlchemy's AsyncSession wraps a Session.

    The participant's methods run on the event loop, in SQLAlchemy's greenlet. Database I/O therefore suspends only the
    current task.
    """

    def __init__(self, session: Any, adapt: Adapt, wait: Await) -> None:
        self._session, self._wait = session, wait
        self._inner = self._call(SQLAlchemySession, session.sync_session, adapt)

    def __getattr__(self, name: str) -> Any:
        found = getattr(self._inner, name)
        return partial(self._call, found) if callable(found) else found

    def _call(self, function: Callable[..., Any], *arguments: Any) -> Any:
        return self._wait(self._session.run_sync(lambda session: function(*arguments)))
