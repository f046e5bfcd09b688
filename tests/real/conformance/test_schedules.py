"""`schedule`: jobs that a timer starts. A schedule lasts as long as its coordinator, so each test stops `here`."""

import queue
import time
from contextlib import contextmanager
from datetime import datetime, timedelta

import pytest

import coord
import coord.aio
from coord._extensions.jobs.once import records
from coord._extensions.jobs.undeclared import count_hour
from coord._features.calls.caller import caller_of
from coord._records.timetable import Timetable, period_key
from real.conformance.holds import catch_up, sync
from support.overdue_schedules import LONG_PERIOD, key_after_outage
from support.waiting import MAX_WAIT, until

COVERS = (coord.Job, coord.aio.AsyncJob)


@pytest.fixture
def name(prefix):
    return f"{prefix}report"


def test_the_timer_runs_the_job_at_its_due_time(here, fork, name):
    runs, declared = queue.SimpleQueue(), time.time()

    @here.schedule(name, 1, tz="Asia/Kolkata")
    def report(hold, due):
        runs.put((due, time.time(), hold.name))

    fork(in_parent=here.stop)
    due, started, lock = runs.get(timeout=MAX_WAIT)
    assert declared < due.timestamp() <= started
    assert (due.microsecond, due.utcoffset(), lock) == (0, timedelta(hours=5.5), f"once:{name}")
    path = Timetable(1, "Asia/Kolkata").path(name)
    until(lambda: here.config[path]["next"] > due.timestamp(), "the next due time to advance")
    assert report.run(due=due) == coord.JobRun("done", period_key(due.timestamp()))
    here.stop()


def test_only_the_newest_missed_due_time_runs_and_an_older_one_can_be_backfilled(here, other, name):
    runs, timetable = [], Timetable(LONG_PERIOD, "UTC")
    path, value = key_after_outage(name)
    other.config[path] = value
    newest = timetable.moment(timetable.latest(time.time()))
    older = newest - timedelta(seconds=LONG_PERIOD)

    def report(due):
        runs.append(due)
        return due

    job, _ = (catch_up(coordinator).schedule(name, LONG_PERIOD)(report) for coordinator in (here, other))
    until(lambda: here.config[path]["next"] > time.time(), "the missed run")
    assert job.run().outcome == "done"
    # The timer that ran or checked the newest due time may still hold the lock.
    assert until(lambda: job(due=older), "the backfill") == older
    assert job.run(due=older).outcome == "done"
    assert runs == [newest, older]
    assert [record.state for record in records(sync(here).config, name)] == ["done", "done"]
    with pytest.raises(ValueError, match="time zone"):
        job(due=datetime(2026, 1, 1))
    here.stop()


def test_a_timetable_outlasts_a_year_unless_workers_serve_without_it(here, name):
    path, config = Timetable(LONG_PERIOD, "UTC").path(name), sync(here).config
    removed, value = key_after_outage(f"{name}-removed")
    config.put(removed, value, ttl=86_400)
    here.schedule(name, LONG_PERIOD)(lambda: None)
    until(lambda: path in config, "the timetable")
    assert until(lambda: config.entry(path).expires, "the client to learn the cluster time") > 399 * 86_400
    for hour in range(50):
        count_hour(caller_of(sync(here)), hour, time.time())
    assert removed not in config and path in config
    here.stop()


def test_invalid_arguments(here, name):
    for option, value in {"when": "61 * * * *", "tz": "Mars/Olympus", "grace": -1, "attempts": 0, "retry": -1}.items():
        with pytest.raises(coord.ConfigurationError, match=f"{option}="):
            here.schedule(name, **{"when": "@daily", option: value})
    for option, value in (("jitter", -1), ("jitter", 86_400), ("immediately", "yes"), ("replace", 1)):
        with pytest.raises(coord.ConfigurationError, match=f"{option}="):
            here.schedule(name, "@daily", **{option: value})


def test_pause_resume_and_trigger(here, other, fork, name):
    runs = []
    job = here.schedule(name, LONG_PERIOD)(lambda: runs.append(None))
    fork(in_parent=here.stop)
    job.pause(reason="outage")
    assert other.once(name, key="k", on_busy="wait")(lambda: None).run().outcome == "paused"
    assert [job.trigger().outcome, job.trigger().outcome, len(runs)] == ["ran", "done", 1]
    assert [job.resume(), job.resume()] == [True, False]
    here.stop()


def test_one_name_of_a_job_can_be_paused(here, name):
    job = here.once(lambda tenant: f"{name}/{tenant}", key="k")(lambda tenant: None)
    for method in (job.pause, job.trigger):
        with pytest.raises(TypeError):
            method()
    job.pause(name=f"{name}/a")
    assert [job.run(tenant).outcome for tenant in "ab"] == ["paused", "ran"]


def test_a_time_limit_frees_the_lock(here, other, name):
    with pytest.raises(coord.LockLost):
        here.once(name, key="k", time_limit=0.1)(lambda hold: hold.lost.wait(MAX_WAIT))()
    assert other.once(name, key="k", on_busy="wait")(lambda: None).run().outcome == "resting"


def test_a_wrapper_surrounds_each_scheduled_run(here, fork, name):
    steps = queue.SimpleQueue()

    @here.wrap_work
    @contextmanager
    def wrapper(work):
        steps.put(work)
        yield
        steps.put("exited")

    here.schedule(name, 1)(lambda: steps.put("ran"))
    fork(in_parent=here.stop)
    assert [steps.get(timeout=MAX_WAIT) for _ in range(3)] == [coord.Work("schedule", name), "ran", "exited"]
    here.stop()


@pytest.mark.only_on("single", "aio-open")
def test_next_due_is_in_the_time_zone_and_ignores_pauses_and_jitter(here, name):
    job = here.schedule(name, LONG_PERIOD, tz="Asia/Kolkata", jitter=3600)(lambda: None)
    job.pause()
    due = job.next_due()
    assert due.timestamp() == (time.time() // LONG_PERIOD + 1) * LONG_PERIOD
    assert due.utcoffset() == timedelta(hours=5.5)
    with pytest.raises(TypeError, match="Only a schedule"):
        here.once(f"{name}-once", key="k")(lambda: None).next_due()
    here.stop()
