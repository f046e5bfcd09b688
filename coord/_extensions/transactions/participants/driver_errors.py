"""Classifies the errors of database drivers and ORMs. Classes are matched by name, so no driver is imported."""

from traceback import walk_tb

#: SQLSTATEs, or their classes, after which the same transaction may succeed.
_TRANSIENT_STATES = (
    "08",  # lost connection; PgBouncer reports all of its failures as 08P01
    *("25P03", "25P04", "55P03", "57014", "57P05"),  # timeouts
    *("40000", "40001", "40P01"),  # serialization failure, deadlock
    *("53000", "53200", "53300"),  # no memory, connection or slot for a prepared transaction is free
    *("57P01", "57P02", "57P03"),  # the server stopped, crashed or is starting
)
#: Errors without an SQLSTATE that are transient if their message contains one of these strings. The drivers use the
#: same classes for programming errors, such as a missing table or a closed cursor.
_TRANSIENT_MESSAGES = {
    "sqlite3.OperationalError": ("database is locked", "table is locked", "schema is locked"),
    "psycopg.OperationalError": ("",),
    "psycopg2.OperationalError": ("",),
    "psycopg2.InterfaceError": ("connection already closed",),
    "psycopg2.DatabaseError": ("server closed the connection", "SSL ", "from server", "no message from the libpq"),
    "asyncpg.InterfaceError": ("connection is closed", "connection has been closed"),
    "sqlalchemy.StaleDataError": ("",),
    "sqlalchemy.TimeoutError": ("",),
}
#: libpq reports a rejected login like a lost connection, without an SQLSTATE.
_LOGIN_REJECTED = (
    "authentication failed",
    "no password supplied",
    "pg_hba.conf",
    "does not exist",
    "permission denied",
)
_DRIVERS = ("sqlite3", "psycopg", "psycopg2", "asyncpg")
#: The ORMs raise these from the driver's error. SQLAlchemy's adapter for asyncpg adds a second layer, named Error.
_WRAPPERS = {"django.Error", "sqlalchemy.DBAPIError", "sqlalchemy.Error"}


def sqlstate(error: BaseException) -> str:
    """Return the SQLSTATE of a driver's error, or ""."""
    code = getattr(error, "sqlstate", None) or getattr(error, "pgcode", None)
    return code if isinstance(code, str) else ""


def is_transient(error: BaseException) -> bool:
    """Return whether `error` is a transient database error, so that retrying the transaction may succeed.

    Deadlocks, serialization failures, timeouts and lost connections are transient. `error` may be any exception that
    the application raised.
    """
    if getattr(error, "connection_invalidated", False) is True:  # SQLAlchemy has detected a lost connection
        return True
    error = _unwrap(error)
    if code := sqlstate(error):
        return code.startswith(_TRANSIENT_STATES)
    if isinstance(error, ConnectionError):  # asyncpg does not wrap the errors of its socket
        return any(frame.f_globals.get("__package__") == "asyncpg" for frame, _ in walk_tb(error.__traceback__))
    transient = (text for name in _class_names(error) for text in _TRANSIENT_MESSAGES.get(name, ()))
    return any(text in str(error) for text in transient) and not any(text in str(error) for text in _LOGIN_REJECTED)


def is_transient_for_participant(error: BaseException) -> bool:
    """Return whether a participant's error is transient.

    A participant's errors always concern its resource, so this check is broader than `is_transient`. It also accepts
    any OSError, and an OperationalError from an unknown driver.
    """
    if is_transient(error):
        return True
    error = _unwrap(error)
    names = [name.split(".") for name in _class_names(error)]
    if sqlstate(error) or any(package in _DRIVERS for package, _ in names):
        return False
    return any(name in ("OSError", "OperationalError", "InterfaceError") for _, name in names)


def _unwrap(error: BaseException) -> BaseException:
    while error.__cause__ is not None and _WRAPPERS & _class_names(error):
        error = error.__cause__
    return error


def _class_names(error: BaseException) -> set[str]:
    """Return the error's class and its bases, each as "package.Class"."""
    return {f"{kind.__module__.partition('.')[0]}.{kind.__name__}" for kind in type(error).__mro__}
