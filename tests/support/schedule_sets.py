"""Helpers for the tests of schedule sets."""

from datetime import UTC, datetime, timedelta

from coord._consensus.names import has_item
from support.overdue_schedules import LONG_PERIOD
from support.waiting import MAX_WAIT, until
from support.whole_map import all_keys

#: Times of a single run that is due immediately, and of one that is not due during a test.
PAST = datetime(2020, 1, 1, tzinfo=UTC)
FUTURE = datetime(2200, 1, 1, tzinfo=UTC)
HOUR = timedelta(hours=1)


def item_keys(here):
    """Return all config keys that belong to an item."""
    return [key for key in all_keys(here.config, linearizable=True) if has_item(key)]


def await_empty(reports):
    until(lambda: not reports.items(), "the single runs to complete")


def store_items(here):
    """Store items in several states for `check_items`, and withdraw the set from `here`."""
    reports = here.schedule_set("reports")(lambda item: None)
    reports.set("completed", PAST)
    await_empty(reports)
    reports.set("recurring", LONG_PERIOD, tz="Asia/Kolkata")
    assert reports.trigger("recurring", timeout=MAX_WAIT).outcome == "ran"
    reports.set("paused", FUTURE)
    reports.pause("paused")
    assert here.unschedule("reports")
    reports.set("pending", PAST)


def check_items(here):
    """Serve the set of `store_items`, and check that its state is intact."""
    runs = []
    reports = here.schedule_set("reports")(lambda item, due: runs.append((item, due)))
    reports.set("completed", PAST)
    until(lambda: "pending" not in reports.items(), "the pending run")
    timetables = {item: (found.when, found.tz) for item, found in reports.items().items()}
    assert timetables == {"recurring": (LONG_PERIOD, "Asia/Kolkata"), "paused": (FUTURE, "UTC")}
    assert reports.trigger("recurring", timeout=MAX_WAIT).outcome == "done"
    assert reports.resume("paused")
    assert runs == [("pending", PAST)]
