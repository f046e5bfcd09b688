"""`last_success` with stored values that a wrong clock, a full quota or another writer has left."""

from coord._extensions.jobs import rules, successes
from coord._extensions.jobs.records import record_path
from coord._records.job_keys import backfill_path
from coord._records.job_record import RunRecord
from coord._records.timetable import Timetable, period_key

NOW = 1_800_000_000.0
KEY = Timetable(60, "UTC").path("job")


def record(due, state, **fields):
    return {record_path("job", period_key(due)): {"state": state, "tries": 1, "began": due, "ended": due, **fields}}


def last_success(config):
    return successes.last_success(
        lambda prefix: [(k, v) for k, v in config.items() if k.startswith(prefix)], "job", NOW
    )


def test_a_run_under_a_clock_that_was_far_ahead_hides_no_later_run():
    assert last_success(record(NOW + 86_400, "done", last_due=NOW - 60)) == NOW - 60
    assert last_success(record(NOW + 60, "done")) == NOW + 60


def test_the_key_of_a_timetable_counts_only_if_a_success_has_advanced_it():
    key = {"when": 60, "tz": "UTC", "since": NOW - 600, "next": NOW - 60}
    failed = record(NOW, "failed", last_success=NOW - 100)
    assert last_success(failed | {KEY: key}) == NOW - 120
    assert last_success(failed | {KEY: key | {"since": NOW - 110}}) is None
    assert last_success(failed | {KEY: key} | record(NOW - 120, "failed")) is None
    assert last_success(record(NOW, "failed") | {KEY: key}) is None


def test_malformed_values_are_ignored():
    config = {record_path("job", "monday"): {"state": "done", "began": 1, "last_due": "x"}, record_path("job", "x"): 7}
    config |= {backfill_path("job"): [], KEY: {"when": None, "tz": 3, "since": 0, "next": NOW}}
    assert last_success(config) is None


def test_a_backfill_can_be_recorded_without_room_for_a_new_key():
    period = rules.Period("job", period_key(NOW - 60), explicit=True, is_scheduled=True)
    update = rules.end(period, lambda path, linearizable: (None, 0), RunRecord({}), None, NOW)
    assert [put.key for put in update.puts] == [backfill_path("job"), period.path]
    assert [put.key for put in update.without_details().puts] == [period.path]
