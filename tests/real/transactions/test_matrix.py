"""A sample of the crash matrix; `python tests transactions` runs all of it."""

from __future__ import annotations

import pytest

from transactions.databases import INITDB, MISSING
from transactions.matrix import Lab

SAMPLE = {
    "psycopg": [
        ("all prepared", "SIGKILL", "aborted"),
        ("one done", "PostgreSQL killed", "committed"),
        ("decision committed", "group cut", "committed"),
    ],
    "psycopg2": [("session expired, forgotten", "leader killed", "aborted"), ("one done", "SIGKILL", "committed")],
    "psycopg-marker": [("done, not answered", "PostgreSQL cut", "committed")],
    "sqlite": [
        ("decision answered", "SIGKILL", "aborted"),
        ("one done", "SIGKILL", "committed"),
        ("decision answered", "SIGSTOP", "committed"),
    ],
}


@pytest.mark.parametrize("driver", SAMPLE)
def test_all_or_nothing(driver, tmp_path):
    if INITDB is None and driver != "sqlite":
        pytest.skip(MISSING)
    with Lab(driver, tmp_path) as lab:
        assert [(stop, fault, lab.cell(stop, fault)[0]) for stop, fault, _ in SAMPLE[driver]] == SAMPLE[driver]
