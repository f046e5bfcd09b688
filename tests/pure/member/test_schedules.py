"""When a schedule counts as overdue, which of its timetables counts, and what a member reads from its store."""

import math

import pytest

from coord._client.counters import Counters
from coord._consensus.machine.config_store import ConfigStore
from coord._consensus.machine.records import make_row
from coord._consensus.machine.values import pack
from coord._records.job_summary import JobSummary
from coord._records.schedule_summary import ScheduleSummary, StoredSchedule, read_schedule, summarize_schedules
from coord._records.timetable import period_key
from coord._reporting import schedule_index as schedules
from coord._reporting.schedule_index import ScheduleIndex
from coord.metrics import names
from coord.metrics.by_name import MetricsReading
from coord.metrics.families import JOB, Sample
from coord.metrics.local import LocalSource

DUE = 7200.0
VALUE = {"when": "0 * * * *", "tz": "UTC", "since": 1.0, "next": DUE, "following": DUE + 3600, "renewed": 1.0}
HOURLY = StoredSchedule("a/b", "0 * * * *", "UTC", DUE, 1.0, DUE + 3600)


def run(state, due=DUE, tries=1, failures=0, name="a/b"):
    return JobSummary(name, 3601.0, failures, period_key(due), state, tries, "a", due, None, "")


def write(store, values):
    """Commit values in one revision. Bytes are stored as they are, and None deletes the key."""
    revision, writes = store.revision + 1, []
    for key, value in values.items():
        before, encoded = store.row(key), value if value is None or isinstance(value, bytes) else pack(value)
        writes.append((key, before, encoded and make_row(key.encode(), encoded, revision, before, 0, 0)))
    store.commit(revision, writes, 0)


@pytest.mark.parametrize(
    ("job", "overdue"),
    [
        pytest.param(run("done", 3600), True, id="not started"),
        pytest.param(run("running"), False, id="first attempt"),
        pytest.param(run("running", failures=1), False, id="first attempt after a failed backfill"),
        pytest.param(run("running", 10800), False, id="first attempt after an outage"),
        pytest.param(run("running", tries=2, failures=1), True, id="second attempt"),
        pytest.param(run("running", 10800, failures=1), True, id="first attempt after a failed period"),
        pytest.param(run("running", 3600), True, id="backfill"),
        pytest.param(run("failed", failures=1), True, id="failed"),
        pytest.param(run("interrupted", failures=1), True, id="interrupted"),
    ],
)
def test_only_a_first_attempt_is_not_overdue(job, overdue):
    (summary,) = summarize_schedules([HOURLY], [job], DUE + 3600)
    assert (summary.overdue, summary.last_success) == (3600 * overdue, 3601)


@pytest.mark.parametrize(
    ("due", "late"), [(DUE, 0), (DUE, 900), (DUE + 36_000, 900)], ids=["on time", "late", "after an outage"]
)
def test_a_first_attempt_is_overdue_once_it_outlasts_its_period(due, late):
    job = run("running", due)._replace(began=due + late)
    found = [summarize_schedules([HOURLY], [job], job.began + seconds)[0] for seconds in (3599, 3600, 4200)]
    assert [summary.overdue for summary in found] == [0, 0, 600]


@pytest.mark.parametrize("following", [None, "soon", math.nan])
def test_a_first_attempt_has_no_limit_without_a_following_due_time(following):
    stored = read_schedule("coord/schedule/a/b/1", VALUE | {"following": following})
    assert summarize_schedules([stored], [run("running")], 1e9)[0].overdue == 0


def test_a_schedule_that_never_ran_is_overdue_from_its_first_due_time():
    for now, overdue in ((DUE - 1, 0), (DUE, 0), (DUE + 1, 1)):
        found = summarize_schedules([HOURLY], [run("running", name="a")], now)
        assert found == [ScheduleSummary("a/b", "0 * * * *", "UTC", DUE, overdue, 0, 3600)]


def test_the_timetable_that_was_renewed_last_counts():
    new = HOURLY._replace(when=86400, next=86400, renewed=2.0)
    for stored in ([HOURLY, new], [new, HOURLY]):
        assert [(one.when, one.overdue) for one in summarize_schedules(stored, [], DUE + 1)] == [(86400, 0)]


def test_a_member_ignores_foreign_values():
    store = ConfigStore()
    wrong = [None, True, [], {}, b"x", "", "x" * 257, -1, 1e12, math.inf, math.nan]
    foreign = [b"\xc1", "text", [], {}, VALUE | {"next": "soon"}, VALUE | {"tz": 1}, VALUE | {"more": "x" * 5000}]
    foreign += [VALUE | {field: value} for field in ("when", "tz", "next", "renewed") for value in wrong]
    write(store, {f"coord/schedule/x/{number}": value for number, value in enumerate(foreign)})
    write(store, {"coord/schedule/nameless": VALUE, "coord/schedules/x/1": VALUE, "coord/schedule/a/b/1": VALUE})
    assert ScheduleIndex(store).schedules() == [HOURLY._replace(definition="a/b/1")]
    latest = HOURLY._replace(next=249_999_999_999, following=math.inf)
    assert summarize_schedules([latest], [run("running")], 3e11)[0].overdue


def test_a_member_decodes_only_what_has_changed(monkeypatch):
    store, decoded = ConfigStore(), []
    index = ScheduleIndex(store)
    monkeypatch.setattr(schedules, "decode_value", lambda raw, f=schedules.decode_value: decoded.append(raw) or f(raw))
    write(store, {f"coord/schedule/{number:03}/1": VALUE for number in range(1000)})
    assert len(index.schedules()) == len(decoded) == 1000
    write(store, {"coord/schedule/000/1": None, "coord/schedule/001/1": VALUE | {"next": 5}, "other": 1})
    assert [(one.name, one.next) for one in index.schedules()[:2]] == [("001", 5), ("002", DUE)]
    assert len(decoded) == 1001


def test_a_member_reports_any_number_of_schedules_within_a_few_calls(monkeypatch):
    store = ConfigStore()
    index = ScheduleIndex(store)
    monkeypatch.setattr(schedules, "_DECODED_MAX", 10)
    write(store, {f"coord/schedule/{number}/1": VALUE for number in range(25)})
    assert [len(index.summaries([], 0)) for _ in range(3)] == [10, 20, 25]
    assert len(ScheduleIndex(store).summaries([], 0, complete=True)) == 25


def test_a_member_reuses_its_summaries_only_while_they_are_valid():
    store = ConfigStore()
    index = ScheduleIndex(store)
    assert index.summaries([], 0) == []
    write(store, {"coord/schedule/a/b/1": VALUE})
    assert index.summaries([], DUE - 9) is index.summaries([], DUE)
    assert [index.summaries([], DUE + late)[0].overdue for late in (0, 1, 2, -1)] == [0, 1, 2, 0]
    assert index.summaries([run("done", 3600)], DUE - 1)[0].last_success == 3601


def test_schedules_beyond_the_cap_show_their_worst_values():
    cap = names.CAPS[JOB]
    summaries = [ScheduleSummary(f"s{number}", 60, "UTC", 2000 - number, number, 7) for number in range(1000)]
    old_jobs = [run("done", name=f"old{number}") for number in range(cap)]

    class Reader:
        counters, patterns = Counters(), ()

        def read(self):
            return MetricsReading(Sample({}, {}), [], [], [], jobs=old_jobs, schedules=summaries)

    found = LocalSource("g", "a", Reader()).read()
    overdue = {key[1]: value for key, value in found.items() if key[0] == "coord_schedule_overdue_seconds"}
    assert overdue == {f"s{number}": number for number in range(cap)} | {"other": 999}
    assert found["coord_schedule_next_due_timestamp_seconds", "other"] == 1001
    assert found["coord_schedule_last_success_timestamp_seconds", "s0"] == 7
