"""The PostgreSQL participants detect a transaction that has ended, and leave no state in the session."""

import asyncio
from contextlib import closing, suppress

import psycopg
import pytest

import coord
import coord.aio
from coord._extensions.transactions.participants.adapt import adapt
from coord._extensions.transactions.participants.base import FORMAT_ID
from real.transactions.cases import on, on_postgres, transact
from support.databases import Postgres, connect, dsn, read, run, write
from support.pgbouncer import PgBouncer
from support.postgres_proxy import Proxy
from support.waiting import until

SETTINGS = "SELECT name || '=' || setting FROM pg_settings UNION ALL SELECT current_user"


def prepare(connection, key):
    participant, xid = adapt(connection), coord.Xid(FORMAT_ID, key, "one")
    participant.identity()
    participant.tpc_begin(xid)
    write(connection, key)
    participant.tpc_prepare()
    return participant, xid


@pytest.fixture
def tenant(postgres, key):
    """A role that "app" may take, with a name that needs quoting."""
    role = f'"{key} %s \'?\\"'
    postgres.ask(f"CREATE ROLE {role} ROLE app")
    return role


@on("psycopg", "psycopg-marker")
def test_pipeline_mode_is_refused_at_the_start_and_at_the_end(here, database, key):
    connection = database.open()
    with connection.pipeline(), pytest.raises(coord.ConfigurationError, match="pipeline mode"):
        transact(here, connection, key, mode=database.mode)
    tx = here.transaction()
    tx.enlist(connection, name="one", mode=database.mode)
    with connection.pipeline():
        write(connection, key)
        with pytest.raises(coord.TransactionAborted, match="pipeline mode"):
            tx.commit()
    assert not database.has(key)
    with here.transaction() as tx, tx.enlist(connection, name="one", mode=database.mode).pipeline():
        write(connection, key)
        tx.put(key, 1)
    assert database.has(key)


@on_postgres
@pytest.mark.parametrize("alone", [False, True])
@pytest.mark.parametrize("sql", ["ROLLBACK; BEGIN", "COMMIT AND CHAIN"])
def test_a_transaction_that_was_replaced_in_the_block_is_reported(here, postgres, database, key, sql, alone):
    connection = database.open()

    def replace():
        run(connection, sql)
        write(connection, f"{key}-later")

    with pytest.raises(coord.HeuristicMixed):
        transact(here, connection, key, mode=database.mode, then=replace, alone=alone)
    assert (database.has(f"{key}-later"), key in here.config, postgres.prepared()) == (False, False, [])
    transact(here, connection, f"{key}-next", mode=database.mode)
    assert database.has(f"{key}-next")


@on("psycopg", "psycopg-marker")
def test_reset_all_rolls_back_and_is_named_in_the_error(here, database, key):
    connection = database.open()
    with pytest.raises(coord.HeuristicMixed, match="RESET ALL"):
        transact(here, connection, key, mode=database.mode, then=lambda: run(connection, "RESET ALL"))
    assert (database.has(key), key in here.config) == (False, False)


@on_postgres
def test_a_commit_in_sql_is_reported_if_the_block_raises_later(here, database, key):
    connection = database.open()
    with pytest.raises(coord.HeuristicMixed):
        transact(here, connection, key, mode=database.mode, then=lambda: (run(connection, "COMMIT; BEGIN"), 1 / 0))


@on("psycopg2", "psycopg2-marker")
@pytest.mark.parametrize(("level", "continues"), [(3, True), (3, False), (0, False)])
def test_set_isolation_level_is_reported_and_the_connection_stays_usable(here, database, key, level, continues):
    connection = database.open()

    def change():
        connection.set_isolation_level(level)
        if continues:
            run(connection, "SELECT 1")

    with pytest.raises(coord.HeuristicMixed):
        transact(here, connection, key, mode=database.mode, then=change)
    assert (database.has(key), key in here.config) == (False, False)
    write(connection, key)
    connection.commit()
    assert database.has(key)


@on_postgres
def test_the_block_may_set_its_isolation_level_and_use_savepoints(here, database, key):
    with here.transaction() as tx:
        connection = tx.enlist(database.open(), name="one", mode=database.mode)
        run(connection, "SET TRANSACTION ISOLATION LEVEL SERIALIZABLE; SAVEPOINT mine; ROLLBACK TO mine")
        write(connection, key)
        tx.put(key, 1)
    assert database.has(key)


@on("psycopg", "psycopg2")
@pytest.mark.parametrize("alone", [False, True])
def test_a_failed_statement_aborts_with_best_effort(here, database, key, alone):
    connection = database.open()

    def fail():
        with suppress(connection.DataError):
            run(connection, "SELECT 1/0")

    with pytest.raises(coord.TransactionAborted, match="failed"):
        transact(here, connection, key, mode="best effort", then=fail, alone=alone)
    assert (read(connection, key), key in here.config) == (False, False)


@pytest.mark.parametrize("mode", ["prepare", "marker"])
def test_an_async_connection_has_the_same_checks(here, postgres, key, mode):
    async def attempt(connection, sql):
        async with coord.aio.Coordinator(here).transaction() as tx:
            await tx.enlist(connection, name="one", mode=mode)
            await connection.execute(sql)
            tx.put(key, 1)

    async def main():
        async with await psycopg.AsyncConnection.connect(dsn(postgres.port), autocommit=True) as connection:
            with pytest.raises(coord.HeuristicMixed):
                await attempt(connection, "ROLLBACK AND CHAIN")
            async with connection.pipeline():
                with pytest.raises(coord.ConfigurationError, match="pipeline mode"):
                    await attempt(connection, "SELECT")
            assert (connection.autocommit, key in here.config) == (True, False)
            await attempt(connection, "SELECT")

    asyncio.run(main())
    assert key in here.config


@on_postgres
@pytest.mark.parametrize("autocommit", [False, True])
def test_every_setting_is_the_same_afterwards(here, database, key, autocommit):
    connection = database.open()
    connection.autocommit = autocommit
    connection.isolation_level = 3
    run(connection, "SET synchronous_commit = off; SET client_min_messages = error")
    run(connection, "SET default_transaction_isolation = 'serializable'")

    def settings():
        found = run(connection, SETTINGS)
        connection.commit()
        return found, connection.autocommit, connection.isolation_level

    before, levels = settings(), []
    show = "SHOW transaction_isolation"
    transact(here, connection, key, mode=database.mode, then=lambda: levels.extend(run(connection, show)))
    assert settings() == before
    assert levels == ["serializable" if database.driver.startswith("psycopg2") else "repeatable read"]


@on("psycopg2", "psycopg2-marker")
def test_psycopg2_keeps_its_isolation_level_in_autocommit_mode_within_its_with_statement(here, database, key):
    connection, levels = database.open(), []
    connection.set_session(isolation_level="SERIALIZABLE", autocommit=True)
    show = "SHOW transaction_isolation"
    with connection:
        transact(here, connection, key, mode=database.mode, then=lambda: levels.extend(run(connection, show)))
        write(connection, f"{key}-later")
        connection.rollback()  # has an effect only within the `with` statement
    assert (database.has(key), database.has(f"{key}-later"), connection.autocommit) == (True, False, True)
    assert levels == run(connection, show) == ["serializable"]


@on("psycopg", "psycopg2")
def test_a_local_role_does_not_leak_through_pgbouncer(here, postgres, pgbouncer, database, tenant, key):
    with closing(connect(database.driver, pgbouncer.port)) as connection:
        transact(here, connection, key, then=lambda: run(connection, f"SET LOCAL ROLE {tenant}"))
        assert (database.has(key), postgres.prepared()) == (True, [])
        connection.autocommit = True
        assert [run(connection, "SELECT current_user") for _ in range(3)] == [["app"]] * 3


@on("psycopg")
def test_deferred_triggers_run_under_the_role_of_the_block(here, database, tenant, key):
    run(
        connection := database.open(),
        f"""CREATE TABLE audited (n int); GRANT ALL ON audited, rows TO {tenant};
        CREATE FUNCTION audit() RETURNS trigger LANGUAGE plpgsql AS
            'BEGIN INSERT INTO rows VALUES (left(current_user, 16) || ''-audit''); RETURN NULL; END';
        CREATE CONSTRAINT TRIGGER audit AFTER INSERT ON audited INITIALLY DEFERRED
            FOR EACH ROW EXECUTE FUNCTION audit(); COMMIT""",
    )
    sql = f"SET LOCAL ROLE {tenant}; INSERT INTO audited VALUES (1)"
    transact(here, connection, key, then=lambda: run(connection, sql))
    assert database.has(f"{key}-audit")


@on("psycopg", "psycopg2")
def test_another_roles_branch_is_finished_directly_but_not_through_pgbouncer(pgbouncer, database, tenant, key):
    run(owner := database.open(), f"GRANT ALL ON rows TO {tenant}; SET ROLE {tenant}")
    owner.commit()
    _, xid = prepare(owner, key)
    with closing(connect(database.driver, pgbouncer.port)) as pooled:
        with pytest.raises(coord.ConfigurationError, match="bypass the pooler"):
            adapt(pooled).tpc_commit(xid)
        pooled.autocommit = True
        assert [run(pooled, "SELECT current_user") for _ in range(3)] == [["app"]] * 3
    adapt(direct := database.open()).tpc_commit(xid)
    assert (database.has(key), run(direct, "SELECT current_user")) == (True, ["app"])


@pytest.fixture
def switching(pgbouncer, postgres, database):
    """A pooled connection, and a function that swaps the databases, so that the connection reaches the other one."""
    with closing(connect(database.driver, pgbouncer.port)) as connection:

        def switch():
            pgbouncer.ask("PAUSE")
            sessions = "SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE datname IN ('one', 'two')"
            until(lambda: not postgres.ask(sessions), "the end of all sessions")
            for old, new in ("one", "swap"), ("two", "one"), ("swap", "two"):
                postgres.ask(f"ALTER DATABASE {old} RENAME TO {new}")
            pgbouncer.ask("RESUME")

        yield connection, switch


@on("psycopg")
def test_a_cached_identity_is_checked_in_the_transaction(here, postgres, database, switching, key):
    connection, switch = switching
    transact(here, connection, f"{key}-before")
    switch()
    with pytest.raises(coord.TransactionAborted, match="another database") as caught:
        transact(here, connection, key)
    assert (caught.value.retryable, key in here.config, postgres.prepared()) == (True, False, [])
    transact(here, connection, key)
    assert adapt(connection).identity() == adapt(database.open()).identity()


@pytest.mark.usefixtures("pgbouncer")
def test_a_branch_that_is_missing_from_another_server_does_not_count_as_finished(postgres, key):
    with (
        Postgres() as other,
        closing(Proxy(postgres.port)) as proxy,
        PgBouncer(proxy.port, pool_size=1) as pooler,
        closing(connect("psycopg", pooler.port)) as connection,
    ):
        participant, xid = prepare(connection, key)
        proxy.target = other.port
        pooler.ask("PAUSE")
        pooler.ask("RESUME")
        with pytest.raises(ConnectionError, match="another database"):
            participant.tpc_commit()
    postgres.ask(f"ROLLBACK PREPARED 'coord:{xid.gtrid}:one'", "one")


@on("psycopg-marker")
def test_a_decision_is_neither_read_nor_written_in_another_database(database, switching, key):
    connection, switch = switching
    with closing(connect("psycopg", database.place, "two")) as two:
        adapt(two, "marker").identity()
    recovering, marking = adapt(connection, "marker"), adapt(connection, "marker")
    recovering.identity()
    marking.identity()
    switch()
    with pytest.raises(ConnectionError, match="another database"):
        recovering.decide(key)
    marking.tpc_begin(coord.Xid(FORMAT_ID, key, "one"))
    with pytest.raises(coord.TransactionAborted, match="another database"):
        marking.mark(key)


@on("psycopg", "psycopg2")
def test_the_age_of_a_branch_is_measured_by_the_database(postgres, database, key):
    participant, xid = prepare(database.open(), key)
    age = "SELECT extract(epoch FROM clock_timestamp() - prepared)::float FROM pg_prepared_xacts"
    [before], ages, [after] = postgres.ask(age), participant.prepared_ages(), postgres.ask(age)
    participant.tpc_rollback()
    assert list(ages) == [xid]
    assert before <= ages[xid] <= after
