"""`schedule_set`: timetables that are stored in the group."""

import threading
import time
from datetime import UTC, datetime, timedelta, timezone

import pytest

import coord
from coord._consensus.names import item_job
from coord._records.job_items import COMPLETED
from real.conformance.holds import sync
from support.overdue_schedules import LONG_PERIOD
from support.schedule_sets import FUTURE, HOUR, PAST, await_empty, item_keys
from support.waiting import MAX_WAIT, until

COVERS = (coord.ScheduleSet,)


@pytest.fixture
def name(prefix, here, started):
    """The set's name. A declaration lasts as long as its coordinator, so `here` is stopped after the test."""
    started.callback(sync(here).stop)
    return f"{prefix}reports"


@pytest.fixture
def finish(name, other, started):
    """An event for which runs wait. It is set before the coordinators stop, even if the test fails."""
    event = threading.Event()
    started.callback(event.set)
    return event


def slots(coordinator, name):
    return coordinator.lock(f"once:{name}/!/slots").describe()


def test_set_edit_trigger_and_remove(here, name):
    runs = []
    reports = here.schedule_set(name, tz="Asia/Kolkata")(lambda item, due: runs.append((item, due)))
    reports.pause()
    before = datetime.now(UTC)
    reports.set("cron", "0 9 * * MON", tz="Europe/Berlin")
    reports.set("interval", timedelta(seconds=LONG_PERIOD))
    reports.set("single", FUTURE)
    items = reports.items()
    assert {item: (found.when, found.tz) for item, found in items.items()} == {
        "cron": ("0 9 * * MON", "Europe/Berlin"),
        "interval": (LONG_PERIOD, "Asia/Kolkata"),
        "single": (FUTURE, "Asia/Kolkata"),
    }
    assert all(found.next_due > before for found in items.values())
    assert f"{items['cron'].next_due:%w %H:%M}" == "1 09:00"

    stored = here.config.entries("coord/schedule/", linearizable=True)
    reports.set("interval", LONG_PERIOD)
    reports.set("single", FUTURE.astimezone(timezone(HOUR)))
    assert here.config.entries("coord/schedule/", linearizable=True) == stored

    reports.pause("cron", reason="unpaid")
    reports.set("cron", FUTURE)
    assert reports.items()["cron"] == coord.ScheduleItem(FUTURE, "Asia/Kolkata", FUTURE)
    assert [reports.resume(), reports.resume("cron"), reports.resume("cron")] == [True, True, False]

    outcomes = [reports.trigger("interval", again=again, timeout=MAX_WAIT).outcome for again in (False, False, True)]
    assert outcomes == ["ran", "done", "ran"]
    assert runs == [("interval", items["interval"].next_due - timedelta(seconds=LONG_PERIOD))] * 2

    assert [reports.remove(item) for item in [*items, "cron"]] == [True, True, True, False]
    assert reports.items() == {}
    assert item_keys(here) == []


def test_a_single_run_is_deleted_and_remembered(here, fork, name):
    runs = []
    reports = here.schedule_set(name)(lambda item, due, hold: runs.append((item, due, hold.held())))
    fork(in_parent=here.stop)
    for when in (PAST, PAST, PAST + HOUR, PAST):
        reports.set("a", when)
        await_empty(reports)
    assert runs == [("a", PAST, True), ("a", PAST + HOUR, True)]
    assert item_keys(here) == [COMPLETED + item_job(name, "a")]
    assert not reports.remove("a")
    reports.set("a", PAST)
    await_empty(reports)
    assert runs[2:] == [("a", PAST, True)]

    reports.set("early", FUTURE)
    assert reports.trigger("early", timeout=MAX_WAIT).outcome == "ran"
    await_empty(reports)
    assert runs[3:] == [("early", FUTURE, True)]


def test_a_forgotten_run_is_repeated_only_on_request(here, fork, name):
    runs = []
    reports = here.schedule_set(name)(lambda item, due: runs.append(due))
    fork(in_parent=here.stop)
    reports.pause()  # only triggers run the item, even at midnight
    reports.set("a", "0 0 * * *")
    dues = [datetime(2020, 1, day, tzinfo=UTC) for day in range(1, 5)]
    for due in dues:
        reports.trigger("a", due=due, timeout=MAX_WAIT)
    assert reports.trigger("a", due=dues[-2], timeout=MAX_WAIT).outcome == "done"
    with pytest.raises(coord.ConfigurationError, match="may already have succeeded"):
        reports.trigger("a", due=dues[0], timeout=MAX_WAIT)
    reports.trigger("a", due=dues[0], again=True, timeout=MAX_WAIT)
    assert runs == [*dues, dues[0]]


@pytest.mark.slow
def test_a_recurring_item_runs_until_it_is_edited(here, name):
    runs = []
    reports = here.schedule_set(name)(lambda item, due: runs.append(due))
    before = time.time()
    reports.set("a", 1)
    until(lambda: len(runs) >= 2, "two runs")
    reports.set("a", PAST)
    await_empty(reports)
    assert runs.pop() == PAST
    assert runs == sorted(set(runs))
    assert runs[0].timestamp() > before


@pytest.mark.slow
def test_a_single_run_sets_its_own_item_again(here, name):
    runs = []

    @here.schedule_set(name)
    def reports(item, due):
        runs.append(due)
        if due == PAST:
            reports.set(item, PAST + HOUR)

    reports.set("a", PAST)
    await_empty(reports)
    assert runs == [PAST, PAST + HOUR]


@pytest.mark.slow
def test_a_failed_single_run_stays_until_it_is_triggered(here, name):
    errors = [OSError("second"), OSError("first")]

    @here.schedule_set(name, attempts=1)
    def reports(item):
        if errors:
            raise errors.pop()

    reports.set("a", FUTURE)
    for message in ("first", "second"):
        with pytest.raises(coord.CoordError, match=message):
            reports.trigger("a", timeout=MAX_WAIT)
        assert list(reports.items()) == ["a"]
    assert reports.trigger("a", timeout=MAX_WAIT).outcome == "ran"
    await_empty(reports)


def test_a_removal_during_a_run_leaves_no_key(here, other, name, finish):
    items = {"single": PAST, "single fails": PAST, "recurring": LONG_PERIOD, "recurring fails": LONG_PERIOD}
    runs = []
    finished = []

    @here.schedule_set(name, immediately=True)
    def reports(item, hold):
        runs.append(item)
        finish.wait()
        finished.append(hold.held())
        if item.endswith("fails"):
            raise OSError("down")

    for item, when in items.items():
        reports.set(item, when)
    until(lambda: len(runs) == len(items), "the runs to start")
    for item in items:
        reports.pause(item, HOUR)
        assert reports.remove(item)
    assert item_keys(other) == []
    finish.set()
    until(lambda: not slots(other, name).holders, "the runs to end")
    assert finished == [True] * len(items)
    assert item_keys(other) == []


def test_max_running_applies_to_the_whole_group(here, other, name, finish):
    running = set()
    starts = []

    def report(item):
        running.add(item)
        starts.append((item, len(running)))
        finish.wait()
        running.remove(item)

    reports = here.schedule_set(name, max_running=2)(report)
    other.schedule_set(name, max_running=2)(report)
    for item in "abcdefgh":
        reports.set(item, PAST)
    until(lambda: len(starts) >= 2 and len(slots(other, name).waiting) == 2, "both workers to wait for a slot")
    removed = min(set("abcdefgh") - running)
    assert reports.remove(removed)
    finish.set()
    await_empty(reports)
    assert sorted(item for item, _ in starts) == sorted(set("abcdefgh") - {removed})
    assert max(count for _, count in starts) == 2


@pytest.mark.slow
def test_a_run_that_exceeds_its_time_limit_frees_its_slot(here, name, finish):
    holds = {}

    @here.schedule_set(name, max_running=1, time_limit=1, lock_delay=0, retry=1)
    def reports(item, hold):
        holds.setdefault(item, hold)
        if item == "hangs":
            finish.wait()

    reports.set("hangs", PAST)
    until(lambda: holds, "the first run")
    reports.set("waits", PAST)
    until(lambda: "waits" in holds, "the run that waits for the slot")
    assert not holds["hangs"].held()
    assert "hangs" in reports.items()


@pytest.mark.only_on("single", "etcd", "postgres")
def test_an_item_is_any_text(here, name):
    items = ["a", "a/b", "a%2Fb", "a/timetable", "/!/item=a", "!", "..", " <b>'\"\\ %s {0}", "é" * 64, "/" * 42, "😀"]
    runs = []
    reports = here.schedule_set(name.ljust(64, "x"))(lambda item: runs.append(item))
    reports.pause()
    for item in items:
        reports.set(item, PAST)
    assert reports.remove(items.pop(0))
    assert sorted(reports.items()) == sorted(items)
    assert runs == []
    reports.resume()
    await_empty(reports)
    assert sorted(runs) == sorted(items)


@pytest.mark.only_on("single", "aio-open")
def test_invalid_items_and_timetables_change_nothing(here, name):
    reports = here.schedule_set(name, jitter=10)(lambda item: None)
    reports.set("a", FUTURE)
    times = [FUTURE.replace(tzinfo=None), FUTURE.date(), FUTURE.replace(year=9999), PAST.replace(year=1)]
    expressions = ["", "61 * * * *", "0 0 30 2 *", "*/90 * * * *", FUTURE.isoformat(), b"@daily"]
    for when in [*times, *expressions, 0, -1, 5, -HOUR, float("nan"), float("inf"), True, None]:
        with pytest.raises(coord.ConfigurationError):
            reports.set("a", when)
    for tz in ("Mars/Olympus", "", "Europe", timezone(HOUR), 1):
        for when in ("@daily", PAST):
            with pytest.raises(coord.ConfigurationError):
                reports.set("a", when, tz=tz)
    for item in ("", 42, b"a", "x" * 129, "é" * 65, "/" * 43, "\ud800"):
        for method in (lambda item: reports.set(item, PAST), reports.remove, reports.pause, reports.trigger):
            with pytest.raises(coord.ConfigurationError if isinstance(item, str) else TypeError):
                method(item)
    for method in (reports.pause, reports.trigger):
        with pytest.raises(coord.CoordError, match="has no item 'absent'"):
            method("absent")
    assert reports.items() == {"a": (FUTURE, "UTC", FUTURE)}
    assert len(item_keys(here)) == 1


@pytest.mark.only_on("single")
def test_invalid_declarations(here, name):
    invalid = {"max_running": [0, 1001, 1.5, True, None], "name": ["", "x" * 65, "a/!b"], "tz": ["Mars/Olympus"]}
    invalid |= {option: [-1] for option in ("grace", "attempts", "retry", "time_limit", "lock_delay", "jitter")}
    for option, values in invalid.items():
        for value in values:
            with pytest.raises(coord.ConfigurationError):
                here.schedule_set(**{"name": name, option: value})
    for function in (lambda: None, lambda item, more: None, lambda due: None):
        with pytest.raises(TypeError, match="item as its first parameter"):
            here.schedule_set(name)(function)

    @here.schedule_set(name)
    def reports(item):
        pass

    with pytest.raises(coord.ConfigurationError, match="declared twice"):
        here.schedule_set(name)(lambda item: None)
    with pytest.raises(coord.ConfigurationError, match="name of a schedule set"):
        here.schedule(name, LONG_PERIOD)(lambda: None)
