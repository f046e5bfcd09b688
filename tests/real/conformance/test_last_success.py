"""`job.last_success()`. The tests call the jobs, and delete records in place of waiting for their expiry."""

import time
from datetime import timedelta

import pytest

import coord
import coord.aio
from coord._extensions.jobs.records import record_path
from coord._records.timetable import Timetable, period_key
from real.conformance.holds import catch_up
from support.overdue_schedules import LONG_PERIOD
from support.waiting import until

COVERS = (coord.Job, coord.aio.AsyncJob)

ZONE = "Asia/Kolkata"


@pytest.fixture
def name(prefix):
    return f"{prefix}report"


def past(period, count):
    """Return the latest `count` due times, oldest first."""
    timetable = Timetable(period, ZONE)
    return [timetable.moment(timetable.latest(time.time()) - period * number) for number in reversed(range(count))]


def work(fails=False):
    if fails:
        raise OSError("the job failed")


def run(job, *arguments, **keywords):
    """Call the job. A timer that is checking the schedule may hold its lock for a moment."""
    until(lambda: job.run(*arguments, **keywords).outcome == "ran", "the job to run")


def test_it_follows_backfills_and_failures_and_outlasts_their_records(here, other, fork, name):
    job = here.schedule(name, LONG_PERIOD, tz=ZONE)(work)
    elsewhere = other.schedule(name, LONG_PERIOD, tz=ZONE)(work)
    run(other.schedule(f"{name}/part", LONG_PERIOD)(work))
    fork(in_parent=here.stop)
    first, second, third, newest = past(LONG_PERIOD, 4)
    assert job.last_success() is None
    run(elsewhere, due=second)
    assert job.last_success() == second
    assert job.last_success().utcoffset() == timedelta(hours=5.5)
    run(job, due=first)
    for due in (third, newest):
        with pytest.raises(OSError, match="the job failed"):
            run(job, True, due=due)
    assert elsewhere.last_success() == second
    for due in (first, second, third):
        del here.config[record_path(name, period_key(due.timestamp()))]
    assert job.last_success() == second
    job.trigger()
    assert elsewhere.last_success() == newest
    here.stop()


def test_it_survives_failed_repeats_and_a_changed_timetable(here, other, name):
    failures, (succeeded,) = [], past(LONG_PERIOD, 1)
    job = here.schedule(name, LONG_PERIOD, tz=ZONE)(lambda: work(failures))
    run(job)
    failures.append(True)
    with pytest.raises(coord.CoordError, match="the job failed"):
        job.trigger(again=True)
    assert job.last_success() == succeeded
    changed = catch_up(other).schedule(name, LONG_PERIOD + 1, tz=ZONE)(work)
    with pytest.raises(OSError, match="the job failed"):
        run(changed, True)
    del other.config[record_path(name, period_key(succeeded.timestamp()))]
    assert changed.last_success() == succeeded
    here.stop()


def test_a_once_job_has_no_last_success(here, name):
    with pytest.raises(TypeError, match="Only a schedule has due times"):
        here.once(name, key="k")(work).last_success()
