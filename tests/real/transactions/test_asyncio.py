"""Transactions with SQLAlchemy's AsyncSession and with asyncpg, through `coord.aio`."""

import asyncio
import itertools
import secrets
from contextlib import AsyncExitStack, closing, suppress
from contextvars import ContextVar
from functools import partial, wraps

import asyncpg
import psycopg
import psycopg_pool
import pytest
import sqlalchemy
from sqlalchemy import NullPool, orm, text
from sqlalchemy.ext.asyncio import AsyncSession, async_scoped_session, async_sessionmaker

import coord
import coord.aio
from coord._extensions.transactions.participants.adapt import adapt
from coord._lifecycle.serving import KitMode
from coord.aio.resources import wait_on
from coord.testing import check_participant
from coord.testing.participants import HookedParticipant
from real.transactions.async_drivers import asyncpg_dsn, engine_of, read, write
from support import databases
from support.waiting import MAX_WAIT, until

drivers = pytest.mark.parametrize("driver", ["asyncpg", "psycopg"])
modes = pytest.mark.parametrize("mode", ["prepare", "marker"])
#: SQLAlchemy's settings for asyncpg behind PgBouncer. asyncpg's own statement cache stays on.
POOLED = {"prepared_statement_cache_size": 0, "prepared_statement_name_func": lambda: ""}


class Row(orm.declarative_base()):
    __tablename__ = "rows"
    key = sqlalchemy.Column(sqlalchemy.Text, primary_key=True)


class App(AsyncExitStack):
    """A coordinator and a database. Exiting closes the engines and connections that its methods open."""

    def __init__(self, here, server):
        super().__init__()
        self.here, self.server = coord.aio.Coordinator(here), server
        here._caller.serving.test_kit = KitMode.IN_MEMORY  # only `resolve` recovers, without background recovery

    def engine(self, driver, port=None, **options):
        engine = engine_of(driver, port or self.server.port, **options)
        self.push_async_callback(engine.dispose)
        return engine

    async def session(self, driver, port=None, **options):
        return await self.enter_async_context(AsyncSession(self.engine(driver, port, **options)))

    async def asyncpg(self, port=None):
        connection = await asyncpg.connect(asyncpg_dsn(port or self.server.port))
        self.push_async_callback(connection.close)
        return connection

    async def transact(self, resource, key, mode=None, then=None):
        async with self.here.transaction() as tx:
            await write(await tx.enlist(resource, name="one", mode=mode), key)
            tx.put(key, 1)
            if then is not None:
                await then()

    def has(self, key):
        """Return whether the database and the map have `key`. They must agree."""
        in_database = bool(self.server.ask(f"SELECT 1 FROM rows WHERE key = '{key}'", "one"))
        assert in_database == self.here.sync.config.get(key, False, linearizable=True)
        return in_database

    async def until_blocked(self):
        await asyncio.to_thread(until, lambda: self.server.ask("SELECT 1 FROM pg_locks WHERE NOT granted"), "a wait")


@pytest.fixture
def app(here, postgres):
    return App(here, postgres)


def in_event_loop(test):
    @wraps(test)
    def run(app, **arguments):
        async def main():
            async with app:
                await asyncio.wait_for(test(app, **arguments), 2 * MAX_WAIT)

        asyncio.run(main())

    return run


@pytest.mark.slow
@modes
def test_check_participant_passes_with_an_async_psycopg_session(postgres, mode):
    sessions = async_sessionmaker(engine_of("psycopg", postgres.port, poolclass=NullPool))
    check_participant(sessions, write=write, read=read, mode=mode)


@pytest.mark.parametrize("mode", ["prepare", pytest.param("marker", marks=pytest.mark.slow)])
def test_check_participant_passes_with_an_asyncpg_session_behind_pgbouncer(pgbouncer, mode):
    sessions = async_sessionmaker(engine_of("asyncpg", pgbouncer.port, poolclass=NullPool, connect_args=POOLED))
    check_participant(sessions, write=write, read=read, mode=mode)


@modes
@in_event_loop
async def test_asyncpg_leaves_no_prepared_statement_behind_pgbouncer(app, pgbouncer, mode, key):
    connection = await app.asyncpg(pgbouncer.port)
    for number in range(4):
        await app.transact(connection, f"{key}{number}", mode)
        assert app.has(f"{key}{number}")
    for _ in range(3):  # each server connection
        assert await connection.execute("SELECT FROM pg_prepared_statements") == "SELECT 0"


@drivers
@modes
@pytest.mark.parametrize("shutdown", [False, True], ids=["task", "shutdown"])
@in_event_loop
async def test_cancellation_during_each_database_call(app, driver, mode, shutdown, monkeypatch):
    """At its shutdown, `asyncio.run` also cancels the task that runs the call."""
    engine, outcomes = app.engine(driver), set()
    app.here.transactions.register("one", connect=async_sessionmaker(app.engine(driver)), mode=mode)

    async def cancelling(awaitable):
        if next(calls) == target:
            for victim in [task, *[asyncio.current_task()] * shutdown]:
                asyncio.get_running_loop().call_soon(victim.cancel)
        return await awaitable

    def wait(loop, what, awaitable):
        return wait_on(loop, what, cancelling(awaitable) if what == "enlist" else awaitable)

    async def request():
        async with AsyncSession(engine) as session, tx:
            await write(await tx.enlist(session, name="one", mode=mode), key)
            tx.put(key, 1)

    monkeypatch.setattr("coord.aio.transactions.wait_on", wait)
    for target in itertools.count():
        key, calls, tx = secrets.token_hex(8), itertools.count(), app.here.transaction()
        await asyncio.wait([task := asyncio.create_task(request())])
        assert engine.pool.checkedout() == 0
        if next(calls) <= target:
            break
        assert task.cancelled()
        assert (await app.here.transactions.in_doubt(), app.server.prepared()) == ([], [])
        outcomes.add(app.has(key))
    assert (task.result(), app.has(key), outcomes) == (None, True, {False, True})


@drivers
@in_event_loop
async def test_cancellation_during_a_statement_of_the_block(app, driver, key, caplog):
    session, blocker = await app.session(driver), await app.session(driver)
    await write(blocker, key)
    task = asyncio.create_task(app.transact(session, key))
    await app.until_blocked()
    task.cancel()
    await asyncio.wait([task])
    await blocker.rollback()
    # The first message warns that no worker runs recovery.
    assert (task.cancelled(), app.has(key), caplog.messages[1:]) == (True, False, [])
    await app.transact(session, key)
    assert app.has(key)


@in_event_loop
async def test_a_wait_for_the_pool_can_be_cancelled(app, key):
    engine = app.engine("asyncpg", pool_size=1, max_overflow=0, pool_timeout=MAX_WAIT)
    async with AsyncSession(engine) as session:
        async with engine.connect():
            task = asyncio.create_task(app.transact(session, key))
            await asyncio.sleep(0)
            task.cancel()
            assert (await asyncio.wait([task], timeout=MAX_WAIT / 2))[0]
        await app.transact(session, key)


@drivers
@in_event_loop
async def test_the_event_loop_runs_while_the_commit_flushes_in_the_context_of_its_task(app, driver, key):
    session, blocker, user, seen = await app.session(driver), await app.session(driver), ContextVar("user"), []
    sqlalchemy.event.listen(session.sync_session, "before_flush", lambda *_: seen.append(user.get(None)))

    async def request():
        async with app.here.transaction() as tx:
            await tx.enlist(session, name="one")
            user.set("ann")
            session.add(Row(key=key))
            tx.put(key, 1)

    await write(blocker, key)
    task = asyncio.create_task(request())
    await app.until_blocked()
    await blocker.rollback()
    await task
    assert (app.has(key), seen) == (True, ["ann"])


@in_event_loop
async def test_each_task_enlists_its_own_scoped_session(app, key):
    scoped = async_scoped_session(async_sessionmaker(app.engine("asyncpg")), asyncio.current_task)

    async def request(number):
        with suppress(ZeroDivisionError):
            async with app.here.transaction() as tx:
                assert await tx.enlist(scoped, name="one") is scoped
                scoped.add(Row(key=f"{key}{number}"))
                tx.put(f"{key}{number}", number / number)
        await scoped.remove()

    await asyncio.gather(*map(request, range(3)))
    assert [app.has(f"{key}{number}") for number in range(3)] == [False, True, True]


@modes
@pytest.mark.parametrize("kind", ["asyncpg", "session with asyncpg", "session with psycopg"])
@in_event_loop
async def test_errors_in_the_block(app, kind, mode, key):
    is_session = kind != "asyncpg"
    resource = await (app.session(kind.split()[-1]) if is_session else app.asyncpg())

    def execute(sql):
        return resource.execute(text(sql) if is_session else sql)

    async def swallow_an_error():
        with pytest.raises(Exception, match="division by zero"):
            await execute("SELECT 1/0")

    async def fail_in_a_savepoint():
        with pytest.raises(Exception, match="division by zero"):
            async with resource.begin_nested() if is_session else resource.transaction():
                await execute("SELECT 1/0")

    async def start_again():
        await execute("ROLLBACK")
        await execute("BEGIN")

    for fault in [swallow_an_error, *([resource.commit, resource.rollback, resource.close] if is_session else [])]:
        with pytest.raises(coord.TransactionAborted) as caught:
            await app.transact(resource, key, mode, fault)
        assert (caught.value.retryable, app.has(key)) == (False, False)
    with pytest.raises(coord.HeuristicMixed):
        await app.transact(resource, key, mode, start_again)
    assert not app.has(key)
    await app.transact(resource, key, mode, fail_in_a_savepoint)
    assert app.has(key)


@drivers
@pytest.mark.parametrize("level", ["SERIALIZABLE", "AUTOCOMMIT"])
@in_event_loop
async def test_the_isolation_level_of_the_engine(app, driver, level, key):
    session = await app.session(driver, isolation_level=level)

    async def fail():
        raise LookupError(await session.scalar(text("SHOW transaction_isolation")))

    with pytest.raises(LookupError, match="serializable" if level == "SERIALIZABLE" else "read committed"):
        await app.transact(session, key, then=fail)
    await app.transact(session, key)
    assert app.has(key)
    await write(session, f"{key}-later")
    await session.rollback()
    assert bool(await read(session, f"{key}-later")) == (level == "AUTOCOMMIT")


@drivers
@modes
@pytest.mark.parametrize("when", ["idle", "in the block"])
@in_event_loop
async def test_the_pool_replaces_a_lost_connection(app, driver, mode, when, key):
    session = await app.session(driver, pool_size=1, max_overflow=0)
    await app.transact(session, f"{key}-first", mode)
    pid = await session.scalar(text("SELECT pg_backend_pid()"))
    await session.rollback()
    terminate = partial(asyncio.to_thread, app.server.ask, f"SELECT pg_terminate_backend({pid}, 60000)")
    attempts = []

    async def attempt(tx):
        attempts.append(tx)
        await write(await tx.enlist(session, name="one", mode=mode), key)
        tx.put(key, 1)
        await terminate()

    if when == "idle":
        await terminate()
    await app.here.run_transaction(attempt)
    assert (app.has(key), len(attempts)) == (True, 2)


@in_event_loop
async def test_a_connection_of_an_asyncpg_pool(app, key):
    async with asyncpg.create_pool(asyncpg_dsn(app.server.port), min_size=1, max_size=1) as pool:
        connection = await pool.acquire()
        with pytest.raises(coord.TransactionAborted, match="within the block"):
            await app.transact(connection, key, then=partial(pool.release, connection))
        async with pool.acquire() as connection:
            await app.transact(connection, key)
    assert app.has(key)


def test_asyncpg_notices_a_cancelled_wait_for_the_standby(here, standby, key):
    @in_event_loop
    async def test(app):
        connection = await app.asyncpg()
        standby.delay_replication()
        task = asyncio.create_task(app.transact(connection, key))
        await asyncio.to_thread(until, standby.cancel_waits, "the wait of PREPARE")
        standby.resume_replication()
        with pytest.raises(coord.TransactionAborted, match="synchronous standby"):
            await task
        assert not app.has(key)

    test(App(here, standby.primary))


@in_event_loop
async def test_a_cancelled_call_of_recovery_does_not_cancel_the_caller(app, key, caplog):
    async def connect():
        asyncio.current_task().cancel()
        await asyncio.sleep(MAX_WAIT)

    await (tx := app.here.transaction()).enlist(await app.asyncpg(), name="one")
    async with tx:
        tx.put(key, 1)
    app.here.transactions.register("one", connect=connect)
    await app.here.transactions.resolve(tx.id)
    assert "The event loop cancelled a database call" in caplog.text


async def connect_function(app, kind):
    """Return a `connect` for `register`. Each pool has one connection, so a leak would stop recovery."""
    port, (library, name) = app.server.port, kind.split(".")
    if library == "sqlalchemy":
        engine = app.engine("asyncpg", pool_size=1, max_overflow=0)
        sessions = async_sessionmaker(engine)
        scoped = async_scoped_session(sessions, asyncio.current_task)
        return {"sessionmaker": sessions, "scoped_session": scoped, "connect": engine.connect}[name]
    if name == "connect":
        return partial(psycopg.AsyncConnection.connect if library == "psycopg" else asyncpg.connect, asyncpg_dsn(port))
    create_pool = psycopg_pool.AsyncConnectionPool if library == "psycopg" else asyncpg.create_pool
    options = {"open": False} if library == "psycopg" else {}
    return getattr(
        await app.enter_async_context(create_pool(asyncpg_dsn(port), min_size=1, max_size=1, **options)), name
    )


def leave_unfinished(app, key, mode):
    """Run a transaction that loses its connection just before the database commits, or just after in marker mode."""

    def hook(step):
        if step == ("after tpc_commit" if mode == "marker" else "before tpc_commit"):
            raise ConnectionError

    with closing(databases.connect("psycopg", app.server.port)) as connection:
        with suppress(coord.TransactionInDoubt), app.here.sync.transaction() as tx:
            tx.enlist(HookedParticipant(adapt(connection, mode), hook), name="one")
            databases.write(connection, key)
            tx.put(key, 1)
        return tx.id


@pytest.mark.parametrize(
    ("kind", "mode"),
    [
        *itertools.product(["sqlalchemy.sessionmaker", "asyncpg.connect"], ["prepare", "marker"]),
        *((kind, None) for kind in ["sqlalchemy.scoped_session", "sqlalchemy.connect", "asyncpg.acquire"]),
        *((kind, None) for kind in ["psycopg.connect", "psycopg.connection", "psycopg.getconn"]),
    ],
)
@in_event_loop
async def test_recovery_with_an_asynchronous_connect(app, kind, mode, key):
    ids = [leave_unfinished(app, f"{key}{number}", mode) for number in range(2)]
    app.here.transactions.register("one", connect=await connect_function(app, kind), mode=mode)
    for number, id in enumerate(ids):
        await app.here.transactions.resolve(id)
        assert app.has(f"{key}{number}")


def test_stop_waits_until_recovery_has_closed_its_connection(postgres):
    async def main():
        node, opened = coord.aio.Node(registry=None), asyncio.Queue()

        async def connect():
            opened.put_nowait(connection := await asyncpg.connect(asyncpg_dsn(postgres.port)))
            await asyncio.to_thread(until, lambda: not node._is_running(), "the stop")
            return connection

        node.transactions.register("one", connect=connect)
        async with node:
            connection = await asyncio.wait_for(opened.get(), MAX_WAIT)
            await node.stop(MAX_WAIT)
            assert connection.is_closed()

    asyncio.run(main())
