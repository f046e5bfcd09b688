"""Every kind of resource in every mode, with and without `coord.aio`: a mode that an error recommends is accepted."""

import asyncio
import re
import sqlite3
from contextlib import AsyncExitStack, closing
from functools import partial
from types import SimpleNamespace

import asyncpg
import psycopg
import pytest
import sqlalchemy
from sqlalchemy import orm
from sqlalchemy.ext.asyncio import AsyncSession, async_scoped_session, async_sessionmaker

import coord
import coord.aio
from coord._extensions.transactions.participants.base import BestEffort
from real.transactions.async_drivers import asyncpg_dsn, engine_of
from support.databases import connect
from support.simulated_databases import Database

MODES = [None, "prepare", "marker", "best effort"]
PREPARES, MARKS, BEST_EFFORT = {None, "prepare", "marker"}, {None, "marker"}, {"best effort"}
#: The modes that each kind accepts: without `coord.aio`, and with it.
ACCEPTED = {
    "sqlite3": (MARKS | BEST_EFFORT,) * 2,
    "sqlite3 in autocommit": (MARKS,) * 2,
    "psycopg": (PREPARES | BEST_EFFORT,) * 2,
    "psycopg2": (PREPARES | BEST_EFFORT,) * 2,
    "Session": (MARKS | BEST_EFFORT,) * 2,
    "Session with another driver": (BEST_EFFORT,) * 2,
    "scoped_session": (MARKS | BEST_EFFORT, set()),
    "AsyncConnection": (set(), PREPARES),
    "asyncpg": (set(), PREPARES),
    "AsyncSession": (set(), PREPARES),
    "async_scoped_session": (set(), PREPARES),
    "another driver": (BEST_EFFORT,) * 2,
    "another driver in autocommit": (set(),) * 2,
    "another asynchronous driver": (set(),) * 2,
    "recoverable participant": ({None, "prepare"},) * 2,
    "markable participant": (MARKS,) * 2,
    "best-effort participant": (BEST_EFFORT,) * 2,
    "object": (set(),) * 2,
}


class Proxy:
    """Hides the type of a connection."""

    def __init__(self, connection):
        self._connection = connection

    def __getattr__(self, name):
        return getattr(self._connection, name)


async def create(kind, stack, port, path):
    def sqlite(**options):
        return stack.enter_context(closing(sqlite3.connect(path, check_same_thread=False, **options)))

    def session(creator=sqlite):
        engine = sqlalchemy.create_engine("sqlite://", creator=creator, poolclass=sqlalchemy.NullPool)
        return orm.Session(engine)

    def driver(method=bool, **attributes):
        return SimpleNamespace(commit=method, rollback=method, **attributes)

    sessions = async_sessionmaker(engine_of("asyncpg", port, poolclass=sqlalchemy.NullPool))
    resource = {
        "sqlite3": sqlite,
        "sqlite3 in autocommit": partial(sqlite, isolation_level=None),
        "psycopg": partial(connect, "psycopg", port),
        "psycopg2": partial(connect, "psycopg2", port),
        "Session": session,
        "Session with another driver": partial(session, lambda: Proxy(sqlite())),
        "scoped_session": partial(orm.scoped_session, orm.sessionmaker(session().bind)),
        "AsyncConnection": partial(psycopg.AsyncConnection.connect, asyncpg_dsn(port)),
        "asyncpg": partial(asyncpg.connect, asyncpg_dsn(port)),
        "AsyncSession": sessions,
        "async_scoped_session": partial(async_scoped_session, sessions, lambda: 0),
        "another driver": driver,
        "another driver in autocommit": partial(driver, autocommit=True),
        "another asynchronous driver": partial(driver, AsyncSession.commit),
        "recoverable participant": Database("one", "1", markable=False).connect,
        "markable participant": Database("one", "1", markable=True).connect,
        "best-effort participant": partial(BestEffort, driver()),
        "object": object,
    }[kind]()
    resource = await resource if asyncio.iscoroutine(resource) else resource
    if hasattr(resource, "close"):
        (stack.push_async_callback if ACCEPTED[kind] == (set(), PREPARES) else stack.callback)(resource.close)
    return resource


@pytest.mark.parametrize("aio", [False, True], ids=["sync", "aio"])
def test_a_recommended_mode_is_accepted(here, postgres, tmp_path, aio):
    def enlist(resource, mode):
        with here.transaction() as tx:
            tx.enlist(resource, name="one", mode=mode)

    async def enlist_async(resource, mode):
        async with coord.aio.Coordinator(here).transaction() as tx:
            await tx.enlist(resource, name="one", mode=mode)

    async def check(kind):
        """Try every mode on the same resource, as a user would who follows the advice of an error."""
        accepted, recommended = set(), set()
        async with AsyncExitStack() as stack:
            resource = await create(kind, stack, postgres.port, tmp_path / "one.db")
            for mode in MODES:
                try:
                    await enlist_async(resource, mode) if aio else enlist(resource, mode)
                except coord.ConfigurationError as error:
                    recommended.update(re.findall(r"""mode=["']([a-z ]+)""", str(error)))
                else:
                    accepted.add(mode)
        assert accepted == ACCEPTED[kind][aio], kind
        assert recommended <= accepted, kind
        assert recommended or None in accepted or not accepted, f"{kind}: no error names the mode that works"

    for kind in ACCEPTED:
        asyncio.run(check(kind))
