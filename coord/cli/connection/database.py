"""Opens a group's tables in PostgreSQL, for commands that must not create the group or a session, as a client would."""

from __future__ import annotations

import math
from typing import TYPE_CHECKING

from coord._backends.control.errors import CommandError
from coord.errors import Unavailable

if TYPE_CHECKING:
    from coord._backends.postgres.direct import Database
    from coord._backends.settings import Settings

#: A dropped schema looks like a first installation, for which the remedy would replace the data with an empty group.
RESTORE_FIRST = (
    "If the application has used this database before, restore the schema coord from a database backup, or run "
    "`coord snapshot restore FILE`. Do that before any process starts, because it would start an empty group."
)


class NoSchema(CommandError):
    """The login works, but coord has never used the database, or its schema was dropped."""

    may_create = True


def open_database(settings: Settings, *, may_install: bool = False, timeout: float | None = None) -> Database:
    """Connect to the database. Raises NoSchema, or the errors of `coord.connect` without retrying.

    `timeout` shortens the wait for each response during the login.
    """
    from coord._backends.extras import loading
    from coord._entry_points.client import Client

    with settings.naming_sources():
        Client(settings.addresses, group=settings.group)  # never started: it checks the URL, the name and the driver
    with loading("PostgreSQL"):
        from coord._backends.postgres.address import parse
        from coord._backends.postgres.direct import Database
        from coord._backends.postgres.installation import SchemaMissing

    address = parse(str(settings.endpoints))
    configured = address.parameters["connect_timeout"]
    if timeout is not None and configured.isdecimal() and timeout < (int(configured) or math.inf):
        address.parameters["connect_timeout"] = str(max(1, math.ceil(timeout)))
    try:
        return Database(address, settings.group, may_install=may_install)
    except SchemaMissing as missing:
        if missing.obstacle:
            raise Unavailable(missing.obstacle) from None
        absent = NoSchema(
            f"{address.shown} has no schema coord. {RESTORE_FIRST} Otherwise, check the URL, or start the application, "
            "which creates the schema."
        )
        absent.may_create = missing.may_create
        raise absent from None
    except Unavailable as error:
        raise Unavailable(f"Cannot connect to {address.shown}: {error}.") from None


def no_group(database: Database) -> str:
    return (
        f"There is no group {database.group!r} in {database.address.shown}. The first process that connects creates "
        "it. Check --group or COORD_GROUP."
    )
