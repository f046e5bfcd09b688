"""The arguments `immediately`, `jitter` and `replace` of `schedule`, and `unschedule`."""

import queue
import threading
import time

import pytest

import coord
from coord._records.timetable import Timetable
from real.conformance.holds import catch_up, sync
from support.overdue_schedules import LONG_PERIOD
from support.waiting import MAX_WAIT, until


@pytest.fixture
def name(prefix):
    return f"{prefix}report"


def latest(period):
    timetable = Timetable(period, "UTC")
    return timetable.moment(timetable.latest(time.time()))


def is_stored(here, name, period):
    return here.config.get(Timetable(period, "UTC").path(name), linearizable=True) is not None


def test_a_new_timetable_runs_immediately_once_for_the_group(here, other, fork, name):
    runs = []

    def declare(coordinator, period):
        options = {"immediately": True, "replace": True, "grace": 1, "jitter": LONG_PERIOD - 1}
        return coordinator.schedule(name, period, **options)(lambda due: runs.append(due))

    job = declare(here, LONG_PERIOD)
    fork(in_parent=here.stop)
    until(job.last_success, "the first run")
    renewed = here.config[path := Timetable(LONG_PERIOD, "UTC").path(name)]["renewed"]
    declare(catch_up(other), LONG_PERIOD)
    until(lambda: other.config[path]["renewed"] != renewed, "the other worker's first check")
    for coordinator in (here, other):
        job = declare(coordinator, LONG_PERIOD + 1)
    until(lambda: job.last_success() == latest(LONG_PERIOD + 1), "the run of the changed timetable")
    assert runs == [latest(LONG_PERIOD), latest(LONG_PERIOD + 1)]
    here.stop()


def test_jitter_delays_the_start_and_not_the_due_time(here, name):
    runs, path, config = queue.SimpleQueue(), Timetable(1, "UTC").path(name), sync(here).config

    @here.schedule(name, 1, jitter=0.9)
    def report(due):
        runs.put((due.timestamp(), time.time(), config.get(path, linearizable=True)))

    # On a busy machine, a run may be for a later due time than the stored one.
    due, started, stored = until(lambda: (run := runs.get(timeout=MAX_WAIT))[0] == run[2]["next"] and run)
    assert due == int(due) < stored["start"] <= min(started, due + 0.9)
    here.stop()


def test_replace_changes_the_timetable_and_the_function(here, fork, name, caplog):
    runs = queue.SimpleQueue()
    here.schedule(name, LONG_PERIOD)(lambda: runs.put("old"))
    until(lambda: is_stored(here, name, LONG_PERIOD), "the first timetable")
    with pytest.raises(coord.ConfigurationError, match="declared twice"):
        here.schedule(name, 1)(lambda: runs.put("rejected"))
    here.schedule(name, 1, replace=True)(lambda: runs.put("new"))
    until(lambda: not is_stored(here, name, LONG_PERIOD), "the replaced timetable to be deleted")
    assert runs.get(timeout=MAX_WAIT) == "new"
    here.schedule(name, 1, replace=True)(lambda: runs.put("newer"))
    fork(in_parent=here.stop)
    until(lambda: runs.get(timeout=MAX_WAIT) == "newer", "the function to be replaced")
    assert "declared again" not in caplog.text
    here.stop()


def test_unschedule_lets_a_run_finish_and_leaves_the_job_to_other_workers(here, other, name):
    started, may_end, runs = threading.Event(), threading.Event(), []

    @here.schedule(name, 1)
    def job():
        runs.append("here")
        started.set()
        assert may_end.wait(MAX_WAIT)

    assert started.wait(MAX_WAIT)
    assert [here.unschedule(name), here.unschedule(name)] == [True, False]
    may_end.set()
    until(job.last_success, "the run in progress to be recorded")
    with pytest.raises(coord.CoordError, match="withdrawn"):
        job.trigger()
    until(lambda: not is_stored(here, name, 1), "the timetable to be deleted, so that it is not overdue")
    other.schedule(name, 1)(lambda: runs.append("other"))
    until(lambda: runs.count("other") >= 2, "runs in the other worker")
    assert runs.count("here") == 1
    here.stop()
