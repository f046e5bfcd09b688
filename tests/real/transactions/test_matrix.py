"""A sample of the crash matrix; `python tests transactions` runs all of it."""

import pytest

from real.transactions.matrix import Harness
from support.databases import INITDB, MISSING
from support.pgbouncer import PGBOUNCER, PGBOUNCER_MISSING

SAMPLE = {
    ("psycopg", "direct"): [
        ("all prepared", "SIGKILL", "aborted"),
        ("one done", "PostgreSQL killed", "committed"),
        ("decision committed", "group cut", "committed"),
    ],
    ("psycopg2", "direct"): [
        ("session expired, forgotten", "leader killed", "aborted"),
        ("one done", "SIGKILL", "committed"),
    ],
    ("psycopg-marker", "direct"): [("done, not answered", "PostgreSQL cut", "committed")],
    ("sqlite", "direct"): [
        ("decision answered", "SIGKILL", "aborted"),
        ("one done", "SIGKILL", "committed"),
        ("decision answered", "SIGSTOP", "committed"),
    ],
    ("psycopg2", "PgBouncer+standby"): [
        ("decision answered", "PgBouncer killed", "committed"),
        ("decision answered", "wait cancelled", "committed"),
        ("before the prepare", "wait cancelled", "aborted"),
    ],
    ("psycopg-marker", "PgBouncer+standby"): [
        ("done, not answered", "failover", "committed"),
        ("before the commit", "wait cancelled", "aborted"),
    ],
}


@pytest.mark.parametrize(
    ("driver", "setup"),
    [case if case == ("psycopg", "direct") else pytest.param(*case, marks=pytest.mark.slow) for case in SAMPLE],
)
def test_all_or_nothing(driver, setup, tmp_path):
    if INITDB is None and driver != "sqlite":
        pytest.skip(MISSING)
    if PGBOUNCER is None and "PgBouncer" in setup:
        pytest.skip(PGBOUNCER_MISSING)
    with Harness(driver, setup, tmp_path) as harness:
        for stop, fault, outcome in SAMPLE[driver, setup]:
            assert harness.check(stop, fault) == outcome, f"{stop}, {fault}"
