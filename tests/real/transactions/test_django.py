"""A Django connection behaves as with `atomic()`, and is usable after every failure."""

import json
import sqlite3
import subprocess
import sys
from contextlib import suppress
from functools import partial
from pathlib import Path

import django
import psycopg
import pytest
from django.conf import settings
from django.db import connections, transaction
from django.db.backends.base.base import BaseDatabaseWrapper
from django.db.utils import ConnectionHandler

import coord
from real.transactions.outages import at_every_step, disconnect, transact_with_outage
from support.databases import make_sqlite, read, run, write
from support.waiting import MAX_WAIT
from support.whole_map import all_keys

POOL = {"pool": {"min_size": 1, "max_size": 1}}


def on_server(postgres, name="one"):
    place = {"HOST": "127.0.0.1", "PORT": postgres.port}
    return {"ENGINE": "django.db.backends.postgresql", "NAME": name, "USER": "app", **place}


def in_file(directory):
    directory.mkdir(exist_ok=True)
    return {"ENGINE": "django.db.backends.sqlite3", "NAME": f"{make_sqlite(directory)}/one.db"}


@pytest.fixture
def add_alias():
    """Returns a function that adds a connection to `django.db.connections` for one test."""
    if not settings.configured:
        settings.configure(LOGGING_CONFIG=None)
        django.setup()
    added = []

    def add(alias, database, **more):
        connections[alias] = ConnectionHandler({"default": {}, alias: database | more})[alias]
        added.append(connections[alias])
        return connections[alias]

    yield add
    for connection in added:
        BaseDatabaseWrapper.close(connection)  # the subclass for SQLite keeps a database in memory open
        if connection.vendor == "postgresql":
            connection.close_pool()
        del connections[connection.alias]


def transact(here, connection, key, mode=None, then=lambda: None):
    with here.transaction() as tx:
        write(tx.enlist(connection, name="one", mode=mode), key)
        tx.put(key, 1)
        then()


@at_every_step("options", {}, POOL)
def test_hooks_and_the_connection_after_an_outage(here, postgres, add_alias, key, options, mode, step, crash):
    connection = add_alias("one", on_server(postgres), OPTIONS=options, CONN_MAX_AGE=0 if options else None)
    called = []

    def block():
        write(connection, key)
        connection.on_commit(lambda: called.append(crash or read(connection, key)))

    committed = transact_with_outage(here, postgres, connection, key, block, mode, step, crash)
    assert (read(connection, key), connection.get_autocommit(), connection.in_atomic_block) == (committed, True, False)
    transact(here, connection, f"{key}-next", mode)
    assert called == [True] * committed


def test_hooks_run_when_all_aliases_are_released(here, postgres, add_alias, tmp_path, key):
    aliases = [add_alias("one", on_server(postgres)), add_alias("two", on_server(postgres, "two"))]
    aliases.append(add_alias("three", in_file(tmp_path)))
    seen = []

    def hook(own):
        seen.append([(one.in_atomic_block, read(one, key)) for one in aliases])
        for one in aliases:
            transact(here, one, f"{key}-{own.alias}")

    with here.transaction() as tx:
        for one in aliases:
            write(tx.enlist(one, name=one.alias), key)
            one.on_commit(partial(hook, one))
    assert seen == [[(False, True)] * 3] * 3


def test_errors_of_hooks_propagate_unless_they_are_robust(here, postgres, add_alias, tmp_path, key):
    one, two, called = add_alias("one", in_file(tmp_path)), add_alias("two", on_server(postgres)), []
    tx = here.transaction()
    write(tx.enlist(one, name="one"), key)
    tx.enlist(two, name="two").on_commit(lambda: called.append("other alias"))
    one.on_commit(lambda: [][0], robust=True)
    with suppress(KeyError), transaction.atomic("one"):
        one.on_commit(lambda: called.append("rolled back"))
        raise KeyError
    one.on_commit(lambda: called.append("first"))
    one.on_commit(lambda: 1 / 0)
    one.on_commit(lambda: called.append("skipped"))
    with pytest.raises(ZeroDivisionError):
        tx.commit()
    transact(here, one, f"{key}-next")
    assert (called, read(one, key)) == (["first", "other alias"], True)


def test_an_abort_in_a_hook_is_not_mistaken_for_an_abort_of_the_outer_transaction(here, add_alias, tmp_path, key):
    one = add_alias("one", in_file(tmp_path))
    aborting = partial(transact, here, one, "inner", then=lambda: one.set_rollback(True))
    with pytest.raises(RuntimeError, match="has committed"):
        transact(here, one, key, then=lambda: one.on_commit(aborting))
    assert all_keys(here.config) == [key]


def test_a_second_sqlite_alias_takes_part_with_best_effort(here, add_alias, tmp_path):
    one, two, called = add_alias("one", in_file(tmp_path / "1")), add_alias("two", in_file(tmp_path / "2")), []
    for key in ("aborted", "committed"):
        with suppress(coord.TransactionAborted), here.transaction() as tx:
            write(tx.enlist(one, name="one"), key)
            with pytest.raises(coord.ConfigurationError, match="marker"):
                tx.enlist(two, name="two")
            write(tx.enlist(two, name="two", mode="best effort"), key)
            two.on_commit(partial(called.append, key))
            two.set_rollback(key == "aborted")
    assert run(one, "SELECT key FROM rows") == run(two, "SELECT key FROM rows") == called == ["committed"]


def test_best_effort_aborts_after_a_failed_statement(here, postgres, add_alias, key):
    connection = add_alias("one", on_server(postgres))

    def fail():
        with suppress(django.db.DataError):
            run(connection, "SELECT 1/0")

    with pytest.raises(coord.TransactionAborted, match="failed"):
        transact(here, connection, key, "best effort", fail)
    assert (read(connection, key), key in here.config) == (False, False)


def test_a_health_check_replaces_a_stale_connection_before_enlist(here, postgres, add_alias, key):
    connection = add_alias("one", on_server(postgres), CONN_MAX_AGE=None, CONN_HEALTH_CHECKS=True)
    transact(here, connection, key)
    disconnect(postgres)
    connection.close_if_unusable_or_obsolete()  # as between two requests
    transact(here, connection, f"{key}-next")


def test_a_pooled_connection_that_is_closed_in_the_block(here, postgres, add_alias, key):
    connection, borrowed = add_alias("one", on_server(postgres), OPTIONS=POOL), []

    def pass_on():
        connection.close()
        borrowed.append(other := connection.pool.getconn(MAX_WAIT))
        other.execute("BEGIN")
        write(other, f"{key}-other")

    with pytest.raises(coord.TransactionAborted, match="closed within the block"):
        transact(here, connection, key, then=pass_on)
    borrowed[0].execute("COMMIT")
    connection.pool.putconn(borrowed[0])
    assert (read(connection, key), read(connection, f"{key}-other")) == (False, True)


@pytest.mark.parametrize("mode", [None, "marker"])
@pytest.mark.parametrize("options", [{}, POOL], ids=["persistent", "pool"])
def test_settings_apply_in_the_block_and_are_the_same_afterwards(here, postgres, add_alias, key, options, mode):
    isolation = {"isolation_level": psycopg.IsolationLevel.REPEATABLE_READ}
    connection = add_alias("one", on_server(postgres), OPTIONS=options | isolation, CONN_MAX_AGE=0 if options else 600)
    seen = []

    def observe():
        seen.append((*run(connection, "SHOW transaction_isolation"), connection.connection))

    with transaction.atomic("one"):
        observe()
    for rollback in (False, True):
        with suppress(coord.TransactionAborted), here.transaction() as tx:
            tx.enlist(connection, name="one", mode=mode)
            tx.put(key, 1)
            observe()
            connection.set_rollback(rollback)
        assert (connection.get_autocommit(), connection.connection.autocommit) == (True, True)
        connection.close_if_unusable_or_obsolete()  # as between two requests
        with transaction.atomic("one"):
            observe()
    assert seen == [("repeatable read", connection.connection)] * 5


@pytest.mark.parametrize("mode", [None, "best effort"])
def test_a_commit_inside_a_nested_atomic_block_aborts(here, add_alias, tmp_path, key, mode):
    one, tx = add_alias("one", in_file(tmp_path)), here.transaction()
    write(tx.enlist(one, name="one", mode=mode), key)
    with transaction.atomic("one"), pytest.raises(coord.TransactionAborted, match="inside an atomic"):
        tx.commit()
    assert (read(one, key), one.in_atomic_block) == (False, False)


def test_a_locked_database_leaves_the_connection_usable(here, add_alias, tmp_path, key):
    one = add_alias("one", in_file(tmp_path), OPTIONS={"timeout": 0})
    transact(here, one, f"{key}-first")
    other = add_alias("two", one.settings_dict)
    with transaction.atomic("two"):
        write(other, "lock")
        with pytest.raises(sqlite3.OperationalError, match="locked"):
            transact(here, one, key)
    transact(here, one, key)


@pytest.mark.parametrize("nested", [False, True])
def test_a_full_database_is_not_a_mixed_outcome(here, add_alias, tmp_path, key, nested):
    one = add_alias("one", in_file(tmp_path))
    run(one, "PRAGMA max_page_count = 20")
    fill = partial(write, one, "x" * 200_000)
    with pytest.raises(django.db.OperationalError, match="full"):
        transact(here, one, key, then=transaction.atomic("one")(fill) if nested else fill)
    transact(here, one, key)


def test_connections_that_cannot_keep_the_guarantee_are_refused(here, add_alias, tmp_path, key):
    one = add_alias("one", in_file(tmp_path))
    memory = add_alias("memory", one.settings_dict, NAME=":memory:")
    with pytest.raises(coord.ConfigurationError, match="journal_mode=memory"):
        transact(here, memory, key)
    with pytest.raises(coord.ConfigurationError, match="a copy"):
        transact(here, copy := one.copy(), key)
    copy.close()
    one.set_autocommit(False)
    with pytest.raises(coord.ConfigurationError, match=r"set_autocommit\(True\)"):
        transact(here, one, key)
    transact(here, one, key, "best effort")
    one.rollback()
    assert read(one, key)


@pytest.mark.parametrize(
    "kind", [pytest.param("memory", marks=pytest.mark.slow), pytest.param("file", marks=pytest.mark.slow), "postgresql"]
)
def test_manage_py_test(request, tmp_path, kind):
    database = {"ENGINE": "django.db.backends.sqlite3", "NAME": f"{tmp_path}/real.db"}
    if kind == "file":
        database["TEST"] = {"NAME": f"{tmp_path}/test.db"}
    elif kind == "postgresql":
        database = on_server(request.getfixturevalue("postgres")) | {"USER": "root"}
    script = Path(__file__).with_name("django_project.py")
    subprocess.run([sys.executable, script, json.dumps(database)], check=True, timeout=MAX_WAIT, cwd=tmp_path)
    assert list(tmp_path.iterdir()) == []


def test_a_failed_statement_aborts_with_best_effort_while_autocommit_is_off(here, postgres, add_alias, key):
    connection = add_alias("one", on_server(postgres), AUTOCOMMIT=False)

    def fail():
        with suppress(django.db.DataError):
            run(connection, "SELECT 1/0")

    with pytest.raises(coord.TransactionAborted, match="failed"):
        transact(here, connection, key, "best effort", fail)
    assert (read(connection, key), key in here.config) == (False, False)


def test_a_connection_that_is_lost_while_atomic_starts_is_replaced(here, postgres, add_alias, key, monkeypatch):
    connection = add_alias("one", on_server(postgres), CONN_MAX_AGE=None)

    def set_autocommit(value):
        """With an isolation level, psycopg2 sends a statement here."""
        monkeypatch.undo()
        disconnect(postgres)
        run(connection, "SELECT")

    connection.ensure_connection()
    monkeypatch.setattr(connection, "_set_autocommit", set_autocommit)
    with pytest.raises(django.db.OperationalError):
        transact(here, connection, key)
    assert not read(connection, key)
