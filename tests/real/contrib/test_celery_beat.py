"""`LeaderScheduler` sends the same tasks as `PersistentScheduler` across restarts, on a simulated clock."""

import dataclasses
import inspect
import re
import time
from contextlib import closing
from datetime import UTC, datetime, timedelta
from functools import partial
from zoneinfo import ZoneInfo

import pytest

import coord
from support.node_group import STEADY
from support.waiting import until

celery = pytest.importorskip("celery")

from celery.beat import PersistentScheduler  # noqa: E402
from celery.schedules import crontab, schedule  # noqa: E402

from coord.contrib.celery import LeaderScheduler  # noqa: E402

BERLIN = ZoneInfo("Europe/Berlin")
#: Six days before the clocks go back, and before they go forward.
AUTUMN, SPRING = datetime(2026, 10, 19, 10, tzinfo=BERLIN), datetime(2026, 3, 23, 10, tzinfo=BERLIN)
HOUR, DAY, WEEK = timedelta(hours=1), timedelta(days=1), timedelta(weeks=1)
NOON = partial(crontab, minute=0, hour=12)


class Beats:
    """Runs one beat process after another, with a scheduler class and its storage."""

    def __init__(self, scheduler, here, file):
        self.scheduler, self.here, self.file = scheduler, here, file
        self.now = AUTUMN
        self.sent = []

    def start(self, entries, **settings):
        """Start a scheduler, and return it.

        entries: for each name, an interval, a function that returns a schedule, or a dict of the entry's fields.
        """
        # It must be the current app, because entries from the schedule file read that app's clock.
        app = celery.Celery("jobs", broker="memory://", set_as_current=True)
        app.now = lambda: self.now.astimezone(app.timezone)
        app.conf.update({"coordinator": self.here, "timezone": "Europe/Berlin", "result_expires": None, **settings})
        app.conf.beat_schedule = {
            name: {
                "task": "task",
                **(when if isinstance(when, dict) else {"schedule": when() if callable(when) else when}),
            }
            for name, when in entries.items()
        }
        beat = self.scheduler(app, schedule_filename=str(self.file))
        beat.apply_async = lambda entry, **_: self.sent.append(
            (entry.name, f"{self.now.astimezone(BERLIN):%a %H:%M}", entry.total_run_count)
        )
        if self.scheduler is LeaderScheduler:
            until(lambda: beat._leadership, "beat leads")
        return beat

    def tick(self, beat, start, hours):
        for half_hours in range(2 * hours):
            self.now = start.astimezone(UTC) + half_hours * HOUR / 2 + timedelta(seconds=half_hours)
            while beat.tick() == 0:
                pass

    def run(self, start, hours, entries, **settings):
        self.now = start
        with closing(self.start(entries, **settings)) as beat:
            self.tick(beat, start, hours)


@pytest.fixture
def here():
    with coord.Node(options=STEADY, registry=None) as node:
        yield node


@pytest.fixture
def ours(here):
    return Beats(LeaderScheduler, here, None)


@pytest.fixture
def compare(ours, tmp_path):
    """Returns a function that runs a scenario with both schedulers, and returns the tasks that both have sent."""

    def run(scenario):
        celerys = Beats(PersistentScheduler, None, tmp_path / "schedule")
        scenario(celerys)
        scenario(ours)
        assert ours.sent == celerys.sent
        assert ours.sent
        return ours.sent

    return run


@pytest.mark.parametrize("monday", [AUTUMN, SPRING], ids=["autumn", "spring"])
@pytest.mark.parametrize(
    "when",
    [partial(NOON, day_of_week=1), partial(schedule, WEEK, relative=True), WEEK],
    ids=["crontab", "relative", "interval"],
)
def test_a_restart_across_a_daylight_saving_change(compare, monday, when):
    def scenario(beats):
        beats.run(monday, 4, {"weekly": when})
        beats.run(monday + WEEK - 12 * HOUR, 18, {"weekly": when})

    compare(scenario)


def test_the_system_time_zone_across_a_daylight_saving_change(compare, monkeypatch):
    """Without `enable_utc` and `timezone`, Celery's times have a fixed offset."""
    from celery.utils.time import LocalTimezone
    from celery.utils.time import timezone as zones

    def scenario(beats):
        for start in (AUTUMN, AUTUMN + WEEK):
            beats.run(start, 4, {"weekly": partial(NOON, day_of_week=1)}, timezone=None, enable_utc=False)

    try:
        with monkeypatch.context() as patch:
            patch.setenv("TZ", "Europe/Berlin")
            time.tzset()
            patch.setitem(vars(zones), "local", LocalTimezone())
            compare(scenario)
    finally:
        time.tzset()


def test_a_task_is_sent_if_beat_restarts_more_often_than_its_interval(compare):
    def scenario(beats):
        for number in range(5):
            beats.run(AUTUMN + 2 * number * HOUR, 2, {"task": 3 * HOUR})

    assert [count for _, _, count in compare(scenario)] == [0, 1, 2]


def test_a_changed_entry_keeps_its_last_run_and_count(compare):
    def scenario(beats):
        beats.run(AUTUMN, 3, {"task": NOON})
        beats.run(AUTUMN + 3 * HOUR, 3, {"task": 1.75 * HOUR})

    assert compare(scenario) == [("task", "Mon 12:00", 0), ("task", "Mon 14:00", 1)]


def test_a_removed_entry_is_forgotten(compare, here):
    def scenario(beats):
        beats.run(AUTUMN, 3, {"task": NOON, "other": WEEK})
        beats.run(AUTUMN + DAY, 1, {"other": WEEK})
        assert "celery-beat/jobs/task" not in here.config
        beats.run(AUTUMN + 3 * DAY, 3, {"task": NOON})

    assert compare(scenario) == [("task", "Mon 12:00", 0), ("task", "Thu 12:00", 0)]


@pytest.mark.parametrize(
    ("before", "after", "reset"),
    [
        ({}, {"timezone": "Europe/London"}, True),
        ({}, {"timezone": None}, True),
        ({}, {"enable_utc": False}, True),
        ({"timezone": None}, {}, False),
        ({"timezone": BERLIN}, {"timezone": BERLIN}, False),
    ],
)
def test_a_changed_time_zone_resets_the_entries(compare, before, after, reset):
    def scenario(beats):
        beats.run(AUTUMN, 5, {"task": NOON}, **before)
        beats.run(AUTUMN + 2 * DAY, 5, {"task": NOON}, **after)

    assert (("task", "Wed 10:00", 1) not in compare(scenario)) == reset


def test_expired_results_are_cleaned_up(compare):
    sent = compare(lambda beats: beats.run(AUTUMN, 24, {}, result_expires=3600))
    assert sent == [("celery.backend_cleanup", "Tue 04:00", 0)]


def test_a_configured_last_run_applies_only_to_a_new_entry(compare):
    def scenario(beats):
        for start in (AUTUMN, AUTUMN + HOUR):
            beats.run(start, 1, {"task": {"schedule": DAY, "last_run_at": AUTUMN - WEEK, "total_run_count": 7}})

    assert compare(scenario) == [("task", "Mon 10:00", 7)]


def test_names_that_are_longer_than_a_key(compare):
    entries = {"é" * 300 + "1": HOUR * 3, "é" * 300 + "2": HOUR * 4}

    def scenario(beats):
        beats.run(AUTUMN, 2, entries)
        beats.run(AUTUMN + 2 * HOUR, 3, entries)

    assert [when for _, when, _ in compare(scenario)] == ["Mon 13:00", "Mon 14:00"]


def test_rows_are_compatible_with_older_releases(ours, here):
    here.config["celery-beat/jobs/weekly"] = ["2026-10-19T12:00:00+02:00", 41]
    ours.run(AUTUMN + WEEK, 4, {"weekly": partial(NOON, day_of_week=1)})
    assert ours.sent == [("weekly", "Mon 12:00", 41)]
    assert here.config["celery-beat/jobs/weekly"][:2] == ["2026-10-26T12:00:04+01:00", 42]


def test_a_standby_starts_a_new_entry_when_it_takes_over(ours):
    with closing(ours.start({"task": NOON})) as beat:
        ours.tick(beat, AUTUMN + 3 * DAY, 3)
    assert ours.sent == [("task", "Thu 12:00", 0)]


def test_a_new_leader_uses_the_stored_times_without_celerys_private_heap(ours, here, monkeypatch):
    renamed = dict(vars(celery.beat))
    exec(re.sub(r"\b_heap\b", "_renamed", inspect.getsource(celery.beat.Scheduler)), renamed)
    for name in ("__init__", "tick", "populate_heap"):
        monkeypatch.setattr(celery.beat.Scheduler, name, getattr(renamed["Scheduler"], name))
    with closing(ours.start({"daily": DAY, "weekly": WEEK})) as beat:
        ours.tick(beat, AUTUMN, 1)
        beat._election.resign()
        here.config["celery-beat/jobs/weekly"] = [(AUTUMN - WEEK).isoformat(), 1]
        beat._election.volunteer()
        until(lambda: beat._leadership not in (None, beat._read_under), "beat leads again")
        ours.tick(beat, AUTUMN + HOUR, 1)
    assert ours.sent == [("weekly", "Mon 11:00", 1)]


def test_a_task_is_not_sent_under_a_later_leadership(ours, here):
    """Between `reserve` and `apply_entry`, Celery connects to the broker, which can take any time."""
    with closing(ours.start({"task": NOON})) as beat:
        ours.tick(beat, AUTUMN, 1)
        reserve, first = beat.reserve, beat._leadership

        def reserve_and_lose_leadership(entry):
            beat._election.resign()
            here.config["celery-beat/jobs/task"] = [ours.now.isoformat(), 1]  # another leader sends the task
            beat._election.volunteer()
            until(lambda: beat._leadership not in (None, first), "beat leads again")
            return reserve(entry)

        beat.reserve = reserve_and_lose_leadership
        ours.tick(beat, AUTUMN + 2 * HOUR, 1)
        assert beat._leadership is not first
    assert ours.sent == []


def test_a_full_map_does_not_stop_the_entries_that_have_a_key(caplog):
    with coord.Node(options=dataclasses.replace(STEADY, max_keys=1), registry=None) as here:
        beats = Beats(LeaderScheduler, here, None)
        beats.run(AUTUMN, 1, {"old": NOON})
        beats.run(AUTUMN + HOUR, 2, {"new": HOUR / 2, "old": NOON})
    assert [name for name, _, _ in beats.sent] == ["old"]
    assert "cannot store the state of new" in caplog.text
