"""A job's state, its operations and its log do not depend on clocks, expiring records, names or sizes."""

import logging
import subprocess
import traceback
from contextlib import suppress

import pytest

import coord
from coord._extensions.jobs import operations
from coord._extensions.jobs.listing import find_job, list_jobs
from coord._extensions.jobs.store import CoordinatorStore
from coord._features.calls.caller import caller_of
from coord._logs import logs
from coord._records.job_pause import pause_path
from coord._reporting.job_index import job_summaries
from simulated.jobs.deployment import DAY, HOUR, MINUTE, NOON
from simulated.jobs.shortcuts import fail


def store(site, worker="a"):
    return CoordinatorStore(caller_of(site[worker]))


def state(site):
    """Return the job's state as the command and as a member report it."""
    job, (summary,) = find_job(store(site), "job"), job_summaries(site.group._replica("a"), site.now)
    assert job.summary._replace(began=0) == summary._replace(began=0)
    return job.state, summary.state, summary.failures


def messages(caplog):
    logs.flush(60)
    return [record for record in caplog.records if record.name == "coord.jobs"]


def test_a_run_is_cancelled_and_not_removed_after_a_failure_on_a_clock_that_is_ahead(site):
    site.set_clock("b", HOUR)
    with suppress(ZeroDivisionError):
        site["b"].once("job", key="k", retry=0)(lambda: 1 / 0)()

    @site["a"].once("job", key="k", retry=0)
    def job():
        assert state(site) == ("running", "running", 1)
        with pytest.raises(coord.CoordError, match="it is running"):
            operations.remove(store(site), "job")
        assert operations.cancel(store(site), "job", "me") == ("a", "k")

    with pytest.raises(coord.LockLost):
        job()
    site.group.run(0.1)  # the call does not wait for the release of a revoked hold
    assert state(site) == ("failing", "failed", 2)
    assert [(one.number, one.worker) for one in find_job(store(site), "job").attempts] == [(2, "a"), (1, "b")]


@pytest.mark.parametrize("time_limit", [None, 9])
def test_a_run_that_outlives_its_record_is_still_running(single, time_limit):
    @single["a"].once("job", key="unused", keep=2, retry=2, time_limit=time_limit)
    def job(hold):
        single.group.run(5)
        assert not single.keys("coord/once") and state(single) == ("running", "running", 0)
        with pytest.raises(coord.CoordError, match="it is running"):
            operations.remove(store(single), "job")
        if time_limit is None:
            assert operations.cancel(store(single), "job", "me") == ("a", None)
        assert hold.lost.wait(10)

    with pytest.raises(coord.LockLost):
        job(key="order")
    single.group.run(0.5)
    assert state(single) == ("failing", "failed", 1) and job.run(key="order").outcome == "resting"


def test_a_removal_spares_a_run_that_starts_after_its_checks(single, monkeypatch):
    job = single["a"].once("job", key="monday")(lambda: None)
    job()
    tuesday = single["a"].once("job", key="tuesday")(lambda: None)
    list_jobs = operations.list_jobs
    monkeypatch.setattr(operations, "list_jobs", lambda *arguments: (list_jobs(*arguments), tuesday())[0])
    with pytest.raises(coord.CoordError, match="still in use"):
        operations.remove(store(single), "job")
    assert single["a"].config["coord/once-newest/job"] == "tuesday" and tuesday.run().outcome == "done"


@pytest.mark.parametrize("error", [-HOUR, HOUR])
def test_a_timed_pause_lasts_its_duration_whatever_the_writers_clock_shows(site, error):
    site.declare(10, on="a")
    site.set_clock("b", error)
    operations.pause(store(site, "b"), "job", "me", 32, "")
    # A worker would compare `until` with its own clock.
    assert site["b"].config[pause_path("job")]["until"] is None
    site.set_clock("b", 0)
    site.run_until(NOON + 31)
    assert not site.runs and [find_job(store(site, name), "job").state for name in "abc"] == ["paused"] * 3
    site.run_until(NOON + 38)
    job = find_job(store(site), "job")
    assert site.dues() == [NOON + 30] and (job.state, job.pause.by) == ("scheduled", "me")


def test_a_job_is_overdue_only_from_the_end_of_a_timed_pause(single):
    single.declare(HOUR, work=fail).pause(HOUR + 10 * MINUTE)
    single.skip_to(NOON + HOUR + 15 * MINUTE)
    assert single.runs and single.overdue() == pytest.approx(5 * MINUTE, abs=3)


def test_a_timed_pause_of_a_single_member_elapses_while_it_is_down(single):
    single.declare(HOUR).pause(2 * HOUR)
    single.group.run(2)
    single.outage(NOON + 2 * HOUR - 10, members_stay=False)
    single.declare(HOUR)
    single.group.run(3)
    assert not single.runs
    single.run_until(NOON + 2 * HOUR + 5)
    assert single.dues() == [NOON + 2 * HOUR]


def test_a_resume_ends_an_older_pause_that_is_over_only_by_the_resumers_clock(site):
    job = site["a"].once("job", key="k")(lambda: None)
    site["a"].config[pause_path("job")] = {"by": "old", "since": site.now, "until": site.now + HOUR}
    site.set_clock("b", DAY)
    operations.resume(store(site, "b"), "job", "me")
    assert job.run().outcome == "ran"


@pytest.mark.parametrize("other", ["job/", "job/!", "job/!/paused!", "job/k", "job/!/!", "jo"])
@pytest.mark.parametrize("duration", [None, HOUR])
def test_another_job_never_touches_a_jobs_keys(single, other, duration):
    node = single["a"]
    job = node.once("job", key="k")(lambda: 1 / 0)
    with suppress(ZeroDivisionError):
        job()
    job.pause(duration)
    before = node.config.items("coord/")
    for key in "paused!", "expired!", "k":
        (neighbour := node.once(other, key=key)(lambda: None))()
    neighbour.pause(duration)
    assert {name: one.pause.name for name, one in list_jobs(store(single)).items()} == {"job": "job", other: other}
    operations.remove(store(single), other)
    assert node.config.items("coord/") == before
    operations.remove(store(single), "job")
    assert not single.keys("coord/")


class SilentError(Exception):
    def __str__(self):
        return "the useful part"


def descend(depth, error):
    if depth % 2:  # two lines, or the traceback would fold the recursion
        descend(depth - 1, error)
    if depth:
        descend(depth - 1, error)
    raise error


@pytest.mark.parametrize(
    ("error", "end"),
    [
        (ValueError("line\n" * 2000 + "the useful part"), "the useful part"),
        (UnicodeDecodeError("utf-8", b"x" * 5000, 0, 1, "the useful part"), "the useful part"),
        (subprocess.CalledProcessError(3, ["tool", "x" * 5000]), "exit status 3."),
        (SilentError(), "the useful part"),
    ],
)
def test_a_long_error_keeps_its_useful_parts(single, error, end):
    @single["a"].once("job", key="k")
    def outermost():
        descend(60, error)

    with suppress(type(error)):
        outermost()
    (attempt,) = find_job(store(single), "job").attempts
    assert attempt.error.startswith(type(error).__name__) and attempt.error.endswith(end)
    assert attempt.traceback.splitlines()[1].endswith("in outermost") and attempt.traceback.endswith(end + "\n")
    assert "raise error" in attempt.traceback and f"{type(error).__name__}: " in attempt.traceback


def test_every_run_is_logged(single, caplog):
    caplog.set_level(logging.INFO, "coord.jobs")
    job = single["a"].once("often", key="k", attempts=8, retry=0)(lambda: 1 / 0)
    for _ in range(8):
        with suppress(ZeroDivisionError):
            job()
    single["a"].once("slow", key="k")(lambda: single.group.run(2))()
    *failed, started, completed = [record.getMessage() for record in messages(caplog)]
    assert len(failed) == 16 and failed[0] == "Job 'often' started attempt 1 for period 'k'."
    assert "ZeroDivisionError('division by zero'). The next attempt can start in 0 s" in failed[1]
    assert "failed attempt 8" in failed[-1] and failed[-1].endswith("No attempt is left.")
    assert "'slow' started" in started and "'slow' completed attempt 1 for period 'k' in 2.0" in completed


def test_a_failure_promises_no_retry_if_the_next_run_comes_first(single, caplog):
    single.declare(HOUR, name="replaced", work=fail, retry=HOUR)
    single.run_through([NOON + HOUR, NOON + 2 * HOUR])
    failures = [record.getMessage() for record in messages(caplog) if "failed" in record.getMessage()]
    assert len(failures) == 2
    assert all("attempt 1," in text and "This run will not be retried" in text for text in failures)


def test_a_scheduled_failure_is_logged_once_from_the_applications_frame(single, caplog):
    caplog.set_level(logging.INFO, "coord.jobs")
    single.declare(HOUR, name="logged", work=fail, attempts=3)
    single.run_through([NOON + HOUR])
    single.skip_to(NOON + HOUR + 62)
    single.skip_to(NOON + HOUR + 185)
    results = [record for record in messages(caplog) if "failed" in record.getMessage()]
    endings = "can start in 60 s", "can start in 120 s", "No attempt is left."
    for number, (record, ending) in enumerate(zip(results, endings, strict=True), 1):
        assert f"attempt {number}," in record.getMessage() and ending in record.getMessage()
        assert [frame.name for frame in traceback.extract_tb(record.exc_info[2])] == ["function", "fail"]
