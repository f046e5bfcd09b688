"""Transactions on each kind of coordinator, with asyncio and ORMs, and through `coord txn`."""

import asyncio
import json
import sqlite3
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from pathlib import Path

import psycopg
import pytest
import sqlalchemy
from prometheus_client import CollectorRegistry
from sqlalchemy import orm

import coord
import coord.aio
from real.transactions.in_doubt import Row, leave_in_doubt
from support.command_line import error_line, output, parsed
from support.databases import dsn
from support.fork_server import WITH_DJANGO, run_forked
from support.server import environment
from support.waiting import MAX_WAIT, until
from support.whole_map import all_keys

on_sqlite = pytest.mark.parametrize("database", ["sqlite"], indirect=True)


@on_sqlite
@pytest.mark.parametrize("mode", ["thread", "process"])
def test_a_client_waits_for_a_held_key(database, tmp_path, key, mode):
    with (
        coord.open(data_dir=tmp_path / "d", mode=mode, cache=[""], registry=None) as here,
        ThreadPoolExecutor() as pool,
    ):
        with here.lock("job") as hold:
            id = leave_in_doubt(here, database, key, hold)
        assert here.lock("job").describe().transactions == (id,)
        refusal = error_line(5, "lock", "run", "job", "--timeout", "0", "-d", str(tmp_path / "d"), "--", "true")
        assert f"blocked until transaction {id} is finished" in refusal
        with pytest.raises(coord.Unavailable, match=id):
            here.config.put(key, 1, timeout=2.0)
        waiting = [
            pool.submit(here.config.put, key, 2, timeout=MAX_WAIT),
            pool.submit(asyncio.run, coord.aio.Coordinator(here).config.put(key, 2, timeout=MAX_WAIT)),
        ]
        until(lambda: len(here._caller.loop.engine.queries) >= 2, "both to wait")
        here.transactions.register("one", connect=database.connect)
        assert here.transactions.resolve(id).state == "committed"
        assert all(future.result() for future in waiting)
        assert (here.config[key], here.config.entry(key).version) == (2, 3)
        for number in range(30):
            with here.transaction() as tx:
                tx.enlist(database.open(), name="one")
                tx.put(key, number)
            assert here.config[key] == number


@on_sqlite
def test_an_operator_lists_and_resolves_a_transaction_in_doubt(database, tmp_path):
    registry, at = CollectorRegistry(), ("-d", str(tmp_path / "d"))
    with coord.Node(data_dir=at[1], registry=registry) as here:
        id = leave_in_doubt(here, database, "a\x1bkey")
        assert registry.get_sample_value("coord_txn_in_doubt", {"group": "coord", "node": "node"}) == 1
    output("recover", "--force-new-cluster", "--yes-i-know", "coord", *at)
    with coord.Node(data_dir=at[1], registry=None) as here:
        assert [(one["id"], one["state"]) for one in parsed("txn", "ls", *at)] == [(id, "intent")]
        assert "one@" in output("txn", "ls", *at)
        assert "keys: a\\x1bkey" in output("txn", "show", id, *at)
        assert "not a valid transaction ID" in error_line(2, "txn", "show", "7", *at)
        assert "is waiting for one@" in error_line(1, "txn", "resolve", id, *at)
        assert output("txn", "resolve", id, "--outcome", "committed", *at) == f"{id}: committed\n"
        assert here.config["a\x1bkey"] == "decided"
        assert output("txn", "show", id, *at) == f"{id}: committed\n"


@pytest.mark.parametrize("database", ["psycopg", "psycopg-marker", "sqlite"], indirect=True)
def test_asyncio(here, database, key):
    node = coord.aio.Coordinator(here)

    async def transact(key, within):
        if database.driver == "sqlite":
            connection = sqlite3.connect(f"{database.place}/one.db", timeout=MAX_WAIT, check_same_thread=False)
        else:
            connection = await psycopg.AsyncConnection.connect(dsn(database.place), autocommit=True)
        try:
            async with node.transaction() as tx:
                await tx.enlist(connection, name="one", mode=database.mode)
                if asyncio.iscoroutine(done := connection.execute(f"INSERT INTO rows VALUES ('{key}')")):
                    await done
                tx.put(key, 1)
                within()
                await asyncio.sleep(0)
        finally:
            await (connection.close() or asyncio.sleep(0))

    async def main():
        await asyncio.gather(*(transact(f"{key}{number}", bool) for number in range(5)))
        with pytest.raises(asyncio.CancelledError):
            await asyncio.create_task(transact(key, lambda: asyncio.current_task().cancel()))
        assert await node.transactions.in_doubt() == []

    asyncio.run(main())
    assert all_keys(here.config) == [f"{key}{number}" for number in range(5)]
    assert all(map(database.has, here.config.keys()))
    assert not database.has(key)


def test_sqlalchemy(here, database, key):
    dialect = "sqlite" if database.driver == "sqlite" else f"postgresql+{database.driver.partition('-')[0]}"
    engine = sqlalchemy.create_engine(f"{dialect}://", creator=database.connect, poolclass=sqlalchemy.QueuePool)
    database.callback(engine.dispose)

    def transact(row, then=bool):
        with here.transaction() as tx:
            tx.enlist(session, name="one", mode=database.mode).add(Row(key=row))
            tx.put("last", row)
            then()

    def nested():
        with suppress(sqlalchemy.exc.IntegrityError), session.begin_nested():
            session.add(Row(key=key))

    def anew():
        session.rollback()
        session.add(Row(key=f"{key}-early"))
        session.commit()

    with orm.Session(engine) as session:
        transact(key)
        with pytest.raises(coord.TransactionAborted, match="flushed"):
            transact(key)
        with pytest.raises(sqlalchemy.exc.IntegrityError):
            transact(key, session.flush)
        for early in (session.commit, session.rollback, session.close, anew):
            with pytest.raises(coord.TransactionAborted, match="within the block"):
                transact(f"{key}-early", early)
        assert (here.config["last"], database.has(key), database.has(f"{key}-early")) == (key, True, False)
        transact(f"{key}-again", nested)
        assert database.has(f"{key}-again")
        sqlalchemy.event.listen(
            session, "after_flush_postexec", lambda *_: session.add(Row(key=f"{key}-hook")), once=True
        )
        with here.transaction() as tx:
            tx.enlist(session, name="one", mode=database.mode).add(Row(key=f"{key}-hooked"))
            tx.put("last", key)
        assert database.has(f"{key}-hook")


@pytest.mark.parametrize(
    "database",
    ["psycopg", pytest.param("psycopg-marker", marks=pytest.mark.slow), pytest.param("sqlite", marks=pytest.mark.slow)],
    indirect=True,
)
def test_django(database, key):
    settings = {"ENGINE": "django.db.backends.sqlite3", "NAME": f"{database.place}/one.db"}
    if database.driver != "sqlite":
        settings = {"ENGINE": "django.db.backends.postgresql", "NAME": "one", "USER": "app"}
        settings |= {"HOST": "127.0.0.1", "PORT": database.place}
    script = Path(__file__).with_name("django_app.py")
    done = run_forked(script, json.dumps([settings, database.mode, key]), env=environment(), preload=WITH_DJANGO)
    assert done.returncode == 0, done.stderr
    assert (database.has(key), database.has(f"{key}-aborted")) == (True, False)
