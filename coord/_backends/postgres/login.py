"""Opens a connection and checks that coord can use it. These functions block, so they run on a background thread."""

import re
import secrets
from contextlib import ExitStack, closing
from typing import Any, NamedTuple

import psycopg

from coord._backends.postgres import installation, schema
from coord._backends.postgres.address import Address
from coord._backends.postgres.dialing import Dialed, each_address, each_server
from coord._text import remedies
from coord.errors import ConfigurationError, CoordError, ErrorKind, Unavailable, with_kind

#: Seconds to wait for the test notification, and for each response to the connection that sends it.
_NOTIFY_SECONDS, _PROBE_SECONDS = 0.25, 2.0
#: Replaces connect_timeout=0, because a process that waits forever would never try another server.
_LONGEST_SECONDS = 130
#: The refusals that a server may count against the client's address. RDS checks IAM tokens through PAM.
_WRONG_PASSWORD = re.compile(r"(password|SASL|PAM|LDAP|RADIUS) authentication failed|wrong password", re.I)
#: The refusals that may concern only the use of TLS, or its absence.
_WRONG_TRANSPORT = re.compile(r"SSL required|connection is insecure|pg_hba\.conf.*(encryption|SSL o(n|ff))", re.I)
_SERVER_RESPONSE = re.compile(r"\b(FATAL|ERROR): ")

_SERVER = """SELECT pg_is_in_recovery() OR current_setting('transaction_read_only') = 'on',
    current_setting('server_version_num')::int / 10000"""


class Login(NamedTuple):
    """See `coord._backends.postgres.link.Link` for the fields."""

    dialed: Dialed
    listens: bool
    has_recovered: bool
    #: The revision of the schema, after any upgrade.
    revision: int

    @property
    def connection(self) -> psycopg.Connection[Any]:
        return self.dialed.connection


def log_in(address: Address, may_install: bool) -> Login:
    """Connect, and create or upgrade the schema if `may_install` is true.

    Raises Unavailable if a retry may succeed, IdentityError for a newer schema, and otherwise ConfigurationError.
    """
    with ExitStack() as on_error:
        dialed = _connect(address)
        on_error.callback(dialed.close)
        try:
            _check_server(dialed, address)
            revision = installation.prepare(dialed, address, may_install)
            login = Login(dialed, _receives_notifications(dialed), _has_recovered(dialed), revision)
        except psycopg.Error as error:
            failure = _failure(address, dialed.role, error)
        else:
            on_error.pop_all()
            return login
    raise failure


def _failure(address: Address, role: str, error: psycopg.Error) -> CoordError:
    if isinstance(error, psycopg.OperationalError) or error.sqlstate is None:  # a lost connection has no code
        return Unavailable(describe(address, error, role))
    problem = _quote(address, error)
    if isinstance(error, psycopg.errors.RaiseException):
        return ConfigurationError(f"Cannot create the schema coord in {address.shown}: {problem}.")
    is_denied = isinstance(error, psycopg.errors.InsufficientPrivilege)
    failure = f"The role {role!r} cannot create or use" if is_denied else "Cannot use"
    message = f"{failure} the schema coord in {address.shown}: {problem}. Nothing was changed."
    return ConfigurationError(remedies.sentences(message, remedies.for_postgres_schema(error.sqlstate, role)))


def describe(address: Address, error: psycopg.Error, role: str) -> str:
    """Return the text of a driver's error and any remedy, without a final full stop. Do not chain the error itself."""
    problem = _quote(address, error)
    return remedies.as_reason(problem, remedies.for_postgres(error.sqlstate, problem, role))


def _quote(address: Address, error: psycopg.Error) -> str:
    """Return the text of a driver's error on one line, without the password."""
    text = address.redact(error.diag.message_primary or str(error)).strip()
    text = re.sub(r"\s*Is the server running[^?]*\?", "", text)  # libpq asks this after every kind of error
    # libpq indents a hint, and also the rest of a sentence that it has wrapped.
    text = re.sub(r"(?<![.?:\s])\n(?=\S|\s+[A-Z])", ". ", text)
    return " ".join(text.split()).rstrip(".")


def _connect(address: Address) -> Dialed:
    """Return a connection to the first server that accepts one."""
    timeout = address.parameters["connect_timeout"]
    if not re.fullmatch(r"[0-9]{1,6}", timeout):
        raise ConfigurationError(f"connect_timeout in the address of {address.shown} must be a number of seconds.")
    servers, errors = list(each_server(address.parameters)), list[psycopg.Error]()
    for server in servers:
        try:
            attempts = each_address(server)
        except psycopg.Error as error:
            errors.append(error)
            continue
        for attempt in attempts:
            try:
                return Dialed(attempt, int(timeout) or _LONGEST_SECONDS)
            except psycopg.Error as error:
                errors.append(_without_fallback(error))
    problem = "; ".join(dict.fromkeys(_quote(address, error) for error in errors))
    if not all(isinstance(error, psycopg.OperationalError) for error in errors):
        raise ConfigurationError(f"libpq rejected the address of {address.shown}: {problem}. Correct that option.")
    reasons = "\n".join(map(str, errors))
    if remedy := remedies.for_refused_login(reasons):
        kind = ErrorKind.PASSWORD_REFUSED if _WRONG_PASSWORD.search(reasons) else None
        raise with_kind(kind, ConfigurationError(f"Cannot log in to {address.shown}: {problem}. {remedy}"))
    # Among several servers, a standby may be about to be promoted.
    if len(errors) == 1 and re.search("session is read-only|in hot standby mode", reasons):
        raise _read_only(address)
    raise Unavailable(remedies.as_reason(problem, remedies.for_postgres(None, problem)))


def _without_fallback(error: psycopg.Error) -> psycopg.Error:
    """Return `error` without the refusal of the transport that the server does not accept.

    With sslmode=prefer or allow, libpq tries a failed login both with and without TLS, and reports both responses. If
    the server accepts only one transport, its response on that one is the cause, such as a limit on connections.
    """
    lines = str(error).splitlines()
    others = [line for line in lines if not _WRONG_TRANSPORT.search(line)]
    if others != lines and any(map(_SERVER_RESPONSE.search, others)):
        return psycopg.OperationalError("\n".join(others))
    return error


def _read_only(address: Address) -> CoordError:
    error = ConfigurationError(f"{address.shown} is a standby or is read-only. {remedies.MAKE_WRITABLE}")
    return with_kind(ErrorKind.READ_ONLY, error)


def _check_server(dialed: Dialed, address: Address) -> None:
    is_read_only, release = dialed.numbers(_SERVER)
    if is_read_only:
        raise _read_only(address)
    if release < schema.OLDEST_SERVER:
        raise ConfigurationError(f"{address.shown} runs PostgreSQL {release}. Use {schema.OLDEST_SERVER} or later.")


def _has_recovered(dialed: Dialed) -> bool:
    """Return `Login.has_recovered`. If the server refuses the function, as Aurora does, true is the safe answer."""
    return dialed.attempt("SELECT pg_last_wal_replay_lsn() IS NOT NULL") != [[b"f"]]


def _receives_notifications(dialed: Dialed) -> bool:
    """Return whether a notification from another connection arrives while `dialed` is idle.

    Its own notification would arrive even through a transaction pooler. The channel is used only once, because a pooler
    keeps the subscription on a server connection that other clients share.
    """
    channel = f"coord_probe_{secrets.token_hex(8)}"
    dialed.run(f"LISTEN {channel}")
    try:
        with closing(Dialed(dialed.parameters, _PROBE_SECONDS)) as other:
            other.run(f"NOTIFY {channel}")
    except psycopg.Error:
        return dialed.is_notified_within(0)  # polling works too, for example at the server's connection limit
    return dialed.is_notified_within(_NOTIFY_SECONDS)
