"""Selects a group in PostgreSQL, for the commands that read its tables instead of asking a member or a client."""

from __future__ import annotations

import argparse
from typing import TYPE_CHECKING

from coord._backends.control.errors import USAGE, CommandError
from coord._backends.stores import is_postgres_url
from coord.cli.control import client_settings, endpoints_of
from coord.errors import Unavailable

if TYPE_CHECKING:
    from coord._backends.postgres.direct import Database
    from coord._backends.settings import Settings


class NoSchema(CommandError):
    """The login works, but coord has never used the database."""


def add_database_arguments(parser: argparse.ArgumentParser, *, group: bool = True) -> None:
    parser.add_argument(
        "--endpoints", dest="database", metavar="URL", help="the URL of a PostgreSQL database (COORD_ENDPOINTS)"
    )
    if group:
        parser.add_argument("--group", metavar="NAME", help="the group in that database; default: coord (COORD_GROUP)")
        parser.set_defaults(group_needs_database=True)


def client_flags(args: argparse.Namespace) -> argparse.Namespace:
    """Convert the flags of `add_database_arguments` to those that `client_settings` reads."""
    return argparse.Namespace(
        endpoints=args.database,
        data_dir=args.data_dir,
        control=getattr(args, "control", None),
        remote_group=args.group,
        remote_key=None,
        remote_allowed=None,
    )


def database_of(args: argparse.Namespace) -> Settings | None:
    """Return the settings of the selected group in PostgreSQL, or None if the command is to use a member."""
    flags = client_flags(args)
    if is_postgres_url(endpoints_of(flags)):
        return client_settings(flags)
    if args.database is not None:
        raise CommandError(
            "For this command, --endpoints must be a postgresql:// URL. To select a member, pass --data-dir DIR.", USAGE
        )
    if args.group is not None and "group_needs_database" in args:
        raise CommandError("--group selects a group in PostgreSQL. Pass --endpoints URL, or remove --group.", USAGE)
    return None


def open_database(settings: Settings, *, may_install: bool = False) -> Database:
    """Connect to the database. Raises NoSchema, or the errors of `coord.connect` without retrying."""
    from coord._backends.extras import loading
    from coord.client import Client

    with settings.naming_sources():
        Client(settings.addresses, group=settings.group)  # never started: it checks the URL, the name and the driver
    with loading("PostgreSQL"):
        from coord._backends.postgres.address import parse
        from coord._backends.postgres.direct import Database
        from coord._backends.postgres.installation import SchemaMissing

    address = parse(str(settings.endpoints))
    try:
        return Database(address, settings.group, may_install=may_install)
    except SchemaMissing as missing:
        if missing.obstacle:
            raise Unavailable(missing.obstacle) from None
        raise NoSchema(
            f"{address.shown} has no schema coord. The first process that connects creates it. Check the URL."
        ) from None
    except Unavailable as error:
        raise Unavailable(f"Cannot connect to {address.shown}: {error}. Check the URL and the server.") from None


def no_group(database: Database) -> str:
    return (
        f"There is no group {database.group!r} in {database.address.shown}. The first process that connects creates "
        "it. Check --group or COORD_GROUP."
    )
