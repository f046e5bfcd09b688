"""A transaction reports the right outcome if the application or its framework forks, cancels, closes or misuses it."""

import asyncio
import threading
from contextlib import closing, suppress
from functools import partial
from pathlib import Path
from unittest.mock import Mock

import pytest
import sqlalchemy
from sqlalchemy import orm

import coord
import coord.aio
from coord._features.calls.remote_view import RemoteView
from coord._logs import logs
from real.transactions.cases import on, on_postgres, transact
from real.transactions.engines import engine_of
from real.transactions.in_doubt import Row, leave_in_doubt
from support.databases import connect, make_sqlite, run, write
from support.fork_server import run_forked
from support.simulated_databases import Database
from support.waiting import MAX_WAIT
from support.whole_map import all_keys


@pytest.mark.parametrize("on_fork", ["attach", "raise"])
def test_a_forked_child_leaves_the_transaction_to_its_parent(tmp_path, on_fork):
    script = Path(__file__).with_name("forking_app.py")
    done = run_forked(script, tmp_path, on_fork)
    assert done.returncode == 0, done.stderr


@on("psycopg-marker", "psycopg2-marker", "sqlite")
def test_a_read_only_transaction_is_not_retryable(here, database, key):
    connection = database.open()
    sql = "PRAGMA query_only=ON" if database.driver == "sqlite" else "SET TRANSACTION READ ONLY"
    with pytest.raises(coord.TransactionAborted) as caught:
        transact(here, connection, key, mode=database.mode, then=lambda: run(connection, sql))
    assert not caught.value.retryable


@on("psycopg", "psycopg2")
def test_a_serialization_failure_in_a_flush_is_retryable(here, database, key):
    write(other := database.open(), key)
    other.commit()
    with orm.Session(engine_of(database)) as session:
        tx = here.transaction()
        tx.enlist(session, name="one").execute(sqlalchemy.text("SET TRANSACTION ISOLATION LEVEL REPEATABLE READ"))
        session.delete(session.get(Row, key))
        run(other, f"DELETE FROM rows WHERE key = '{key}'")
        other.commit()
        with pytest.raises(coord.TransactionAborted, match="serialize") as caught:
            tx.commit()
    assert caught.value.retryable


@on("sqlite")
def test_a_commit_that_never_reached_sqlite_is_not_in_doubt(here, database, key):
    connection, cursors = database.open(), []
    unread = partial(connection.execute, "INSERT INTO rows VALUES ('a'), ('b') RETURNING key")
    with pytest.raises(coord.TransactionAborted, match="in progress"):
        transact(here, connection, key, then=lambda: cursors.append(unread()), alone=True)
    assert not database.has(key)


@on("psycopg", "psycopg2")
def test_a_commit_on_a_closed_connection_is_not_in_doubt(here, database, key):
    connection = database.open()
    with pytest.raises(coord.TransactionAborted, match="closed"):
        transact(here, connection, key, then=connection.close, alone=True)


@on("sqlite")
def test_sqlite_that_is_committed_and_closed_in_the_block(here, database, key):
    connection = database.open()
    with pytest.raises(coord.HeuristicMixed):
        transact(here, connection, key, then=lambda: (connection.commit(), connection.close()))
    assert (database.has(key), key in here.config) == (True, False)


@on_postgres
def test_a_rollback_lists_every_participant_that_has_committed(here, database, key):
    tx = here.transaction()
    with closing(connect(database.driver, database.place, "two")) as two:
        for connection in (tx.enlist(database.open(), name="one", mode=database.mode), tx.enlist(two, name="two")):
            write(connection, key)
            run(connection, "COMMIT")
        with pytest.raises(coord.HeuristicMixed) as caught:
            tx.rollback()
    assert caught.value.participants == ("one", "two")


@on("sqlite")
def test_a_session_that_reaches_a_second_database(here, database, tmp_path, key):
    (directory := tmp_path / "second").mkdir()
    first, second = engine_of(database), sqlalchemy.create_engine(f"sqlite:///{make_sqlite(directory)}/one.db")
    database.callback(second.dispose)

    class Routing(orm.Session):
        def get_bind(self, mapper=None, **arguments):
            return first if mapper is None else second

    with Routing() as session:
        tx = here.transaction()
        tx.enlist(session, name="one").add(Row(key=key))
        tx.put(key, 1)
        with pytest.raises(coord.TransactionAborted, match="one Session for each database") as caught:
            tx.commit()
        assert (session.get(Row, key), key in here.config, caught.value.retryable) == (None, False, False)


@on("sqlite")
def test_an_engine_that_sends_begin_to_sqlite_itself(here, database, key):
    engine = engine_of(database)
    sqlalchemy.event.listen(engine, "connect", lambda connection, _: setattr(connection, "isolation_level", None))
    sqlalchemy.event.listen(engine, "begin", lambda connection: connection.exec_driver_sql("BEGIN"))
    with orm.Session(engine) as session:
        with here.transaction() as tx:
            tx.enlist(session, name="one").add(Row(key=key))
            tx.put(key, 1)
        assert database.has(key)
        session.add(Row(key="open"))
        session.flush()
        with pytest.raises(coord.ConfigurationError, match="rollback"):
            here.transaction().enlist(session, name="one")
        session.commit()
    assert database.has("open")


@on("sqlite")
@pytest.mark.parametrize("called", [False, True])
def test_resolve_leaves_the_session_of_its_thread_alone(here, database, key, called):
    engine = sqlalchemy.create_engine(f"sqlite:///{database.place}/one.db", poolclass=sqlalchemy.NullPool)
    id, scoped = leave_in_doubt(here, database, key), orm.scoped_session(orm.sessionmaker(engine))
    here.transactions.register("one", connect=scoped if called else lambda: scoped)
    scoped.add(Row(key="mine"))
    here.transactions.resolve(id)
    scoped.commit()
    assert database.has("mine")


def test_a_repeatedly_cancelled_task_waits_for_its_commit(here, caplog):
    entered, go = threading.Event(), threading.Event()

    def commit():
        entered.set()
        go.wait(MAX_WAIT)
        raise OSError

    async def work():
        async with coord.aio.Coordinator(here).transaction() as tx:
            await tx.enlist(Mock(["commit", "rollback"], commit=commit), name="mail", mode="best effort")
            tx.put("k", 1)

    async def main():
        task = asyncio.create_task(work())
        await asyncio.to_thread(entered.wait, MAX_WAIT)
        for _ in range(10):
            task.cancel()
            await asyncio.sleep(0)
        ended_early = task.done()
        go.set()
        with suppress(asyncio.CancelledError):
            await task
        assert (ended_early, task.cancelled()) == (False, True)

    asyncio.run(main())
    logs.flush(MAX_WAIT)
    assert "a best-effort commit failed" in caplog.text


def test_a_task_ends_its_transaction_itself(here):
    async def main(end):
        resource = Mock(["commit", "rollback"])
        async with coord.aio.Coordinator(here).transaction() as tx:
            await tx.enlist(resource, name="mail", mode="best effort")
            tx.put(end, 1)
            assert await getattr(tx, end)() == tx.revision
        assert [call[0] for call in resource.method_calls] == [end]

    asyncio.run(main("rollback"))
    asyncio.run(main("commit"))
    assert all_keys(here.config) == ["commit"]


def test_the_check_for_a_recovering_worker_respects_the_timeout(tmp_path, monkeypatch):
    ask, given = RemoteView.query, []

    def unanswered(view, question, *arguments, **keywords):
        if question != "lock":
            return ask(view, question, *arguments, **keywords)
        given.append(keywords.get("timeout"))
        raise coord.Unavailable("no answer")

    with coord.open(data_dir=tmp_path / "d", registry=None) as here:
        monkeypatch.setattr(RemoteView, "query", unanswered)
        for _ in range(2):
            with here.transaction(timeout=MAX_WAIT) as tx:
                tx.enlist(Database("db", "1", markable=False).connect(), name="db")
    assert len(given) == 2
    assert max(given) <= MAX_WAIT
