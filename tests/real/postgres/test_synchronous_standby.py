"""A commit that stops waiting for the synchronous standby is visible on the primary, but a failover would lose it."""

from concurrent.futures import ThreadPoolExecutor
from contextlib import closing

import psycopg
import pytest

import coord
from coord._backends.postgres import restore, sql
from coord._backends.postgres.address import parse
from coord._backends.postgres.direct import Database
from coord._backends.postgres.link import Read, RowId
from real.postgres.doctor import findings
from support.standby import Standby
from support.waiting import LONG_WAIT, until

WAITING = "FROM pg_stat_activity WHERE wait_event = 'SyncRep'"


@pytest.fixture(scope="module")
def standby(postgres):
    # With these defaults, the server would neither wait nor warn.
    postgres.ask("ALTER ROLE app SET client_min_messages = error; ALTER ROLE app SET synchronous_commit = off")
    with Standby(postgres) as server:
        yield server


@pytest.fixture
def pool(standby):
    with ThreadPoolExecutor(1) as threads:
        yield threads
        standby.resume_replication()


@pytest.mark.parametrize("end", ["pg_cancel_backend", pytest.param("pg_terminate_backend", marks=pytest.mark.slow)])
def test_a_write_succeeds_only_once_it_is_replicated(postgres, standby, connect, group, pool, end):
    def end_wait():
        ended.update(postgres.ask(f"SELECT query_start, {end}(pid) {WAITING}"))
        return len(ended) >= 3 or writing.done()

    ended = set()
    # No renewal may get stuck before the write.
    here = connect(options=coord.Options(session_ttl=300))
    here.config["k"] = "old"
    standby.delay_replication()
    writing = pool.submit(here.config.put, "k", "new", timeout=LONG_WAIT)
    until(end_wait, "three waits were ended")
    assert not writing.done()
    standby.resume_replication()
    assert writing.result()
    assert postgres.ask(f"SELECT part FROM coord.snapshot WHERE group_name = '{group}'", "one") == []


def test_a_command_does_not_report_an_unreplicated_commit(standby, url, group, pool):
    address = parse(f"{url}?connect_timeout=60&options=-c%20synchronous_commit%3Don")
    with closing(Database(address, group, may_install=True)) as database:
        standby.delay_replication()
        storing = pool.submit(restore.store_claim, database, b"claim")
        until(standby.cancel_waits, "the commit waits")
        with pytest.raises(coord.Unavailable, match="standby did not confirm"):
            storing.result()


def test_doctor_warns_if_commits_skip_the_standby(standby, url, connect):
    connect()
    assert findings("--endpoints", url)[1]["standby"]["mark"] == "ok"
    assert findings("--endpoints", f"{url}?options=-c%20synchronous_commit%3Dlocal")[1]["standby"]["mark"] == "warning"


def test_a_notification_does_not_wait_behind_a_stuck_commit_of_the_application(postgres, standby, url, pool):
    standby.delay_replication()
    pool.submit(postgres.ask, "INSERT INTO rows VALUES ('order'); NOTIFY orders", "one")
    until(standby.waiting, "the application's commit waits")
    with psycopg.connect(url, autocommit=True) as connection:
        connection.pgconn.send_query(sql.statements("'g'", Read(RowId(), notify=[1]), 0.05).encode())
        has_failed = f"SELECT 1 FROM pg_stat_activity WHERE pid = {connection.info.backend_pid} AND state = 'idle'"
        until(lambda: postgres.ask(f"{has_failed} AND query LIKE '%NOTIFY%'"), "the server gives up")
        connection.close()
