"""Which errors are retryable, for each driver and ORM. Each error comes from a real database."""

import asyncio
import sqlite3
import threading
from contextlib import ExitStack, closing, suppress
from functools import partial

import asyncpg
import django.apps
import django.conf
import django.db.utils
import psycopg
import psycopg2
import pytest
import sqlalchemy
from sqlalchemy import orm
from sqlalchemy.ext.asyncio import create_async_engine

import coord
from coord._extensions.transactions.participants.driver_errors import is_transient, is_transient_for_participant
from support.databases import connect, make_sqlite, run, write
from support.waiting import MAX_WAIT, until

POSTGRESQL = [
    *("psycopg", "psycopg2", "asyncpg", "django+psycopg"),
    *("sqlalchemy+psycopg", "sqlalchemy+psycopg2", "sqlalchemy+asyncpg"),
]
SQLITE = ["sqlite", "django+sqlite", "sqlalchemy+sqlite"]
ERRORS = (
    *(sqlite3.Error, psycopg.Error, psycopg2.Error, asyncpg.PostgresError, asyncpg.InterfaceError, ConnectionError),
    *(django.db.utils.Error, sqlalchemy.exc.DBAPIError),
)


class Clients(ExitStack):
    """Opens connections that are in a transaction, each as a function that executes a statement."""

    def __init__(self):
        super().__init__()
        self._wait = self.enter_context(closing(asyncio.new_event_loop())).run_until_complete

    def open(self, client, place, name="one"):
        layer, _, driver = client.rpartition("+")
        opener = getattr(self, f"_{layer}" if layer else "_asyncpg" if driver == "asyncpg" else "_driver")
        return opener(driver, place, name)

    def _driver(self, driver, place, name):
        return partial(run, self.enter_context(closing(connect(driver, place, name))))

    def _asyncpg(self, driver, port, name):
        connection = self._wait(asyncpg.connect(f"postgresql://app@127.0.0.1:{port}/{name}", ssl=False))
        self.callback(lambda: self._wait(connection.close()))
        self._wait(connection.execute("BEGIN"))
        return lambda sql: self._wait(connection.execute(sql))

    def _sqlalchemy(self, driver, place, name):
        url = f"postgresql+{driver}://app@127.0.0.1:{place}/{name}"
        if driver == "asyncpg":
            connection = self._wait(create_async_engine(url, poolclass=sqlalchemy.NullPool).connect().start())
            self.callback(lambda: self._wait(connection.close()))
            return lambda sql: self._wait(connection.exec_driver_sql(sql))
        url = f"sqlite:///{place}/{name}.db?timeout=0" if driver == "sqlite" else url
        connection = sqlalchemy.create_engine(url, poolclass=sqlalchemy.NullPool).connect()
        return self.enter_context(connection).exec_driver_sql

    def _django(self, driver, place, name):
        settings = {"ENGINE": "django.db.backends.postgresql", "HOST": "127.0.0.1", "PORT": place, "USER": "app"}
        if driver == "sqlite":
            settings, name = {"ENGINE": "django.db.backends.sqlite3", "OPTIONS": {"timeout": 0}}, f"{place}/{name}.db"
        connection = django.db.utils.ConnectionHandler({"default": {**settings, "NAME": name}})["default"]
        self.enter_context(closing(connection)).set_autocommit(False)
        return partial(run, connection)


@pytest.fixture
def clients(monkeypatch):
    # Not `settings.configure()` and `django.setup()`, which cannot be undone.
    monkeypatch.setattr(django.apps.apps, "ready", True)
    settings = django.conf.settings
    with Clients() as clients:
        clients.callback(setattr, settings, "_wrapped", settings._wrapped)
        settings._wrapped = django.conf.UserSettingsHolder(django.conf.global_settings)
        yield clients


def verdict(fail):
    """Return whether the error of `fail()` is retryable, in the function and at the commit alike."""
    with pytest.raises(ERRORS) as caught:
        fail()
    assert is_transient(caught.value) == is_transient_for_participant(caught.value), repr(caught.value)
    return is_transient(caught.value)


def statements(*texts):
    return lambda execute, server, key: [execute(sql) for sql in texts]


def deadlock(execute, server, key):
    with closing(connect("psycopg", server.port)) as other:
        execute("SELECT pg_advisory_xact_lock(1)")
        run(other, "SELECT pg_advisory_xact_lock(2)")
        waiter = threading.Thread(target=run, args=(other, "SELECT pg_advisory_xact_lock(1)"))
        waiter.start()
        until(lambda: server.ask("SELECT 1 FROM pg_locks WHERE NOT granted"), "the other transaction")
        try:
            execute("SET LOCAL deadlock_timeout = '1ms'")
            execute("SELECT pg_advisory_xact_lock(2)")
        finally:
            waiter.join(MAX_WAIT)


def serialization_failure(execute, server, key):
    execute("SET TRANSACTION ISOLATION LEVEL REPEATABLE READ")
    execute("SELECT 1")
    with connect("psycopg", server.port) as other:
        write(other, key)
    execute(f"INSERT INTO rows VALUES ('{key}') ON CONFLICT DO NOTHING")


def lock_timeout(execute, server, key):
    with closing(connect("psycopg", server.port)) as other:
        run(other, "LOCK rows")
        execute("LOCK rows NOWAIT")


def after_a_failed_statement(execute, server, key):
    with suppress(*ERRORS):
        execute("SELECT 1/0")
    execute("SELECT 1")


def server_error(code):
    return statements(f"DO $$ BEGIN RAISE SQLSTATE '{code}'; END $$")


POSTGRESQL_FAILURES = {
    "deadlock": (deadlock, True),
    "serialization failure": (serialization_failure, True),
    "lock timeout": (lock_timeout, True),
    "statement timeout": (statements("SET LOCAL statement_timeout = 50", "SELECT pg_sleep(60)"), True),
    "terminated backend": (statements("SELECT pg_terminate_backend(pg_backend_pid())", "SELECT 1"), True),
    "too many connections": (server_error("53300"), True),
    "full disk": (server_error("53100"), False),
    "statement completion unknown": (server_error("40003"), False),
    "program limit": (server_error("54000"), False),
    "constraint": (statements("INSERT INTO rows VALUES ('a'), ('a')"), False),
    "missing table": (statements("SELECT * FROM absent"), False),
    "missing permission": (statements("SELECT * FROM pg_authid"), False),
    "read only": (statements("SET TRANSACTION READ ONLY", "INSERT INTO rows VALUES ('a')"), False),
    "after a failed statement": (after_a_failed_statement, False),
}


@pytest.fixture(scope="module")
def server(postgres):
    """Only a transaction that sets `deadlock_timeout` detects a deadlock, so the victim is known."""
    postgres.ask("GRANT SET ON PARAMETER deadlock_timeout TO app")
    postgres.ask("ALTER ROLE app SET deadlock_timeout = '1h'")
    return postgres


@pytest.mark.parametrize("client", POSTGRESQL)
def test_postgresql(clients, server, key, client):
    found = {}
    for name, (fail, _) in POSTGRESQL_FAILURES.items():
        with Clients() as own:
            found[name] = verdict(partial(fail, own.open(client, server.port), server, key))
    assert found == {name: retryable for name, (_, retryable) in POSTGRESQL_FAILURES.items()}
    assert not verdict(partial(clients.open, client, server.port, "absent"))


@pytest.mark.parametrize("client", SQLITE)
def test_sqlite(clients, tmp_path, client):
    execute = clients.open(client, make_sqlite(tmp_path))
    with closing(connect("sqlite", tmp_path)) as other:
        write(other, "a")
        assert verdict(partial(execute, "INSERT INTO rows VALUES ('b')"))
    execute("PRAGMA max_page_count = 50")
    for sql in ("SELECT * FROM locked", "INSERT INTO rows VALUES (1), (1)", "INSERT INTO rows VALUES (zeroblob(1e6))"):
        assert not verdict(partial(execute, sql)), sql


@pytest.mark.parametrize("driver", ["psycopg", "psycopg2"])
def test_a_closed_cursor_is_not_a_lost_connection(postgres, driver):
    with closing(connect(driver, postgres.port)) as connection:
        (cursor := connection.cursor()).close()
        assert not verdict(partial(cursor.execute, "SELECT 1"))


def test_a_server_crash(here, clients, postgres):
    executes = {client: clients.open(client, postgres.port) for client in POSTGRESQL}
    transactions = {}
    for driver in ("psycopg", "psycopg2"):
        engine = sqlalchemy.create_engine(f"postgresql+{driver}://", creator=partial(connect, driver, postgres.port))
        clients.callback(engine.dispose)
        for mode in ("prepare", "marker"):
            for resource in (connect(driver, postgres.port), orm.Session(engine)):
                tx = transactions[driver, mode, type(resource).__name__] = here.transaction()
                tx.enlist(clients.enter_context(closing(resource)), name="one", mode=mode)
                tx.put(f"crash/{len(transactions)}", 1)
    postgres.kill()
    try:
        for client, execute in executes.items():
            assert verdict(partial(execute, "SELECT 1")), client
            if not client.startswith("sqlalchemy"):  # which demands a rollback first
                assert verdict(partial(execute, "SELECT 1")), f"{client}, closed"
            assert verdict(partial(clients.open, client, postgres.port)), f"{client}, connecting"
        for name, tx in transactions.items():
            with pytest.raises(coord.TransactionAborted) as caught:
                tx.commit()
            assert caught.value.retryable, (name, caught.value)
    finally:
        postgres.start()


def test_an_unknown_driver_is_trusted_only_as_a_participant():
    class OperationalError(Exception):
        """Both Celery's broker library and database drivers have an exception with this name."""

    for error in (OperationalError(), ConnectionResetError(), TimeoutError()):
        assert (is_transient(error), is_transient_for_participant(error)) == (False, True)
    assert not is_transient_for_participant(sqlite3.InterfaceError())
