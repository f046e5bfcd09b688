"""The `connect` of `transactions.register`: pools, databases that are down, and standbys."""

import threading
from contextlib import closing, contextmanager

import psycopg2.pool
import psycopg_pool
import pytest
import sqlalchemy

import coord
from coord._extensions.transactions.participants.adapt import adapt
from coord._extensions.transactions.resource import Resource
from coord.testing.participants import HookedParticipant
from support.databases import connect, dsn, read, write
from support.standby import Standby
from support.waiting import MAX_WAIT, until


@pytest.fixture
def here():
    with coord.Node(options=coord.Options(default_timeout=MAX_WAIT, transaction_grace=1.0), registry=None) as node:
        yield node


def leave_prepared(here, port, key):
    """Commit a transaction whose branch stays prepared, and return its id."""

    def hook(step):
        if step == "before tpc_commit":
            raise ConnectionError

    with closing(connect("psycopg", port)) as connection, here.transaction() as tx:
        tx.enlist(HookedParticipant(adapt(connection), hook), name="one")
        write(connection, key)
        tx.put(key, 1)
    return tx.id


def is_committed(port, key):
    with closing(connect("psycopg", port)) as connection:
        return read(connection, key)


def recover_with(here, port, key, connect):
    """Have recovery commit a branch, with several calls of `connect`. Stops the coordinator."""
    id = leave_prepared(here, port, key)
    here.transactions.register("one", connect=connect)
    until(lambda: is_committed(port, key), "recovery")
    for _ in range(3):
        here.transactions.resolve(id)
    here.stop()


@pytest.mark.parametrize(
    "connect_of", [lambda pool: pool.connection, lambda pool: pool.getconn, lambda pool: lambda: pool.getconn()]
)
def test_a_psycopg_pool_gets_its_connections_back(here, postgres, key, connect_of):
    with psycopg_pool.ConnectionPool(dsn(postgres.port), min_size=1, max_size=1, timeout=MAX_WAIT) as pool:
        recover_with(here, postgres.port, key, connect_of(pool))
        with pool.connection() as connection:
            assert (read(connection, key), connection.autocommit) == (True, False)
        assert pool.get_stats()["connections_num"] == 1


def test_a_psycopg2_pool_gets_its_connections_back(here, postgres, key):
    pool = psycopg2.pool.ThreadedConnectionPool(2, 2, dsn(postgres.port))
    try:
        recover_with(here, postgres.port, key, pool.getconn)
        until(lambda: [connection.closed for connection in pool._pool] == [0, 0], "both connections in the pool")
    finally:
        pool.closeall()


def test_a_dedicated_connection_is_closed(postgres):
    with Resource("one", lambda: psycopg2.connect(dsn(postgres.port)), None).connection() as connection:
        pass
    assert connection.closed


def test_a_psycopg2_pool_behind_a_wrapper_is_reported(postgres):
    pool = psycopg2.pool.ThreadedConnectionPool(0, 1, dsn(postgres.port))
    resource = Resource("one", lambda: pool.getconn(), None)
    try:
        with resource.connection():
            pass
        with pytest.raises(coord.ConfigurationError, match=r"Pass pool\.getconn itself"), resource.connection():
            pass
    finally:
        pool.closeall()


@pytest.mark.parametrize("driver", ["psycopg", "psycopg2"])
@pytest.mark.parametrize("method", ["connect", "raw_connection"])
def test_an_engine_gets_its_connections_back(here, postgres, key, driver, method):
    url = f"postgresql+{driver}://app@127.0.0.1:{postgres.port}/one"
    engine = sqlalchemy.create_engine(url, pool_size=1, max_overflow=0, pool_timeout=MAX_WAIT)
    try:
        recover_with(here, postgres.port, key, getattr(engine, method))
        with engine.connect() as connection:
            assert read(connection.connection, key)
    finally:
        engine.dispose()


def test_a_context_manager_is_exited_after_an_error(here, caplog):
    exited = threading.Event()

    @contextmanager
    def borrow():
        try:
            yield object()
        finally:
            exited.set()

    here.transactions.register("one", connect=borrow)
    assert exited.wait(MAX_WAIT)
    until(lambda: "cannot take part" in caplog.text, "the warning")


def test_a_database_that_is_down_at_first_is_recovered_later(here, postgres, key, caplog):
    up = threading.Event()

    def connect_once_up():
        if not up.is_set():
            raise ConnectionRefusedError
        return connect("psycopg", postgres.port)

    leave_prepared(here, postgres.port, key)
    here.transactions.register("one", connect=connect_once_up)
    until(lambda: "ConnectionRefusedError" in caplog.text, "the warning")
    up.set()
    until(lambda: is_committed(postgres.port, key), "recovery")


@pytest.mark.parametrize("mode", ["prepare", "marker"])
def test_a_standby_is_reported_and_does_not_keep_the_recovery_lock(here, postgres, caplog, mode):
    """The address leads to the primary, then to a standby, then to the primary again."""
    with closing(connect("psycopg", postgres.port)) as connection:
        lock = here.lock(f"coord/transactions/one@{adapt(connection, mode).identity()}")
    with Standby(postgres, synchronous=False) as standby:
        port = postgres.port
        here.transactions.register("one", connect=lambda: connect("psycopg", port), mode=mode)
        until(lock.locked, "the recovery lock")
        port = standby.port
        until(lambda: "on a PostgreSQL standby" in caplog.text, "the warning")
        until(lambda: not lock.locked(), "the release of the lock")
        port = postgres.port
        until(lock.locked, "the recovery lock")
        here.stop()
