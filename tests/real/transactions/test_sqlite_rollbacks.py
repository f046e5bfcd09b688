"""SQLite rolls a transaction back by itself after some errors. That must not be confused with a commit in the block."""

import asyncio
import resource
import sqlite3
from contextlib import closing, contextmanager, suppress
from functools import partial

import pytest
import sqlalchemy
from sqlalchemy import orm

import coord
import coord.aio
from real.transactions.cases import SQLITE_MODES, transact
from real.transactions.in_doubt import Row
from support.databases import make_sqlite, run, write
from support.simulated_databases import Database
from support.whole_map import all_keys

DUPLICATE = "INSERT OR ROLLBACK INTO rows VALUES ('first')"


@pytest.fixture(params=SQLITE_MODES, ids=str)
def connection(request, tmp_path):
    path = f"{make_sqlite(tmp_path)}/one.db"
    with closing(sqlite3.connect(path, check_same_thread=False, **request.param)) as connection:
        yield connection


def duplicate(connection):
    run(connection, DUPLICATE)


def full(connection):
    run(connection, "PRAGMA max_page_count = 50")
    run(connection, "INSERT INTO rows VALUES (zeroblob(1000000))")


def interrupt(connection, sql="INSERT INTO rows VALUES (stop()), (1)"):
    connection.create_function("stop", -1, lambda *_: connection.interrupt() or 0, deterministic=True)
    run(connection, sql)


def interrupt_schema_change(connection):
    interrupt(connection, "CREATE INDEX slow ON rows (stop(key))")


@contextmanager
def file_size_limit(size):
    before = resource.getrlimit(resource.RLIMIT_FSIZE)
    resource.setrlimit(resource.RLIMIT_FSIZE, (size, before[1]))
    try:
        yield
    finally:
        resource.setrlimit(resource.RLIMIT_FSIZE, before)


def io_error(connection):
    run(connection, "PRAGMA cache_size = 10")
    with file_size_limit(10_000_000):
        run(connection, "INSERT INTO rows VALUES (zeroblob(20000000))")


@pytest.mark.parametrize(
    ("fail", "message"),
    [
        (duplicate, "UNIQUE"),
        (full, "full"),
        (interrupt, "interrupted"),
        (interrupt_schema_change, "interrupted"),
        (io_error, "I/O"),
    ],
)
def test_the_original_error_is_raised(here, connection, fail, message):
    def fail_and_roll_back():
        try:
            fail(connection)
        finally:
            assert not connection.in_transaction

    transact(here, connection, "before")
    with pytest.raises(sqlite3.Error, match=message):
        transact(here, connection, "first", then=fail_and_roll_back)
    transact(here, connection, "later")
    assert run(connection, "SELECT key FROM rows") == all_keys(here.config) == ["before", "later"]


def test_the_application_may_translate_the_error(here, connection):
    def translate():
        try:
            duplicate(connection)
        except sqlite3.IntegrityError:
            raise KeyError from None

    with pytest.raises(KeyError):
        transact(here, connection, "first", then=translate)


def test_the_original_error_is_raised_in_a_task(here, connection):
    async def main():
        async with coord.aio.Coordinator(here).transaction() as tx:
            write(await tx.enlist(connection, name="one"), "first")
            duplicate(connection)

    with pytest.raises(sqlite3.IntegrityError) as caught:
        asyncio.run(main())
    assert "_roll_back_after" not in [entry.name for entry in caught.traceback]


def test_the_original_error_is_raised_by_a_flush(here, tmp_path):
    engine = sqlalchemy.create_engine(f"sqlite:///{make_sqlite(tmp_path)}/one.db", poolclass=sqlalchemy.NullPool)
    with orm.Session(engine) as session:
        tx = here.transaction()
        tx.enlist(session, name="one").execute(sqlalchemy.text("INSERT INTO rows VALUES ('first')"))
        session.execute(sqlalchemy.text("PRAGMA max_page_count = 50"))
        session.add(Row(key="x" * 1_000_000))
        with pytest.raises(coord.TransactionAborted, match="full") as caught:
            tx.commit()
        assert (caught.value.retryable, session.get(Row, "first")) == (False, None)


def test_a_full_disk_at_the_commit_is_not_in_doubt(here, tmp_path):
    class FullAtCommit(sqlite3.Connection):
        is_full = False

        def execute(self, sql, *parameters):
            if sql == "COMMIT" and self.is_full:
                self.rollback()
                raise sqlite3.OperationalError("database or disk is full")
            return super().execute(sql, *parameters)

    with closing(sqlite3.connect(f"{make_sqlite(tmp_path)}/one.db", factory=FullAtCommit)) as connection:
        with pytest.raises(coord.TransactionAborted, match="full") as caught:
            transact(here, connection, "k", then=partial(setattr, connection, "is_full", True))
        assert (type(caught.value.__cause__), caught.value.retryable) == (sqlite3.OperationalError, False)
    assert here.config.compare_and_set("k", 1, revision=coord.ABSENT)


def test_a_commit_before_the_error_is_reported(here, connection):
    with pytest.raises(coord.HeuristicMixed, match="earlier statements"):
        transact(here, connection, "first", then=lambda: (run(connection, "COMMIT"), duplicate(connection)))


@pytest.mark.parametrize("ending", ["return", "the same error", "another error"])
def test_a_commit_after_the_rollback_is_reported(here, connection, ending):
    def write_in_handler():
        try:
            duplicate(connection)
        except sqlite3.IntegrityError:
            write(connection, "second")
            if connection.in_transaction:
                run(connection, "COMMIT")
            if ending == "the same error":
                raise
        if ending == "another error":
            raise KeyError

    with pytest.raises(coord.HeuristicMixed, match="later statements"):
        transact(here, connection, "first", then=write_in_handler)
    assert (run(connection, "SELECT key FROM rows"), all_keys(here.config)) == (["second"], [])


@pytest.mark.parametrize(
    ("sql", "error"), [("SELECT 1", coord.TransactionAborted), ("CREATE TABLE late (n)", coord.HeuristicMixed)]
)
def test_a_block_that_ignores_the_error_does_not_commit(here, connection, sql, error):
    tx = here.transaction()
    tx.enlist(connection, name="one")
    tx.put("k", 1)
    with suppress(sqlite3.OperationalError):
        full(connection)
    run(connection, sql)
    with pytest.raises(error):
        tx.commit()
    assert "k" not in here.config


def test_the_advice_of_a_refusal_can_be_followed(here):
    """These resources are refused with mode="best effort" and with mode="prepare"."""
    with closing(sqlite3.connect(":memory:", isolation_level=None)) as memory, here.transaction() as tx:
        run(memory, "PRAGMA synchronous=OFF")
        with pytest.raises(coord.ConfigurationError, match="database file") as no_journal:
            tx.enlist(memory, name="memory")
        tx.enlist(Database("one", "1", markable=True).connect(), name="one")
        with pytest.raises(coord.ConfigurationError, match="two transactions") as second_marker:
            tx.enlist(memory, name="two")
    for caught in (no_journal, second_marker):
        assert "best-effort" not in str(caught.value)
        assert "prepare" not in str(caught.value)
