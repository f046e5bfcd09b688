"""`once`: jobs that run one time in each period."""

import asyncio
import threading
from contextlib import suppress

import pytest

import coord
from coord._extensions.jobs.once import records
from coord._extensions.jobs.records import record_path
from real.conformance.holds import catch_up, idle, in_thread, in_threads, once_answered, sync
from support.waiting import MAX_WAIT, until


@pytest.fixture
def name(prefix):
    return f"{prefix}report"


@pytest.mark.smoke
def test_one_of_all_callers_runs_the_job(here, other, fork, name):
    runs = []

    def report(place, key, hold):
        runs.append(key)
        return f"{place} {key} {hold.name}"

    jobs = [coordinator.once(name, key="monday")(report) for coordinator in (here, other) * 3]
    fork()
    assert [job("there") for job in jobs] == [f"there monday once:{name}", *[None] * 5]
    assert [job.run("there") for job in jobs] == [coord.JobRun("done", "monday")] * 6
    assert runs == ["monday"]
    (record,) = records(sync(here).config)
    assert (record.name, record.key, record.state, record.tries, record.by) == (name, "monday", "done", 1, here.name)
    assert record.ended >= record.began
    assert idle(here, f"once:{name}")


def test_one_of_many_concurrent_callers_runs_the_job(here, other, name):
    runs = []
    jobs = [each.once(name, key="monday", on_busy="wait")(lambda: runs.append(1)) for each in (here, other) * 3]
    assert sorted(run.outcome for run in in_threads(*[job.run for job in jobs])) == [*["done"] * 5, "ran"]
    assert runs == [1]


def test_each_period_has_one_run_and_an_old_one_can_be_backfilled(here, name):
    today = ["monday"]
    job = here.once(name, key=lambda: today[0], keep=1000)(lambda key: key)
    assert (job(), job()) == ("monday", None)
    today[0] = "tuesday"
    assert job.run() == coord.JobRun("ran", "tuesday", "tuesday")
    assert (job(key="sunday"), job(key="sunday")) == ("sunday", None)
    today[0] = None
    assert job.run() == coord.JobRun("not_now", None)

    def expires(key):
        return here.config.entry(record_path(name, key)).expires

    until(lambda: expires("sunday") and expires("monday"), "the older records to have a ttl")
    assert expires("tuesday") is None


def test_a_running_job_is_skipped_or_waited_for(here, other, name):
    started, may_end = threading.Event(), threading.Event()
    running = in_thread(other.once(name, key="monday")(lambda: started.set() or may_end.wait(MAX_WAIT)))
    assert started.wait(MAX_WAIT)

    def run(**options):
        return here.once(name, key="monday", **options)(lambda: pytest.fail("it ran twice")).run().outcome

    waiter = in_thread(run, on_busy="wait")
    until(lambda: here.lock(f"once:{name}").describe().waiting, "the call to wait")
    assert (run(), once_answered(lambda: run(on_busy="wait", timeout=0.1))) == ("busy", "busy")
    may_end.set()
    assert (running.result(MAX_WAIT), waiter.result(MAX_WAIT)) == (True, "done")


def test_a_job_that_calls_itself_does_not_deadlock(here, name):
    @here.once(name, key="monday", on_busy="wait")
    def job():
        assert here.once(name, key="sunday")(lambda: None).run().outcome == "busy"
        assert here.once(f"{name}-2", key="monday", on_busy="wait")(lambda: "another job")() == "another job"
        with pytest.raises(coord.AlreadyHeld, match="would wait for itself"):
            job(key="sunday")
        return once_answered(here.once(name, key="sunday", on_busy="wait", timeout=0.1)(lambda: None).run).outcome

    def run_twice():
        return job(), here.once(name, key="sunday", on_busy="wait")(lambda: "afterwards")()

    assert in_thread(run_twice).result(MAX_WAIT) == ("busy", "afterwards")


def test_a_failed_job_is_not_retried_during_its_retry_delay(here, other, name):
    with pytest.raises(ZeroDivisionError):
        here.once(name, key="monday", retry=1000)(lambda: 1 / 0)()
    for coordinator in (here, other):
        assert coordinator.once(name, key="monday")(lambda: None).run().outcome == "resting"
    (record,) = records(sync(here).config)
    assert (record.state, "ZeroDivisionError" in record.error) == ("failed", True)
    assert here.once(name, key="tuesday")(lambda: "done")() == "done"


@pytest.mark.parametrize(
    ("outcome", "error", "options"),
    [("resting", coord.Unavailable, {}), ("given_up", coord.QuotaExceeded, {"attempts": 1, "retry": 0})],
)
def test_a_call_that_waited_for_a_failed_run_raises(here, other, name, outcome, error, options):
    def fail():
        until(lambda: other.lock(f"once:{name}").describe().waiting, "the call to wait")
        raise OSError("no such table")

    failing = in_thread(other.once(name, key="v2", **options)(fail))
    until(lambda: records(sync(here).config), "the run to start")
    job = here.once(name, key="v2", on_busy="wait", **options)(lambda: "ran")
    with pytest.raises(error) as raised:
        job()
    assert job.run().outcome == outcome
    assert isinstance(failing.exception(MAX_WAIT), OSError)
    assert here.once(name, key="v2", **options)(lambda: None).run().outcome == outcome
    assert (job(key="v3"), job(key="v3")) == ("ran", None)
    assert f"Attempt 1 failed in {other.name} (OSError('no such table'))" in str(raised.value)


def test_a_period_is_given_up_after_its_attempts(here, name):
    job = here.once(name, key="monday", attempts=2, retry=0.0)(lambda: 1 / 0)
    for _ in range(2):
        with pytest.raises(ZeroDivisionError):
            job()
    assert job.run().outcome == "given_up"
    del here.config[record_path(name, "monday")]
    with pytest.raises(ZeroDivisionError):
        job()


def test_a_job_that_loses_its_lock_is_not_recorded_as_done(here, other, name, lose_session):
    with pytest.raises(coord.LockLost):
        here.once(name, key="monday")(lambda: lose_session(here))()
    assert [(record.state, record.tries) for record in records(catch_up(other).config)] == [("running", 1)]
    assert other.once(name, key="monday")(lambda: None).run().outcome == "busy", "the lock-delay applies"


def test_names_and_keys_may_contain_slashes(here):
    runs, config = [], sync(here).config
    for name, key in (("a", "b/c"), ("a/b", "c"), ("a", "b"), ("ä b", "50 %/ü")):
        assert here.once(name, key=key)(lambda run=(name, key): runs.append(run)).run().outcome == "ran"
    assert sorted((record.name, record.key) for record in records(config)) == sorted(runs)
    assert [record.key for record in records(config, "a")] == ["b", "b/c"]


def test_invalid_arguments(here, name):
    for option, value in {"key": "", "on_busy": "raise", "attempts": 0, "retry": -1, "keep": "1"}.items():
        with pytest.raises(coord.ConfigurationError, match=f"{option}="):
            here.once(name, **{"key": "monday", option: value})
    for key in (7, "\ud800", "x" * 201):
        with pytest.raises(coord.ConfigurationError, match="key="):
            here.once(name, key=lambda key=key: key)(lambda: None)()
    assert records(sync(here).config) == []


@pytest.mark.not_on("single")
def test_stop_from_a_job_keeps_its_lock_and_lets_no_job_begin(here, connect, name, forker):
    session, stopped, holders = here.session.id, threading.Event(), []

    @here.once(name, key="monday")
    def report():
        with suppress(asyncio.CancelledError):  # a task is cancelled when its lock is lost
            here.stop(10 * MAX_WAIT)
        holders.extend(catch_up(connect("other")).lock(f"once:{name}").describe().holders)
        stopped.set()

    with pytest.raises(coord.CoordError):
        report()
    assert stopped.wait(MAX_WAIT)
    assert [holder.session for holder in holders] == [session]
    with pytest.raises(coord.ClosedError):
        report()
    forker.expire(session)


def test_keys_with_their_own_locks_run_in_parallel_and_each_once(here, other, name):
    started = []
    may_end = threading.Event()
    keys = ["order/1", "é" * 100]

    def charge(key):
        started.append(key)
        return may_end.wait(MAX_WAIT)

    first, second = (each.once(name, lock_per_key=True)(charge) for each in (here, other))
    runs = [in_thread(first, key=keys[0]), in_thread(second, key=keys[1])]
    until(lambda: len(started) == 2, "both keys to run")
    assert [second.run(key=key).outcome for key in keys] == ["busy", "busy"]
    assert here.once(name, key=keys[1])(charge).run().outcome == "busy"
    may_end.set()
    assert [run.result(MAX_WAIT) for run in runs] == [True, True]
    assert [first.run(key=key).outcome for key in keys] == ["done", "done"]
    assert sorted(started) == keys
    with pytest.raises(TypeError, match="no default key"):
        first()
