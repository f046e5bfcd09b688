"""Finds the participant for a resource that the application enlists."""

import inspect
import sys
from functools import partial
from typing import Any, Literal

from coord._extensions.transactions.participants.async_session import AsyncSession
from coord._extensions.transactions.participants.asyncpg_driver import Asyncpg, AsyncpgInSQLAlchemy
from coord._extensions.transactions.participants.base import BEST_EFFORT, MARKABLE, RECOVERABLE, BestEffort, Participant
from coord._extensions.transactions.participants.django import participant_for
from coord._extensions.transactions.participants.driver import FAILED, Await, PostgresDriver
from coord._extensions.transactions.participants.postgresql_marker import Marked
from coord._extensions.transactions.participants.postgresql_prepare import Prepared
from coord._extensions.transactions.participants.psycopg_drivers import psycopg_driver
from coord._extensions.transactions.participants.sqlalchemy import (
    SQLAlchemySession,
    binds_of,
    check_sqlalchemy_version,
    connections_of,
    is_autocommit,
)
from coord._extensions.transactions.participants.sqlite import SQLite
from coord.errors import ConfigurationError

Mode = Literal["prepare", "marker", "best effort"] | None
#: The guarantees that each mode accepts.
_GUARANTEES = {
    None: (RECOVERABLE, MARKABLE),
    "prepare": (RECOVERABLE,),
    "marker": (MARKABLE,),
    "best effort": (BEST_EFFORT,),
}
_USE_BEST_EFFORT = (
    'If you can tolerate losing its changes in a crash, enlist it in a two-phase commit with mode="best effort", and '
    "do not register it."
)
#: The remedy if a participant's guarantee does not fit the mode.
_REMEDIES = {RECOVERABLE: 'Use mode="prepare".', MARKABLE: 'Use mode="marker".', BEST_EFFORT: _USE_BEST_EFFORT}

_PSYCOPG = "psycopg.Connection", "psycopg2.extensions.connection"
_DJANGO = "django.db.backends.base.base.BaseDatabaseWrapper", "django.utils.connection.ConnectionProxy"
_SESSION, _SCOPED_SESSION = "sqlalchemy.orm.Session", "sqlalchemy.orm.scoped_session"
_SQLALCHEMY_CONNECTION = "sqlalchemy.engine.Connection"
_ASYNC_SESSION = "sqlalchemy.ext.asyncio.AsyncSession"
ASYNC_SCOPED_SESSION = "sqlalchemy.ext.asyncio.async_scoped_session"


def check_mode(mode: Mode) -> None:
    if mode not in _GUARANTEES:
        raise ConfigurationError(f'mode must be "prepare", "marker", "best effort" or None, got {mode!r}')


def adapt(resource: Any, mode: Mode = None, wait: Await | None = None) -> Participant:
    """Return the participant for `resource`. Raises ConfigurationError if the resource does not support `mode`.

    wait: set by `coord.aio`, which calls the participant on a different thread from the application's.
    """
    check_mode(mode)
    participant: Participant = resource if hasattr(resource, "guarantee") else _find(resource, mode, wait)
    return _require_guarantee(participant, mode, resource)


def is_asynchronous(resource: object) -> bool:
    """Return whether `resource` is asynchronous, in which case `adapt` requires the `wait` argument."""
    return is_instance(resource, "psycopg.AsyncConnection", "asyncpg.Connection", _ASYNC_SESSION, ASYNC_SCOPED_SESSION)


def is_in_use(resource: Any) -> bool:
    """Return whether `resource` is a Session or a Django connection with an open transaction."""
    if is_instance(session := _unscoped(resource), _SESSION):
        return bool(session.in_transaction())
    return getattr(resource, "in_atomic_block", False) is True


def is_instance(resource: object, *classes: str) -> bool:
    """Like `isinstance`, for classes given by their dotted paths. Imports nothing."""
    names = (path.rpartition(".") for path in classes)
    return any(isinstance(resource, getattr(sys.modules.get(module), name, ())) for module, _, name in names)


def _find(resource: Any, mode: Mode, wait: Await | None) -> Any:
    if wait is None and is_asynchronous(resource):
        raise _refusal(resource, "The resource is asynchronous. Enlist and register it through coord.aio.")
    if wait is not None and is_instance(resource, _SCOPED_SESSION, *_DJANGO):
        raise _refusal(
            resource,
            "The resource belongs to one thread, but coord.aio commits on another thread. "
            "Run the whole transaction on one thread, using the coordinator's `sync` attribute.",
        )
    for_connection = partial(_for_connection, resource=resource, mode=mode)
    if is_instance(resource, *_DJANGO):
        return participant_for(resource, for_connection, best_effort=mode == "best effort")
    if mode == "best effort":
        if obstacle := _obstacle_to_best_effort(resource):
            raise _refusal(resource, obstacle)
        if is_instance(resource, _SESSION, _SCOPED_SESSION):
            check_sqlalchemy_version()
        return BestEffort(resource, partial(_has_failed, resource))
    session = resource() if is_instance(resource, _SCOPED_SESSION, ASYNC_SCOPED_SESSION) else resource
    if is_instance(session, _SESSION):
        return SQLAlchemySession(session, for_connection)
    if wait is not None and is_instance(session, _ASYNC_SESSION):
        return AsyncSession(session, partial(_for_async_session, session, mode), wait)
    return for_connection(resource, wait=wait)


def _for_connection(connection: Any, resource: object, mode: Mode, wait: Await | None = None) -> Participant:
    """Return the participant for a database driver's `connection`.

    `resource` is the object that the application passed: either the connection itself or the object that owns it.
    """
    if is_instance(connection, "sqlite3.Connection"):
        return _require_guarantee(SQLite(connection), mode, resource)
    if is_instance(connection, *_PSYCOPG):
        return _postgresql(psycopg_driver(connection), mode)
    if wait is not None and is_instance(connection, "psycopg.AsyncConnection"):
        return _postgresql(psycopg_driver(connection, wait), mode)
    if wait is not None and is_instance(connection, "asyncpg.Connection"):
        return _postgresql(Asyncpg(connection, wait), mode)
    supported = (
        "Use a sqlite3, psycopg or psycopg2 connection, directly or through Django or a SQLAlchemy Session. "
        "With coord.aio, you can also use psycopg's AsyncConnection or asyncpg, directly or through an AsyncSession. "
        "For other drivers, implement coord.Participant."
    )
    raise _refusal(resource, supported if _obstacle_to_best_effort(resource) else f"{supported} {_USE_BEST_EFFORT}")


def _for_async_session(session: Any, mode: Mode, connection: Any) -> Participant:
    """Return the participant for the driver connection underlying an AsyncSession. Runs in SQLAlchemy's greenlet."""
    wait = sys.modules["sqlalchemy.util"].await_only
    if is_instance(connection, "asyncpg.Connection"):
        return _postgresql(AsyncpgInSQLAlchemy(session.sync_session.connection(), wait), mode)
    return _for_connection(connection, session, mode, wait)


def _postgresql(driver: PostgresDriver, mode: Mode) -> Participant:
    return Marked(driver) if mode == "marker" else Prepared(driver)


def _require_guarantee(participant: Participant, mode: Mode, resource: object) -> Participant:
    if participant.guarantee not in _GUARANTEES[mode]:
        remedy = _REMEDIES.get(participant.guarantee, "See coord.Participant for the valid guarantees.")
        raise _refusal(
            resource, f"Its guarantee is {participant.guarantee!r}, which is incompatible with the mode. {remedy}"
        )
    return participant


def _obstacle_to_best_effort(resource: Any) -> str:
    """Return the reason why `resource` cannot be enlisted in best-effort mode, or "" if it can be enlisted."""
    methods = [getattr(resource, name, None) for name in ("commit", "rollback")]
    if is_asynchronous(resource) or not all(callable(one) and not inspect.iscoroutinefunction(one) for one in methods):
        return "Best-effort mode needs synchronous commit() and rollback() methods."
    if not is_instance(resource, *_DJANGO) and _commits_by_itself(resource):  # Django gets an atomic() block
        return "In autocommit mode, nothing can be rolled back. Turn autocommit off first."
    return ""


def _commits_by_itself(resource: Any) -> bool:
    if is_instance(session := _unscoped(resource), _SESSION):
        return any(map(is_autocommit, binds_of(session)))
    if is_instance(resource, _SQLALCHEMY_CONNECTION):
        return is_autocommit(resource)
    autocommit = (
        resource.get_autocommit() if hasattr(resource, "get_autocommit") else getattr(resource, "autocommit", None)
    )
    if is_instance(resource, "sqlite3.Connection") and not isinstance(autocommit, bool):
        return resource.isolation_level is None and not resource.in_transaction
    return autocommit is True


def _has_failed(resource: Any) -> bool:
    """Return whether `resource` has a PostgreSQL transaction in which a statement has failed."""
    if is_instance(session := _unscoped(resource), _SESSION):
        return any(map(_has_failed, connections_of(session)))
    if is_instance(resource, _SQLALCHEMY_CONNECTION):
        # If it is invalidated, its commit raises.
        return not (resource.closed or resource.invalidated) and _has_failed(resource.connection.driver_connection)
    return is_instance(resource, *_PSYCOPG) and psycopg_driver(resource).status == FAILED


def _unscoped(resource: Any) -> Any:
    return resource() if is_instance(resource, _SCOPED_SESSION) else resource


def _refusal(resource: object, why: str) -> ConfigurationError:
    return ConfigurationError(f"This {type(resource).__name__} cannot take part in the transaction. {why}")
