"""The checks of `coord doctor` for a group in PostgreSQL. They change nothing in the database."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import closing
from typing import TYPE_CHECKING

from coord._backends.postgres import schema
from coord._backends.settings import Settings
from coord._member.epoch import CLOCK_SKEW
from coord._platform.clock import timestamp
from coord._text.remedies import split_remedy
from coord.cli.cluster.database_status import notices, summarize, with_problems
from coord.cli.connection.database import RESTORE_FIRST, NoSchema, no_group, open_database
from coord.cli.diagnostics.checks import ERROR, PASSED, WARNING, Finding, warn_unless
from coord.cli.diagnostics.problem_findings import problem_findings
from coord.errors import CoordError

if TYPE_CHECKING:
    from coord._backends.postgres.direct import Database

_WHY_DATABASE = "Every process needs a connection to the primary, and the tables in the schema coord."
#: Fewer free connections than this fraction of `max_connections` may not be enough for a rolling deployment.
_FREE_CONNECTIONS = 0.2


def findings(settings: Settings) -> Iterator[Finding]:
    try:
        with closing(open_database(settings)) as database:
            yield from _check_server(database)
            yield from _check_group(database)
    except NoSchema as missing:
        found = "the login works, but the schema coord is missing"
        if missing.may_create:
            found += ", so nothing else was checked"
            fix = f"{RESTORE_FIRST} Otherwise, start the application, which creates the schema."
            yield Finding("database", WARNING, found, _WHY_DATABASE, fix)
        else:
            fix = f"{RESTORE_FIRST} Otherwise, run the SQL from `coord schema --role ROLE` as the database's owner."
            yield Finding("database", ERROR, f"{found}, and the role may not create it", _WHY_DATABASE, fix)
    except CoordError as error:
        found, fix = split_remedy(str(error))
        yield Finding("database", ERROR, found, _WHY_DATABASE, fix)


def _check_server(database: Database) -> Iterator[Finding]:
    before, facts, after = timestamp(), database.facts(), timestamp()
    found = f"{database.address.shown} is a primary with PostgreSQL {facts['version']}, and the role can use the tables"
    yield Finding("database", PASSED, found, _WHY_DATABASE)
    yield warn_unless(
        "durability",
        facts["fsync"],
        f"fsync is {'on' if facts['fsync'] else 'off'}",
        "Config values and job records are as durable as the database's commits.",
        "Set fsync = on, unless the provider's storage does not need it, as on Neon.",
    )
    if facts["has_standby"]:
        yield warn_unless(
            "standby",
            facts["synchronous_commit"] != "local",
            f"the server has a synchronous standby, and synchronous_commit is {facts['synchronous_commit']}",
            "coord's commits wait for that standby unless the setting is local. Otherwise, a failover can lose them.",
            "Add options=-c%20synchronous_commit%3Don to the URL, or change the role's setting.",
        )
    revision = database.login.revision
    found = "the schema coord is up to date"
    if revision < schema.REVISION:
        found = "the schema coord is from an older release, which is safe, but can be slower"
    yield warn_unless(
        "schema",
        revision >= schema.SAFE_REVISION,
        found if revision >= schema.SAFE_REVISION else schema.OUTDATED,
        "A starting process upgrades the schema only if its role owns it.",
        schema.UPGRADE,
    )
    if facts["publications"]:
        yield Finding(
            "publication",
            WARNING,
            f"the publication {facts['publications']} includes coord's tables",
            "Subscribers receive every session renewal, and logical replication stops at a table that they lack.",
            "Run the SQL from `coord schema` on each subscribing database, or publish only the application's tables.",
        )
    listens = database.login.listens
    yield warn_unless(
        "notify",
        listens,
        "notifications arrive" if listens else "notifications do not arrive, as behind a transaction pooler",
        "Without notifications, processes poll, so watches and waiting locks react later.",
        "If that delay matters, use a direct connection or session pooling.",
    )
    used, limit = facts["connections"], facts["max_connections"]
    yield warn_unless(
        "connections",
        limit - used >= _FREE_CONNECTIONS * limit,
        f"{used} of {limit} connections are in use on the server",
        "Each process keeps one connection, and old and new processes overlap during a deployment. A pooler may have "
        "a lower limit of its own.",
        "Raise max_connections, or use a connection pooler.",
    )
    offset = max(0.0, before - facts["time"], facts["time"] - after)
    yield warn_unless(
        "clock",
        offset < CLOCK_SKEW,
        f"this machine's clock and the server's differ by {offset:.1f} s",
        "Schedules and token epochs use the wall clocks. Leases do not.",
        "Synchronize both clocks with NTP.",
    )


def _check_group(database: Database) -> Iterator[Finding]:
    why = "Processes share locks and keys only if they use the same database and group name."
    state, is_intact = database.load()
    if not state.last.position:
        fix = "If the group has existed, restore a backup first. Otherwise, start the application with an empty group."
        yield Finding("group", WARNING, no_group(database), why, fix)
        return
    summary = summarize(database, state, is_intact)
    found = (
        f"group {database.group!r} has {summary['keys']} keys and {len(summary['sessions'])} sessions, and the tables "
        f"of all groups take {database.facts()['table_bytes'] / 2**20:.1f} MiB"
    )
    delays = notices(summary)
    yield warn_unless("group", not delays, ". ".join([found, *delays]), why, "Start the application, and wait.")
    yield from problem_findings(with_problems(database, summary, state))
