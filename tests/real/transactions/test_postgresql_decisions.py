"""PostgreSQL's decision table: where it is, which permissions it needs, and that it causes no conflicts."""

from concurrent.futures import ThreadPoolExecutor
from contextlib import closing

import psycopg
import pytest

import coord
from coord._extensions.transactions.participants.adapt import adapt
from coord._extensions.transactions.participants.base import FORMAT_ID
from coord._logs import logs
from real.transactions.cases import on, transact
from support.databases import dsn, run, write
from support.waiting import MAX_WAIT, until

pytestmark = on("psycopg-marker", "psycopg2-marker")

COLUMNS = "(id TEXT PRIMARY KEY, outcome TEXT NOT NULL)"
SCHEMAS = "SELECT schemaname FROM pg_tables WHERE tablename = 'coord_decisions' ORDER BY 1"


@pytest.fixture(autouse=True)
def sql(postgres):
    """Run SQL as the superuser. Each test starts with two empty schemas and no decision table."""
    postgres.ask(
        'DROP TABLE IF EXISTS coord_decisions; DROP SCHEMA IF EXISTS acme, "Other ?" CASCADE; '
        'CREATE SCHEMA acme AUTHORIZATION app; CREATE SCHEMA "Other ?" AUTHORIZATION app',
        "one",
    )
    return lambda statement: postgres.ask(statement, "one")


def open_in(database, search_path):
    run(connection := database.open(), f"SET search_path = {search_path}")
    connection.commit()
    return connection


def create_table(sql, schema, identity):
    table = f"{schema}.coord_decisions"
    sql(f"CREATE TABLE {table} {COLUMNS}; ALTER TABLE {table} OWNER TO app")
    sql(f"INSERT INTO {table} VALUES ('identity', '{identity}')")


def test_all_search_paths_share_one_table(here, database, sql, key):
    tenant = open_in(database, "acme, public")
    tx = transact(here, tenant, key, mode="marker", then=lambda: run(tenant, "SET LOCAL search_path = acme"))
    recovering = adapt(open_in(database, '"Other ?"'), "marker")
    assert recovering.identity() == adapt(tenant, "marker").identity()
    assert (recovering.marked(), sql(SCHEMAS)) == ([tx.id], ["public"])


def test_an_existing_table_is_used_in_any_schema(here, database, sql, key):
    create_table(sql, '"Other ?"', "old")
    tx = transact(here, database.open(), key, mode="marker")
    recovering = adapt(open_in(database, "acme"), "marker")
    assert (recovering.identity(), recovering.decide(tx.id), recovering.marked()) == ("old", True, [tx.id])
    assert sql(SCHEMAS) == ["Other ?"]


def test_several_existing_tables_are_chosen_by_the_search_path(database, sql, key, caplog):
    sql(f'CREATE SCHEMA "{key}" AUTHORIZATION app')
    create_table(sql, f'"{key}"', "first")
    create_table(sql, "acme", "second")
    try:
        with pytest.raises(coord.ConfigurationError, match="drop all but one"):
            adapt(database.open(), "marker").identity()
        create_table(sql, "public", "third")
        paths = f'"{key}"', "acme, public", '"Other ?"'
        assert [adapt(open_in(database, path), "marker").identity() for path in paths] == ["first", "second", "third"]
    finally:
        sql(f'DROP SCHEMA "{key}" CASCADE')
    logs.flush(MAX_WAIT)
    assert caplog.text.count("each have a table coord_decisions") == 1


@pytest.mark.parametrize("change", ["DROP TABLE", "TRUNCATE"])
def test_a_connection_follows_a_table_that_is_replaced(here, database, sql, key, change):
    transact(here, connection := database.open(), f"{key}-before", mode="marker")
    sql(f"{change} coord_decisions")
    transact(here, connection, key, mode="marker")
    assert adapt(connection, "marker").identity() == adapt(database.open(), "marker").identity()


def test_a_role_that_cannot_create_tables_needs_only_the_grants_in_the_error(here, database, sql, key):
    role = f"role_{key}"
    sql(f"CREATE USER {role}; GRANT INSERT ON rows TO {role}; REVOKE CREATE ON SCHEMA public FROM PUBLIC")
    with closing(psycopg.connect(dsn(database.place), user=role)) as connection:
        with pytest.raises(coord.ConfigurationError, match="permission denied") as caught:
            transact(here, connection, key, mode="marker")
        sql(str(caught.value).partition("the following setup: ")[2].replace("your_role", role))
        tx = transact(here, connection, key, mode="marker")
        recovering = adapt(connection, "marker")
        recovering.check_recovery()
        assert (recovering.decide(tx.id), recovering.decide(key), recovering.marked()) == (True, False, [tx.id])
        recovering.unmark([tx.id])
        assert sql("SELECT id FROM coord_decisions WHERE id <> 'identity'") == [key]
        sql(f"REVOKE DELETE ON coord_decisions FROM {role}")
        with pytest.raises(coord.ConfigurationError, match="cannot insert and delete"):
            recovering.check_recovery()


def open_as_owner_of_a_schema(database, sql, role):
    sql(f"CREATE USER {role}; CREATE SCHEMA AUTHORIZATION {role}; GRANT INSERT ON rows TO {role}")
    database.callback(sql, f"DROP SCHEMA {role} CASCADE")
    sql("REVOKE CREATE ON SCHEMA public FROM PUBLIC")
    return database.enter_context(closing(psycopg.connect(dsn(database.place), user=role)))


def test_a_role_that_cannot_create_tables_in_public_uses_its_own_schema(here, database, sql, key):
    connection = open_as_owner_of_a_schema(database, sql, role := f"role_{key}")
    tx = transact(here, connection, key, mode="marker")
    with pytest.raises(coord.ConfigurationError, match=f"ON {role}.coord_decisions TO your_role"):
        adapt(database.open(), "marker").identity()
    sql(f"GRANT {role} TO app")
    (recovering := adapt(database.open(), "marker")).identity()
    assert (recovering.marked(), sql(SCHEMAS)) == ([tx.id], [role])


def test_simultaneous_first_uses_in_different_schemas_create_one_table(database, sql, key):
    first, second = (open_as_owner_of_a_schema(database, sql, f"role_{key}_{n}") for n in range(2))
    sql(f"GRANT role_{key}_0 TO role_{key}_1")
    waiting = "SELECT count(*) FROM pg_locks WHERE NOT granted"
    with ThreadPoolExecutor(2) as pool, closing(psycopg.connect(dsn(database.place), user="root")) as blocker:
        run(blocker, "LOCK pg_depend IN SHARE MODE")  # blocks CREATE TABLE
        futures = []
        for connection in first, second:
            futures.append(pool.submit(adapt(connection, "marker").identity))
            until(lambda: run(blocker, waiting) == [len(futures)], "a blocked first use")
        blocker.rollback()
        assert len({future.result(MAX_WAIT) for future in futures}) == 1
    assert sql(SCHEMAS) == [f"role_{key}_0"]


def test_serializable_transactions_do_not_conflict_on_their_markers(database, sql, key):
    branches = {}
    for id in f"{key}-1", f"{key}-2":
        branches[id] = participant = adapt(connection := database.open(), "marker")
        participant.identity()
        sql("ANALYZE coord_decisions")  # from now on, reading a row scans and locks the whole table
        participant.tpc_begin(coord.Xid(FORMAT_ID, id, "one"))
        run(connection, "SET TRANSACTION ISOLATION LEVEL SERIALIZABLE")
        write(connection, id)
    for id, participant in branches.items():
        participant.mark(id)
    for participant in branches.values():
        participant.tpc_commit()
    assert all(map(database.has, branches))


def test_the_role_of_a_block_needs_only_to_insert(here, database, sql, key):
    create_table(sql, "public", "any")
    sql(f"CREATE ROLE role_{key} ROLE app; GRANT INSERT ON coord_decisions TO role_{key}")
    connection = database.open()
    transact(here, connection, key, mode="marker", then=lambda: run(connection, f"SET LOCAL ROLE role_{key}"))
    assert database.has(key)
