"""Creates, upgrades and checks the schema during a login. These functions block, and may raise psycopg.Error."""

import shlex

import psycopg

from coord._backends.postgres import schema
from coord._backends.postgres.address import Address
from coord._backends.postgres.dialing import Dialed
from coord._text.remedies import RESTORE_TABLES, as_reason
from coord.errors import ConfigurationError, IdentityError, Unavailable

_IS_RESTORING = """SELECT EXISTS (
    SELECT FROM pg_stat_activity WHERE datname = current_database() AND application_name = 'pg_restore')"""
#: A restore adds the primary keys after it has loaded all rows.
_IS_COMPLETE = "SELECT to_regclass('coord.log_pkey') IS NOT NULL AND to_regclass('coord.snapshot_pkey') IS NOT NULL"
_MAY_CREATE_SCHEMA = "SELECT has_database_privilege(current_database(), 'CREATE')"
_MAY_CREATE = """SELECT coalesce(
    has_schema_privilege(to_regnamespace('coord'), 'CREATE'), has_database_privilege(current_database(), 'CREATE'))"""
_PRIVILEGES = """SELECT bool_and(has_table_privilege(t, p))
    FROM unnest(ARRAY['coord.log', 'coord.snapshot']) t, unnest(ARRAY['SELECT', 'INSERT', 'DELETE']) p"""


class SchemaMissing(Unavailable):
    """The login works, but the database has no schema coord."""

    #: Why a new process would refuse to create the schema, with the remedy, or "".
    obstacle = ""
    #: Whether the role has the privilege to create the schema and its tables.
    may_create = True


class SchemaIncomplete(Unavailable):
    """The schema coord has its functions, but a table was dropped or is still being restored."""


def prepare(dialed: Dialed, address: Address, may_install: bool) -> int:
    """Check that the schema is usable, and return its revision. Change nothing unless `may_install`."""
    [revision] = dialed.numbers(schema.FIND_REVISION)
    if not revision:
        _create(dialed, address, may_install)
        revision = schema.REVISION
    if (version := dialed.numbers("SELECT coord.version()")[0]) > schema.VERSION:
        raise IdentityError(
            f"The schema coord in {address.shown} has version {version}, but this release of coord supports only "
            f"version {schema.VERSION}. Nothing was changed. Install the release that the other processes use."
        )
    if not dialed.numbers(_IS_COMPLETE)[0]:
        raise _incomplete(dialed)
    if not dialed.numbers(_PRIVILEGES)[0]:
        raise psycopg.errors.InsufficientPrivilege("it needs SELECT, INSERT and DELETE on the tables")
    # The old functions still work, so a role that may not replace them can continue.
    if revision < schema.REVISION and may_install and dialed.attempt(schema.install()) is not None:
        return schema.REVISION
    return revision


def _incomplete(dialed: Dialed) -> SchemaIncomplete:
    then = ""
    if not dialed.numbers(_MAY_CREATE_SCHEMA)[0]:
        then = f' and `coord schema --role {shlex.quote(dialed.role)} | psql "$ADMIN_URL"`'
    failure = "the schema coord is incomplete, because a table was dropped or is still being restored"
    return SchemaIncomplete(as_reason(failure, RESTORE_TABLES.format(then=then)))


def _create(dialed: Dialed, address: Address, may_install: bool) -> None:
    obstacle = _obstacle(dialed, address)
    if not may_install:
        missing = SchemaMissing(
            "the schema coord is missing. Restore it, or restart the application to start an empty group"
        )
        missing.obstacle = obstacle
        missing.may_create = bool(dialed.numbers(_MAY_CREATE)[0])
        raise missing
    # A new group would collide with the restored rows, and grant locks that are still held.
    if dialed.numbers(_IS_RESTORING)[0]:
        raise Unavailable("pg_restore is running, and may be about to restore the schema coord")
    if obstacle:
        raise ConfigurationError(obstacle)
    dialed.run(schema.install())


def _obstacle(dialed: Dialed, address: Address) -> str:
    """Return `SchemaMissing.obstacle`."""
    [[publications]] = dialed.run(schema.FIND_PUBLICATIONS)
    if not publications:
        return ""
    reason = schema.why_not_published(publications.decode(errors="replace"), shlex.quote(dialed.role))
    return f"Cannot create the schema coord in {address.shown}: {reason}."
