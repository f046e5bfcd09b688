"""Each driver passes `check_participant`, and no driver behaviour causes an unreported partial commit."""

import sqlite3
from contextlib import closing, suppress

import psycopg
import pytest

import coord
from coord._extensions.transactions.participants.adapt import adapt
from coord._extensions.transactions.participants.postgresql_prepare import Prepared
from coord._extensions.transactions.participants.sqlite import SQLite
from coord.testing import check_participant
from real.transactions.cases import SQLITE_MODES, on, on_postgres, transact
from support.databases import Postgres, connect, dsn, make_sqlite, read, run, write
from support.simulated_databases import Database
from support.whole_map import all_keys

SQLITE_MODES += [{"autocommit": True}, {"autocommit": False}]


@on(
    "psycopg",
    "psycopg-marker",
    "sqlite",
    pytest.param("psycopg2", marks=pytest.mark.slow),
    pytest.param("psycopg2-marker", marks=pytest.mark.slow),
)
def test_check_participant_passes(database):
    check_participant(database.connect, write=write, read=read, mode=database.mode)


@pytest.mark.parametrize(
    ("database", "kind", "method"),
    [("psycopg", Prepared, "tpc_prepare"), ("sqlite", SQLite, "mark")],
    indirect=["database"],
)
def test_check_participant_detects_a_step_that_does_nothing(database, kind, method, monkeypatch):
    monkeypatch.setattr(kind, method, lambda *arguments: None)
    with pytest.raises(AssertionError, match=r"only the .* has the write"):
        check_participant(database.connect, write=write, read=read)


def test_the_next_statement_sees_the_write(here, database, key):
    tx = transact(here, connection := database.open(), key, mode=database.mode)
    assert read(connection, key)
    assert here.config.entry(key).revision == tx.revision
    assert here.transactions.in_doubt() == []


def test_one_resource_alone_writes_nothing_to_the_log(here, database, key):
    transact(here, database.open(), f"{key}-first", mode=database.mode)
    here.transactions.in_doubt()
    before = here.status().applied_index
    assert transact(here, database.open(), key, mode=database.mode, alone=True).id == ""
    here.transactions.in_doubt()
    assert database.has(key)
    assert here.status().applied_index == before


def test_an_open_transaction_is_refused_and_left_alone(here, database, key):
    write(connection := database.open(), key)
    with pytest.raises(coord.ConfigurationError, match=r"commit\(\) or rollback\(\) first"):
        transact(here, connection, "other", mode=database.mode)
    assert read(connection, key)
    assert not database.has(key)


@on_postgres
@pytest.mark.parametrize("alone", [False, True])
@pytest.mark.parametrize(
    "sql",
    ["SELECT 1/0", "CREATE TABLE late (n int UNIQUE DEFERRABLE INITIALLY DEFERRED); INSERT INTO late VALUES (1), (1)"],
    ids=["swallowed", "deferred"],
)
def test_an_error_aborts_and_the_connection_stays_usable(here, database, key, alone, sql):
    connection = database.open()
    connection.autocommit = True

    def fail():
        with suppress(connection.DataError):
            run(connection, sql)

    with pytest.raises(coord.TransactionAborted) as caught:
        transact(here, connection, key, mode=database.mode, then=fail, alone=alone)
    assert not caught.value.retryable
    assert (database.has(key), key in here.config, connection.autocommit) == (False, False, True)
    transact(here, connection, key, mode=database.mode)
    assert (database.has(key), connection.autocommit) == (True, True)


@on("psycopg", "psycopg2")
@pytest.mark.parametrize("sql", ["CREATE TEMP TABLE t (n int)", "NOTIFY news"])
def test_a_transaction_that_cannot_be_prepared_aborts(here, database, key, sql):
    connection = database.open()
    with pytest.raises(coord.TransactionAborted, match="cannot PREPARE"):
        transact(here, connection, key, then=lambda: run(connection, sql))
    assert not read(connection, key)


@on_postgres
def test_a_commit_in_the_block(here, database, key):
    connection = database.open()
    with pytest.raises(connection.ProgrammingError):
        transact(here, connection, key, mode=database.mode, then=connection.commit)
    with pytest.raises(coord.HeuristicMixed):
        transact(here, connection, key, mode=database.mode, then=lambda: run(connection, "COMMIT"))
    assert key not in here.config


def test_a_server_without_prepared_transactions_needs_marker_mode(here, postgres_template, key):
    with (
        Postgres(prepared=0, template=postgres_template) as server,
        psycopg.connect(dsn(server.port), row_factory=psycopg.rows.dict_row) as one,
    ):
        with pytest.raises(coord.ConfigurationError, match=r'"max_prepared_transactions = 100" in postgresql.conf'):
            transact(here, one, key)
        transact(here, one, key, mode="marker")
    assert key in here.config


def test_recovery_leaves_other_databases_and_groups_alone(here, postgres, key):
    foreign = coord.Xid(0x434F4F52, "0123456789abcdef-1-1", "one")
    with closing(connect("psycopg", postgres.port)) as one, closing(connect("psycopg", postgres.port, "two")) as two:
        participant = adapt(one)
        assert participant.identity() != adapt(two).identity()
        participant.tpc_begin(foreign)
        participant.tpc_prepare()
        with coord.testing.Group(members=1, virtual=True) as group:
            group["a"].transactions.register("one", connect=lambda: connect("psycopg", postgres.port))
            group.run(60)
            assert group["a"].transactions.resolve(foreign.gtrid).state == "no longer known"
        assert (participant.tpc_recover(), adapt(two).tpc_recover()) == ([foreign], [])
        participant.tpc_rollback()


@pytest.mark.parametrize("journal", ["wal", "delete"])
@pytest.mark.parametrize("settings", SQLITE_MODES, ids=str)
def test_sqlite_in_every_mode(here, tmp_path, settings, journal):
    with closing(sqlite3.connect(f"{make_sqlite(tmp_path, journal)}/one.db", **settings)) as connection:
        connection.text_factory, connection.row_factory = bytes, sqlite3.Row
        was_open = connection.in_transaction
        with pytest.raises(ZeroDivisionError):
            transact(here, connection, "undone", then=lambda: 1 / 0)
        within = []
        transact(here, connection, "done", then=lambda: within.extend(run(connection, "PRAGMA synchronous")))
        with pytest.raises(coord.HeuristicMixed, match="config map was not written") as caught:
            transact(here, connection, "early", then=lambda: (run(connection, "COMMIT"), run(connection, "BEGIN")))
        assert caught.value.participants == ("one",)
        assert (within, run(connection, "PRAGMA synchronous")) == ([2 if journal == "wal" else 3], [2])
        assert connection.in_transaction == was_open
        assert (run(connection, "SELECT key FROM rows"), all_keys(here.config)) == ([b"done", b"early"], ["done"])
        run(connection, "SAVEPOINT mine")
        write(connection, "open")
        with pytest.raises(coord.ConfigurationError, match="rollback"):
            transact(here, connection, "refused")


@on("sqlite")
@pytest.mark.parametrize(
    "early", [lambda c: c.commit(), lambda c: c.executescript("SELECT 1"), lambda c: c.commit() + 1]
)
def test_sqlite_commits_early(here, database, key, early):
    connection = database.open()
    with pytest.raises(coord.HeuristicMixed):
        transact(here, connection, key, then=lambda: early(connection))
    assert key not in here.config


@on("sqlite")
@pytest.mark.parametrize("pragma", ["synchronous=NORMAL", "journal_mode=MEMORY"])
def test_sqlite_without_durable_commits_is_refused(here, database, key, pragma):
    run(connection := database.open(), f"PRAGMA {pragma}")
    with pytest.raises(coord.ConfigurationError, match=pragma.partition("=")[0]):
        transact(here, connection, key)


@on("psycopg2", "psycopg2-marker")
def test_a_transaction_commits_inside_the_with_block_of_a_psycopg2_connection(here, database, key):
    with database.open() as connection:
        transact(here, connection, key, mode=database.mode)
    assert (database.has(key), connection.autocommit) == (True, False)


@on("psycopg", "psycopg2")
def test_a_branch_that_belongs_to_another_role(here, postgres, database, key):
    postgres.ask(f'CREATE ROLE "{key} %" ROLE app')
    transact(here, connection := database.open(), key, then=lambda: run(connection, f'SET LOCAL ROLE "{key} %"'))
    assert (database.has(key), run(connection, "SELECT current_user")) == (True, ["app"])


def test_a_connection_is_restored_before_the_callbacks_of_another_participant_run(here, database, key):
    connection, first = database.open(), Database("first", "1", markable=False).connect()
    if database.driver != "sqlite":
        connection.autocommit = True
    first.release = lambda committed: write(connection, key)
    with here.transaction() as tx:
        tx.enlist(first, name="first")
        tx.enlist(connection, name="one", mode=database.mode)
    assert read(connection, key) if database.driver == "sqlite" else database.has(key)


@on("psycopg", "sqlite")
def test_best_effort_refuses_autocommit(here, database, key):
    connection = database.open()
    setattr(connection, *(("isolation_level", None) if database.driver == "sqlite" else ("autocommit", True)))
    with pytest.raises(coord.ConfigurationError, match="autocommit"):
        transact(here, connection, key, mode="best effort")
