"""Finds the participant for what a user enlists."""

from __future__ import annotations

import inspect
import sys
from functools import partial
from typing import Any, Literal

from coord.errors import ConfigurationError
from coord.transactions.participants.base import BEST_EFFORT, MARKABLE, RECOVERABLE, BestEffort, Participant
from coord.transactions.participants.orm import DjangoConnection, SQLAlchemySession
from coord.transactions.participants.postgresql import Await, Marked, Prepared
from coord.transactions.participants.sqlite import SQLite

Mode = Literal["prepare", "marker", "best effort"] | None
#: The guarantees that each mode accepts.
_GUARANTEES = {
    None: (RECOVERABLE, MARKABLE),
    "prepare": (RECOVERABLE,),
    "marker": (MARKABLE,),
    "best effort": (BEST_EFFORT,),
}


def check_mode(mode: Mode) -> None:
    if mode not in _GUARANTEES:
        raise ConfigurationError(f'mode={mode!r}: expected "prepare", "marker", "best effort" or None')


def adapt(resource: Any, mode: Mode = None, wait: Await | None = None) -> Participant:
    """wait: for asynchronous connections. ConfigurationError if there is no participant for it in this mode."""
    check_mode(mode)
    participant: Participant = resource if hasattr(resource, "guarantee") else _find(resource, mode, wait)
    if participant.guarantee not in _GUARANTEES[mode]:
        fitting = [name for name, accepted in _GUARANTEES.items() if name and participant.guarantee in accepted]
        advice = f"give mode={fitting[0]!r}" if fitting else "see coord.Participant"
        raise ConfigurationError(f"the guarantee of a {type(resource).__name__} is {participant.guarantee!r}; {advice}")
    return participant


def _find(resource: Any, mode: Mode, wait: Await | None) -> Any:
    postgresql, inner = Marked if mode == "marker" else Prepared, partial(adapt, mode=mode)
    if mode == "best effort":
        verbs = [getattr(resource, verb, None) for verb in ("commit", "rollback")]
        if all(callable(verb) and not inspect.iscoroutinefunction(verb) for verb in verbs):
            if _commits_by_itself(resource):
                raise ConfigurationError("in autocommit mode nothing can be rolled back; switch that off first")
            return BestEffort(resource)
    elif _is(resource, "sqlite3.Connection"):
        return SQLite(resource)
    elif _is(resource, "psycopg.Connection", "psycopg2.extensions.connection"):
        return postgresql(resource)
    elif _is(resource, "psycopg.AsyncConnection") and wait is not None:
        return postgresql(resource, wait)
    elif _is(resource, "sqlalchemy.orm.Session"):
        return SQLAlchemySession(resource, inner)
    elif wait is None:  # these belong to a thread, and `coord.aio` calls on another one
        if _is(resource, "sqlalchemy.orm.scoped_session"):
            return SQLAlchemySession(resource(), inner)
        if _is(resource, "django.db.backends.base.base.BaseDatabaseWrapper", "django.utils.connection.ConnectionProxy"):
            return DjangoConnection(resource.alias, inner)
    raise ConfigurationError(
        f"a {type(resource).__name__} cannot take part; give a connection of sqlite3, psycopg, psycopg2 or Django, "
        'a Session of SQLAlchemy, a coord.Participant, or with mode="best effort" what has commit() and rollback()'
    )


def _commits_by_itself(resource: Any) -> bool:
    autocommit = (
        resource.get_autocommit() if hasattr(resource, "get_autocommit") else getattr(resource, "autocommit", None)
    )
    if _is(resource, "sqlite3.Connection") and not isinstance(autocommit, bool):
        return resource.isolation_level is None and not resource.in_transaction
    return autocommit is True


def _is(resource: object, *classes: str) -> bool:
    names = (path.rpartition(".") for path in classes)
    return any(isinstance(resource, getattr(sys.modules.get(module), name, ())) for module, _, name in names)
