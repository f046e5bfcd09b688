"""The test servers must produce the conditions that other tests rely on."""

from concurrent.futures import ThreadPoolExecutor

import psycopg
import pytest

from support.databases import dsn, run, write
from support.waiting import MAX_WAIT, until


def test_pgbouncer_runs_consecutive_transactions_in_different_sessions(pgbouncer):
    with psycopg.connect(dsn(pgbouncer.port), autocommit=True) as connection:
        sessions = set()
        until(lambda: sessions.update(run(connection, "SELECT pg_backend_pid()")) or len(sessions) == 3, "3 sessions")


@pytest.mark.slow
def test_failover_loses_only_the_commit_whose_wait_was_cancelled(standby):
    with ThreadPoolExecutor() as pool, psycopg.connect(dsn(standby.primary.port), autocommit=True) as connection:
        write(connection, "replicated")
        standby.cut_replication()
        writing = pool.submit(write, connection, "cancelled")
        until(standby.cancel_waits, "the commit to wait for the standby")
        writing.result(MAX_WAIT)
    standby.fail_over()
    assert standby.ask("SELECT key FROM rows", "one") == ["replicated"]
