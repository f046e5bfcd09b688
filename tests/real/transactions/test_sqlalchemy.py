"""A Session takes part with one engine, and is usable after every failure, with its pool and settings unchanged."""

from contextlib import closing, nullcontext, suppress

import pytest
import sqlalchemy
from sqlalchemy import event, orm, text

import coord
from coord._extensions.transactions.participants.adapt import adapt
from coord.testing.participants import HookedParticipant
from real.transactions.cases import Database, on, on_postgres
from real.transactions.engines import engine_of
from real.transactions.in_doubt import Row
from real.transactions.outages import at_every_step, disconnect, transact_with_outage
from support.databases import make_sqlite


def transact(here, session, key, mode=None, then=lambda: None):
    with here.transaction() as tx:
        tx.enlist(session, name="one", mode=mode).add(Row(key=key))
        tx.put(key, 1)
        then()


@on("sqlite")
@pytest.mark.parametrize("flushed_before", [False, True])
def test_a_second_engine_that_was_used_before_enlist_aborts(here, database, tmp_path, key, flushed_before):
    (directory := tmp_path / "second").mkdir()
    first, second = engine_of(database), sqlalchemy.create_engine(f"sqlite:///{make_sqlite(directory)}/one.db")
    database.callback(second.dispose)

    class Routing(orm.Session):
        def get_bind(self, mapper=None, **arguments):
            return first if mapper is None else second

    with Routing() as session:
        if flushed_before:
            session.add(Row(key="early"))
        session.scalars(sqlalchemy.select(Row)).all()
        with pytest.raises(coord.TransactionAborted, match="second engine"):
            transact(here, session, key)
        assert (session.scalars(sqlalchemy.select(Row)).all(), key in here.config) == ([], False)


@at_every_step("driver", "psycopg", "psycopg2")
def test_a_session_is_usable_after_an_outage(here, postgres, key, driver, mode, step, crash):
    row, events = Row(key=key), []
    with Database(driver, postgres.port) as database, orm.Session(engine := engine_of(database)) as session:
        event.listen(session, "after_commit", events.append)

        def block():
            session.add(row)
            session.flush()

        committed = transact_with_outage(here, postgres, session, key, block, mode, step, crash)
        assert (database.has(key), row in session, len(events)) == (committed, committed, int(committed))
        assert engine.pool.checkedout() == 0
        transact(here, session, f"{key}-next", mode)
    assert database.has(f"{key}-next")


@on("psycopg", "psycopg2")
@pytest.mark.parametrize("action", ["flush", "rollback", "close"])
def test_a_session_that_finds_the_outage_itself(here, postgres, database, key, action):
    with orm.Session(engine_of(database)) as session:

        def fail():
            session.execute(text("SELECT 1"))
            disconnect(postgres)
            session.add(Row(key=f"{key}-lost"))
            getattr(session, action)()

        with pytest.raises(sqlalchemy.exc.OperationalError if action == "flush" else coord.TransactionAborted):
            transact(here, session, key, then=fail)
        transact(here, session, key)
    assert database.has(key)


@pytest.mark.parametrize(
    ("database", "step"),
    [("psycopg", "after tpc_prepare"), ("sqlite", "before mark"), ("sqlite", "after mark")],
    indirect=["database"],
)
def test_a_session_that_is_closed_during_the_commit(here, database, key, step):
    tx = here.transaction()
    with orm.Session(engine_of(database)) as session:
        tx.enlist(HookedParticipant(adapt(session), lambda reached: reached == step and session.close()), name="one")
        session.add(Row(key=key))
        tx.put(key, 1)
        with pytest.raises(coord.TransactionAborted) if database.driver == "sqlite" else nullcontext():
            tx.commit()
    here.transactions.register("one", connect=database.connect)
    here.transactions.resolve(tx.id)
    assert database.has(key) == (key in here.config) == (database.driver != "sqlite")


@on("psycopg", "psycopg-marker", "psycopg2")
def test_one_failed_enlist_replaces_all_stale_connections(here, postgres, database, key):
    engine = engine_of(database)
    with engine.connect(), engine.connect(), engine.connect():
        pass
    disconnect(postgres)
    with orm.Session(engine) as session:
        with pytest.raises(engine.dialect.dbapi.OperationalError):
            transact(here, session, key, database.mode)
        transact(here, session, key, database.mode)


@on("psycopg", "sqlite")
def test_a_savepoint_that_is_still_open(here, database, key, caplog):
    with orm.Session(engine_of(database)) as session:

        def nest():
            session.begin_nested()
            session.add(Row(key=f"{key}-nested"))
            session.flush()

        with pytest.raises(ZeroDivisionError):
            transact(here, session, key, then=lambda: (nest(), 1 / 0))
        transact(here, session, key, then=nest)
        assert session.get(Row, f"{key}-nested")
    assert "but finishing it at" not in caplog.text


@on("sqlite")
def test_a_listener_that_fails_after_the_commit(here, database, key):
    with orm.Session(engine := engine_of(database)) as session:
        event.listen(session, "after_commit", lambda session: 1 / 0, once=True)
        transact(here, session, key)
        assert engine.pool.checkedout() == 0
        assert session.get(Row, key)


@on("sqlite")
def test_a_commit_in_sql_is_reported_even_if_a_later_flush_fails(here, database, key):
    with orm.Session(engine_of(database)) as session:

        def commit_early():
            session.flush()
            session.execute(text("COMMIT"))
            session.expunge_all()
            session.add(Row(key=key))

        with pytest.raises(coord.HeuristicMixed):
            transact(here, session, key, then=commit_early)
        assert session.get(Row, key)


@on("sqlite")
def test_a_full_database_is_not_a_mixed_outcome(here, database, key):
    with orm.Session(engine_of(database)) as session:

        def fill():
            session.flush()
            session.execute(text("PRAGMA max_page_count = 20"))
            session.add(Row(key="x" * 200_000))

        with pytest.raises(coord.TransactionAborted, match="full"):
            transact(here, session, key, then=fill)
        assert session.get(Row, key) is None


@on_postgres
@pytest.mark.parametrize("of_engine", [False, True])
@pytest.mark.parametrize(
    ("options", "expected"),
    [
        ({"isolation_level": "AUTOCOMMIT"}, ("read committed", "off", "off")),
        ({"isolation_level": "REPEATABLE READ"}, ("repeatable read", "off", "off")),
        (
            {"isolation_level": "SERIALIZABLE", "postgresql_readonly": True, "postgresql_deferrable": True},
            ("serializable", "on", "on"),
        ),
    ],
    ids=["autocommit", "repeatable read", "read only"],
)
def test_settings_apply_in_the_block_and_are_the_same_afterwards(here, database, key, options, expected, of_engine):
    plain = engine_of(database)
    engine = plain.execution_options(**options) if of_engine else plain
    names = ("isolation", "read_only", "deferrable")
    query = text("SELECT " + ", ".join(f"current_setting('transaction_{name}')" for name in names))

    def describe(engine):
        with engine.connect() as connection:
            driver = connection.connection.driver_connection
            return driver, driver.autocommit, connection.execute(query).one()

    with orm.Session(plain) as session:
        transact(here, session, key, database.mode)  # a read-only connection cannot create the decision table
    before = describe(plain), describe(engine)
    for key_exists in (key, "absent"):
        with orm.Session(engine) as session:
            if not of_engine:
                session.connection(execution_options=options)
            with suppress(coord.TransactionAborted), here.transaction() as tx:
                assert tx.enlist(session, name="one", mode=database.mode).execute(query).one() == expected
                tx.require_exists(key_exists)
            assert plain.pool.checkedout() == 0
        assert (describe(plain), describe(engine)) == before


@pytest.mark.parametrize("per_engine", [False, True])
@pytest.mark.parametrize(
    "create",
    [
        orm.Session,
        lambda engine: orm.scoped_session(orm.sessionmaker(engine)),
        lambda engine: orm.Session(binds={Row: engine}),
        sqlalchemy.Engine.connect,
    ],
    ids=["Session", "scoped_session", "binds", "Connection"],
)
def test_best_effort_is_refused_on_an_autocommit_engine(here, create, per_engine):
    """Otherwise an abort would keep the writes, and `run_transaction` would repeat them."""
    options = {"isolation_level": "AUTOCOMMIT"}
    engine = sqlalchemy.create_engine("sqlite://", poolclass=sqlalchemy.NullPool, **(options if per_engine else {}))

    def enlist(bind):
        with closing(create(bind)) as resource, here.transaction() as tx:
            tx.enlist(resource, name="one", mode="best effort")

    with pytest.raises(coord.ConfigurationError, match="autocommit"):
        enlist(engine if per_engine else engine.execution_options(**options))
    enlist(engine.execution_options(isolation_level="SERIALIZABLE"))


@on("psycopg", "psycopg2")
@pytest.mark.parametrize("alone", [False, True])
@pytest.mark.parametrize("create", [orm.Session, sqlalchemy.Engine.connect], ids=["Session", "Connection"])
def test_a_failed_statement_aborts_with_best_effort(here, database, key, create, alone):
    with create(engine_of(database)) as resource:

        def attempt(sql):
            with here.transaction() as tx:
                tx.enlist(resource, name="one", mode="best effort").execute(sqlalchemy.insert(Row).values(key=key))
                with suppress(sqlalchemy.exc.DataError):
                    resource.execute(text(sql))
                if not alone:
                    tx.put(key, 1)

        with pytest.raises(coord.TransactionAborted, match="failed"):
            attempt("SELECT 1/0")
        assert (database.has(key), key in here.config) == (False, False)
        attempt("SELECT 1")
    assert database.has(key)
