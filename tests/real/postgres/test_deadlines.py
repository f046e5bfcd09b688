"""The server ends the statements that their callers have given up, and the timeouts affect no other client."""

import time
from contextlib import closing

import psycopg
import pytest

import coord
from coord._backends.postgres import sql
from coord._backends.postgres.address import parse
from coord._backends.postgres.direct import Database
from coord._backends.postgres.link import Fetch, Part, Read, RowId, Save
from support import databases
from support.waiting import MAX_WAIT, until

REQUESTS = {
    "read": Read(RowId()),
    "fetch": Fetch(),
    "append": Read(RowId(), body=b"row"),
    "save": Read(RowId(), save=Save(Part(RowId(), 1, b""), 1, 0)),
}
MESSAGES = {name: sql.statements("'g'", request, 0.05) for name, request in REQUESTS.items()}
MESSAGES["barrier"] = sql.barrier("'g'", 0.05)


@pytest.fixture
def database(url, group):
    with closing(Database(parse(url), group, may_install=True)) as opened:
        yield opened


@pytest.fixture
def blocker(postgres):
    with closing(databases.connect("psycopg", postgres.port)) as connection:
        yield connection


def test_a_worker_leaves_no_connection_behind_a_table_lock(postgres, connect, blocker, caplog):
    def is_left(pid):
        return postgres.ask(f"SELECT 1 FROM pg_stat_activity WHERE pid = {pid}")

    here = connect()
    blocker.execute("LOCK coord.log")
    reading = "SELECT pid FROM pg_stat_activity WHERE wait_event = 'relation' AND query NOT LIKE '%coord.append%'"
    pid = until(lambda: postgres.ask(reading), "a read waits")[0]
    until(lambda: not is_left(pid), "the connection has ended")
    until(lambda: "holds a lock" in caplog.text, "the log suggests the cause")
    assert "is loading" not in caplog.text
    blocker.rollback()
    assert here.config.put("k", 1, timeout=MAX_WAIT)


@pytest.mark.parametrize("name", MESSAGES)
def test_every_request_has_a_statement_timeout(database, url, blocker, name):
    blocker.execute("LOCK coord.log, coord.snapshot")
    connection = psycopg.connect(url, autocommit=True, options="-c lock_timeout=20s")
    with closing(connection), pytest.raises(psycopg.errors.QueryCanceled):
        connection.execute(MESSAGES[name])


def test_the_read_after_a_write_gets_the_rest_of_the_deadline(database, url):
    before_read = sql.statements("'g'", REQUESTS["append"], 1000).rpartition("SELECT format")[0]
    message = f"SELECT pg_sleep(0.1);{before_read}SELECT setting FROM pg_settings WHERE name = 'statement_timeout'"
    with psycopg.connect(url, autocommit=True) as connection:
        milliseconds = int(connection.pgconn.exec_(message.encode()).get_value(0, 0))
    assert 600_000 < milliseconds <= 899_900


def test_a_command_leaves_no_statement_running(postgres, database):
    database.login.dialed.seconds = 0.1
    with pytest.raises(coord.Unavailable):
        database.run("SELECT pg_sleep(600)")
    until(lambda: not postgres.ask("SELECT 1 FROM pg_stat_activity WHERE wait_event = 'PgSleep'"), "the sleep ends")


def test_a_large_row_may_take_longer_to_arrive_than_the_timeout(postgres, database):
    size = 16 << 20  # more than the sockets buffer
    dialed = database.login.dialed
    dialed.results.send(f"SELECT repeat('x', {size})")
    dialed.connection.pgconn.flush()
    cancel = "SELECT pg_cancel_backend(pid) FROM pg_stat_activity WHERE wait_event = 'ClientWrite'"
    until(lambda: postgres.ask(cancel), "the transfer is interrupted, as by the timeout")
    while not dialed.results.collect():
        time.sleep(0.001)
        dialed.connection.pgconn.consume_input()
    assert [len(value) for [value] in dialed.results.rows] == [size]
    assert database.run("SELECT 1") == [[b"1"]]


def test_no_setting_reaches_the_application_through_a_pooler(pgbouncer, connect, group):
    url = f"postgresql://app@127.0.0.1:{pgbouncer.port}/one"
    with connect(url) as here, closing(Database(parse(url), group)) as database:
        here.config["k"] = 1
        database.load()
        database.run(sql.barrier(database.literal, MAX_WAIT))
    changed = "SELECT name FROM pg_settings WHERE source = 'session' AND name ~ 'timeout|messages|commit'"
    # Each open transaction occupies another of the pool's three connections.
    with psycopg.connect(url) as a, psycopg.connect(url) as b, psycopg.connect(url) as c:
        assert [databases.run(connection, changed) for connection in (a, b, c)] == [[], [], []]
