"""The private names of database libraries that coord uses still behave as coord expects, and their loss is safe."""

import asyncio
import subprocess
import sys
from contextlib import contextmanager

import asyncpg
import psycopg_pool
import pytest
from sqlalchemy import Column, Integer, MetaData, NullPool, Table, create_engine
from sqlalchemy.engine import Dialect
from sqlalchemy.orm import Session, SessionTransaction

from coord._extensions.transactions import pools
from coord._extensions.transactions.participants import asyncpg_driver, django, sqlalchemy
from coord._extensions.transactions.participants.adapt import adapt
from coord.errors import ConfigurationError
from support.databases import dsn
from support.internals import relies_on
from support.waiting import MAX_WAIT


@contextmanager
def hidden(cls, *names):
    """Hide attributes from coord, as if the library had renamed them."""
    original = cls.__getattribute__

    def lookup(self, name):
        if name in names and sys._getframe(1).f_globals["__name__"].startswith("coord."):
            raise AttributeError(name)
        return original(self, name)

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(cls, "__getattribute__", lookup)
        yield


def check_pool_without_private_name(pool, connection, connect):
    finder = pools.PoolFinder()
    assert finder.pool_of(connection, pool.getconn) is pool
    assert finder.pool_of(connection, connect) is None
    with pytest.raises(ConfigurationError, match=r"Pass pool\.getconn itself"):
        finder.call(connect)


def test_psycopg(postgres):
    with (
        psycopg_pool.ConnectionPool(dsn(postgres.port), min_size=1, timeout=MAX_WAIT) as pool,
        pool.connection() as connection,
        relies_on("psycopg.Connection._pool", pools._psycopg_pool_of),
    ):
        assert pools._psycopg_pool_of(connection) is pool
        with hidden(type(connection), "_pool"):
            check_pool_without_private_name(pool, connection, lambda: pool.getconn(0.01))


def test_asyncpg(postgres):
    async def check():
        url = f"postgresql://app@127.0.0.1:{postgres.port}/one?sslmode=disable"
        async with asyncpg.create_pool(url, min_size=1) as pool, pool.acquire() as proxy:
            with relies_on("PoolConnectionProxy._con", asyncpg_driver._without_proxy):
                assert type(asyncpg_driver._without_proxy(proxy)) is asyncpg.Connection
            with hidden(type(proxy), "_con"), pytest.raises(ConfigurationError, match="version of asyncpg"):
                adapt(proxy, wait=asyncio.run)

    asyncio.run(check())


DJANGO = """
from django import conf, db, setup, test
from coord import ConfigurationError
from coord._extensions.transactions.participants.adapt import adapt
from coord._extensions.transactions.participants.django import _is_from_test_case

conf.settings.configure(DATABASES={"default": {"ENGINE": "django.db.backends.sqlite3", "NAME": ":memory:"}})
setup()
test.TestCase.setUpClass()
with db.transaction.atomic():
    print(*map(_is_from_test_case, db.connection.atomic_blocks))

connection = db.connections["default"]
block = connection.atomic_blocks[0]
for owner, name in (connection, "run_on_commit"), (connection, "savepoint_ids"), (block, "_from_testcase"):
    value = vars(owner).pop(name)
    with test.TestCase().assertRaisesRegex(ConfigurationError, f"version of Django.*{name}"):
        adapt(connection)
    setattr(owner, name, value)
"""


def test_django():
    result = subprocess.run([sys.executable, "-c", DJANGO], capture_output=True, text=True, check=False)
    with relies_on("Atomic._from_testcase", django._is_from_test_case):
        assert result.stdout == "True False\n", result.stderr
    assert result.returncode == 0, result.stderr


def test_sqlalchemy():
    engine, table = create_engine("sqlite://", poolclass=NullPool), Table("t", MetaData(), Column("id", Integer))
    with relies_on("Session.__binds", sqlalchemy.binds_of):
        assert sqlalchemy.binds_of(Session(binds={table: engine})) == [engine]
    with relies_on("Dialect._on_connect_isolation_level", sqlalchemy.is_autocommit):
        assert sqlalchemy.is_autocommit(create_engine("sqlite://", isolation_level="AUTOCOMMIT"))
        assert not sqlalchemy.is_autocommit(engine)
    with relies_on("SessionTransaction._connections", sqlalchemy._connections):
        with Session(engine) as session:
            connection = session.connection()
            assert sqlalchemy._connections(session)[engine] == (connection, connection.get_transaction(), True, True)
        with engine.connect() as connection, Session(connection) as session:
            session.connection()
            assert sqlalchemy._connections(session)[connection][2:] == (True, False)


@pytest.mark.parametrize(
    ("cls", "names", "mode"),
    [
        (SessionTransaction, ["_connections"], None),
        (SessionTransaction, ["_connections"], "best effort"),
        (Session, ["binds", "_Session__binds"], "best effort"),
        (Dialect, ["_on_connect_isolation_level"], "best effort"),
    ],
)
def test_sqlalchemy_without_a_private_name_is_refused_before_any_work(tmp_path, cls, names, mode):
    sqlalchemy.check_sqlalchemy_version.cache_clear()
    engine = create_engine(f"sqlite:///{tmp_path}/db", poolclass=NullPool)
    with (
        Session(engine) as session,
        hidden(cls, *names),
        pytest.raises(ConfigurationError, match="version of SQLAlchemy"),
    ):
        adapt(session, mode)
