"""The rules of `once`, on a dict in place of the config map."""

from typing import Any

import pytest

from coord._extensions.jobs import rules as job_rules
from coord._extensions.jobs.rules import Period, RunStart
from coord._records.update import Update

NOVEMBER, DECEMBER = Period("bill", "2026-11", keep=100.0), Period("bill", "2026-12", keep=100.0)
NEWEST = "coord/once-newest/bill"


class Store:
    def __init__(self) -> None:
        self.entries: dict[str, tuple[Any, int]] = {}
        self.ttls: dict[str, float | None] = {}
        self.revision = 0

    def read(self, path: str, linearizable: bool) -> tuple[Any, int]:
        return self.entries.get(path, (None, 0))

    def accepts(self, update: Update) -> bool:
        return all(self.read(path, True)[1] == revision for path, revision in update.revisions.items())

    def commit(self, update: Update) -> None:
        assert self.accepts(update)
        assert len({put.key for put in update.puts}) == len(update.puts), "a transaction changes each key once"
        self.revision += 1
        for key, value, ttl in update.puts:
            self.entries[key], self.ttls[key] = (value, self.revision), ttl

    def run(self, period: Period, error: str | None = None) -> str:
        done, update, _ = job_rules.check(period, self.read, 1.0)
        if done and update is not None:
            self.commit(update)
        start = "done" if done else job_rules.begin(period, self.read, "a", 1.0)
        if isinstance(start, str):
            return start
        self.commit(start.update)
        self.commit(
            job_rules.end(period, self.read, start.record, None if error is None else job_rules.Failure(error), 2.0)
        )
        return "ran"


def test_stored_format() -> None:
    store = Store()
    store.run(Period("a/b", "50 %/x", retry=7.0), "e" * 300)
    record = {
        "state": "failed",
        "tries": 1,
        "by": "a",
        "began": 1.0,
        "ended": 2.0,
        "error": "e" * 98 + "..." + "e" * 99,
    }
    record |= {"last_success": None, "failures": 1, "explicit": False, "keep": 172_800.0, "retry": 7.0, "host": None}
    record |= {"delay": 7.0, "traceback": ""}
    assert {key: (value, store.ttls[key]) for key, (value, _) in store.entries.items()} == {
        "coord/once/a/b/50%20%25%2Fx": (record, None),
        "coord/once-newest/a/b": ("50 %/x", None),
        "coord/once-rests/a/b/50%20%25%2Fx": (1, 7.0),
    }


def test_a_done_period_that_is_still_called_gets_its_record_back() -> None:
    store = Store()
    assert [store.run(DECEMBER), store.run(NOVEMBER)] == ["ran", "ran"]
    assert (store.ttls[NOVEMBER.path], store.ttls[DECEMBER.path]) == (None, 100.0)
    assert store.run(DECEMBER) == "done"
    assert (store.ttls[NOVEMBER.path], store.ttls[DECEMBER.path]) == (100.0, None)
    assert job_rules.check(DECEMBER, store.read, 1.0) == (True, None, False)


@pytest.mark.parametrize("reads_before", range(4))
def test_a_period_is_done_although_another_worker_renews_it_between_two_reads(reads_before: int) -> None:
    store, reads = Store(), []
    assert [store.run(NOVEMBER), store.run(DECEMBER)] == ["ran", "ran"]

    def read(path: str, linearizable: bool) -> tuple[Any, int]:
        if len(reads) == reads_before:
            assert store.run(NOVEMBER) == "done"
        reads.append(path)
        return store.read(path, linearizable)

    done, renewal, _ = job_rules.check(NOVEMBER, read, 1.0)
    assert done
    if renewal is not None:
        assert len({put.key for put in renewal.puts}) == len(renewal.puts), "a transaction changes each key once"
        assert store.accepts(renewal) == (reads_before >= len(reads))


def test_an_explicit_key_leaves_the_current_period_alone() -> None:
    store, backfill = Store(), NOVEMBER._replace(explicit=True)
    assert [store.run(DECEMBER), store.run(backfill), store.run(backfill)] == ["ran", "ran", "done"]
    assert (store.ttls[NOVEMBER.path], store.ttls[DECEMBER.path]) == (100.0, None)
    assert store.entries[NEWEST][0] == "2026-12"


def test_a_start_conflicts_with_a_record_that_changed_since_it_was_read() -> None:
    store = Store()
    start = job_rules.begin(DECEMBER, store.read, "a", 1.0)
    assert isinstance(start, RunStart)
    store.run(DECEMBER)
    assert not store.accepts(start.update)
    assert job_rules.begin(DECEMBER, store.read, "a", 1.0) == "done"


def test_a_failed_period_waits_for_its_retry_and_is_given_up() -> None:
    store, period = Store(), DECEMBER._replace(attempts=1)
    assert [store.run(period, ""), store.run(period)] == ["ran", "resting"]
    del store.entries["coord/once-rests/bill/2026-12"]
    assert [store.run(period), store.run(DECEMBER)] == ["given_up", "ran"]


def test_foreign_values_do_not_stop_a_job() -> None:
    store = Store()
    store.entries = {DECEMBER.path: ("text", 1), NEWEST: (7, 1)}
    assert [store.run(DECEMBER), store.run(DECEMBER)] == ["ran", "done"]
    store.entries = {DECEMBER.path: ({"state": "failed", "tries": "two", "began": 1.0, "failures": [3]}, 1)}
    assert [store.run(DECEMBER), store.run(DECEMBER)] == ["ran", "done"]
