"""Opens a connection and checks that coord can use it. These functions block, so they run on a background thread."""

from __future__ import annotations

import secrets
import time
from contextlib import ExitStack
from typing import Any, NamedTuple

import psycopg
from psycopg import pq
from psycopg.conninfo import make_conninfo

from coord._backends.postgres import schema
from coord._backends.postgres.address import Address
from coord.errors import ConfigurationError, CoordError, IdentityError, Unavailable
from coord.transports.poller import wait_readable

#: Seconds to wait for the test notification.
_NOTIFY_SECONDS = 0.25
#: libpq reports no error code for a failed login, so these phrases identify the refusals that are temporary.
_BUSY = "too many", "connection slots", "no more connections", "max client", "timeout expired"

_SERVER = """SELECT pg_is_in_recovery() OR current_setting('transaction_read_only') = 'on',
    pg_last_wal_replay_lsn() IS NOT NULL, current_setting('server_version_num')::int / 10000,
    EXISTS (SELECT FROM pg_proc p JOIN pg_namespace n ON n.oid = pronamespace
            WHERE nspname = 'coord' AND proname = 'version')"""
_PRIVILEGES = """SELECT bool_and(has_table_privilege(t, p))
    FROM unnest(ARRAY['coord.log', 'coord.snapshot']) t, unnest(ARRAY['SELECT', 'INSERT', 'DELETE']) p"""


class Login(NamedTuple):
    """See `coord._backends.postgres.link.Link` for the fields."""

    connection: psycopg.Connection[Any]
    listens: bool
    has_recovered: bool


def log_in(address: Address, may_install: bool) -> Login:
    """Connect, and create the schema if it is missing and `may_install` is true.

    Raises Unavailable if a retry may succeed, IdentityError for a newer schema, and otherwise ConfigurationError.
    """
    with ExitStack() as on_error:
        connection = _connect(address)
        on_error.callback(connection.close)
        try:
            has_recovered = _check(connection, address, may_install)
            login = Login(connection, _receives_notifications(connection, address), has_recovered)
        except psycopg.errors.InsufficientPrivilege as error:
            raise _lacks_privilege(address, connection, describe(address, error)) from None
        except psycopg.OperationalError as error:
            raise Unavailable(describe(address, error)) from None
        except psycopg.Error as error:
            raise ConfigurationError(
                f"Cannot use the schema coord in {address.shown}: {describe(address, error)}. Nothing was changed. "
                "Check that the server is PostgreSQL, and that nothing else uses a schema of that name."
            ) from None
        on_error.pop_all()
    return login


def describe(address: Address, error: psycopg.Error) -> str:
    """Return the text of a driver's error on one line, without the password. Do not chain the error itself."""
    return " ".join(address.redact(error.diag.message_primary or str(error)).split()).rstrip(".")


def _open(address: Address) -> psycopg.Connection[Any]:
    # A transaction pooler may not support prepared statements.
    return psycopg.connect(make_conninfo("", **address.parameters), autocommit=True, prepare_threshold=None)


def _connect(address: Address) -> psycopg.Connection[Any]:
    is_up = False
    while True:
        try:
            return _open(address)
        except psycopg.OperationalError as error:
            problem = describe(address, error)
        except psycopg.Error as error:
            raise ConfigurationError(f"The address {address.shown} is invalid: {describe(address, error)}") from None
        if any(phrase in problem.lower() for phrase in _BUSY):
            raise Unavailable(problem)
        # A login counts as refused only between two successful pings, since the server may be starting or stopping.
        was_up, is_up = is_up, pq.PGconn.ping(make_conninfo("", **address.parameters).encode()) == pq.Ping.OK
        if not is_up:
            raise Unavailable(problem)
        if was_up:
            raise ConfigurationError(
                f"PostgreSQL refused the login to {address.shown}: {problem}. Check the user, password and database in "
                "the address, and that it leads to the primary."
            )


def _check(connection: psycopg.Connection[Any], address: Address, may_install: bool) -> bool:
    """Check the server and the schema. Return `Login.has_recovered`."""
    is_read_only, has_recovered, release, is_installed = _row(connection, _SERVER)
    if is_read_only:
        raise ConfigurationError(f"{address.shown} is a standby or is read-only. Use the address of the primary.")
    if release < schema.OLDEST_SERVER:
        raise ConfigurationError(f"{address.shown} runs PostgreSQL {release}. Use {schema.OLDEST_SERVER} or later.")
    if not is_installed and not may_install:
        raise Unavailable("the schema coord is missing. Restore it, or restart the application to start an empty group")
    if not is_installed:
        connection.execute(schema.install().encode())
    if (version := _row(connection, "SELECT coord.version()")[0]) > schema.VERSION:
        raise IdentityError(
            f"The schema coord in {address.shown} has version {version}, but this release of coord supports only "
            f"version {schema.VERSION}. Nothing was changed. Install the release that the other processes use."
        )
    if not _row(connection, _PRIVILEGES)[0]:
        raise _lacks_privilege(address, connection, "it needs SELECT, INSERT and DELETE on the tables")
    return bool(has_recovered)


def _row(connection: psycopg.Connection[Any], query: str) -> Any:
    return connection.execute(query.encode()).fetchone()


def _lacks_privilege(address: Address, connection: psycopg.Connection[Any], why: str) -> CoordError:
    role = connection.info.user
    return ConfigurationError(
        f"The role {role!r} cannot create or use the schema coord in {address.shown}: {why}. Nothing was changed. "
        f"Have an administrator run the SQL that `coord schema --role {role}` prints."
    )


def _receives_notifications(connection: psycopg.Connection[Any], address: Address) -> bool:
    """Return whether a notification from another connection arrives while `connection` is idle.

    Its own notification would arrive even through a transaction pooler. The channel is used only once, because a pooler
    keeps the subscription on a server connection that other clients share.
    """
    channel, raw = f"coord_probe_{secrets.token_hex(8)}", connection.pgconn
    connection.execute(f"LISTEN {channel}".encode())
    try:
        with _open(address) as other:
            other.execute(f"NOTIFY {channel}".encode())
    except psycopg.OperationalError:
        return False  # polling works too, for example at the server's connection limit
    deadline = time.monotonic() + _NOTIFY_SECONDS
    while wait_readable([raw.socket], deadline - time.monotonic()):
        raw.consume_input()
        if raw.notifies():
            return True
    return False
