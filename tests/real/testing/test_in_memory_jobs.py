"""Inside `coord.testing.in_memory`, a test can trigger a schedule, and can retry a failed job without waiting."""

import asyncio
import threading
from contextlib import contextmanager
from datetime import UTC, datetime, timedelta

import pytest

import coord
import coord.aio
from coord.testing import in_memory, skip_retry_delays
from support.overdue_schedules import LONG_PERIOD
from support.waiting import MAX_WAIT


@pytest.fixture
def here(tmp_path):
    handle = coord.from_env(data_dir=tmp_path / "data")
    with in_memory(handle):
        yield handle


def add_wrapper(here, events):
    @here.wrap_work
    @contextmanager
    def wrapper(work):
        events.append(work)
        yield


def test_a_triggered_failure_and_its_retry(here):
    errors, events = [OSError("down")], []
    add_wrapper(here, events)

    @here.schedule("report", LONG_PERIOD)
    def report(due):
        events.append((due, report.last_success()))
        if errors:
            raise errors.pop()

    with pytest.raises(coord.CoordError, match=r"failed in .*down") as caught:
        report.trigger()
    assert isinstance(caught.value.__cause__, OSError)
    report.pause()
    assert [report.trigger().outcome, report.trigger().outcome] == ["ran", "done"]
    assert report.trigger(again=True).outcome == "ran"
    due, work = report.last_success(), coord.Work("schedule", "report")
    assert events == [work, (due, None), work, (due, None), work, (due, due)]
    earlier = due - timedelta(seconds=LONG_PERIOD)
    assert report.trigger(due=earlier).key == earlier.isoformat()
    with pytest.raises(coord.ConfigurationError, match="not a due time"):
        report.trigger(due=datetime(2026, 1, 1, tzinfo=UTC))


def test_an_async_trigger_runs_on_the_event_loop_of_the_test(tmp_path):
    here, errors, events = coord.aio.from_env(data_dir=tmp_path / "data"), [], []
    add_wrapper(here, events)

    @here.schedule("report", LONG_PERIOD)
    async def report():
        events.append((asyncio.get_running_loop(), await report.last_success()))
        if errors:
            raise errors.pop()

    async def test(retry):
        errors.append(OSError("down"))
        with pytest.raises(coord.CoordError, match="down"):
            await report.trigger()
        assert events == [coord.Work("schedule", "report"), (asyncio.get_running_loop(), None)]
        assert (await report.run()).outcome == "resting"
        assert (await retry()).outcome == "ran"

    def call_again():
        skip_retry_delays(here)
        return report.run()

    for retry in (report.trigger, call_again):
        events.clear()
        with in_memory(here):
            asyncio.run(test(retry))


def test_a_trigger_ends_at_its_timeout_or_the_time_limit(here):
    started, may_end = threading.Event(), threading.Event()
    hanging = here.schedule("hanging", LONG_PERIOD)(lambda: started.set() or may_end.wait(MAX_WAIT))
    limited = here.schedule("limited", LONG_PERIOD, time_limit=0.1)(lambda: may_end.wait(2 * MAX_WAIT))
    here.start()
    try:
        with pytest.raises(coord.OutcomeUnknown):
            hanging.trigger(timeout=0.01)
        assert started.wait(MAX_WAIT)
        with pytest.raises(coord.CoordError, match="already running"):
            hanging.trigger()
        with pytest.raises(coord.CoordError, match="time_limit"):
            limited.trigger(timeout=MAX_WAIT)
    finally:
        may_end.set()


def test_skipping_retry_delays_keeps_attempts_and_pauses(here):
    job = here.once("charge", key="today", attempts=2)(lambda: 1 / 0)
    paused = here.once("paused", key="today")(lambda: None)
    paused.pause()
    for _ in range(2):
        with pytest.raises(ZeroDivisionError):
            job()
        assert job.run().outcome == "resting"
        skip_retry_delays(here)
    assert (job.run().outcome, paused.run().outcome) == ("given_up", "paused")


def test_the_delays_of_a_real_group_are_not_skipped(tmp_path):
    here = coord.from_env(data_dir=tmp_path / "data")
    with in_memory(here):
        pass
    with pytest.raises(RuntimeError, match="real group"):
        skip_retry_delays(here)
    with pytest.raises(TypeError):
        skip_retry_delays("here")


def test_a_run_that_a_decorator_skips_is_no_success(tmp_path):
    here, calls = coord.from_env(data_dir=tmp_path / "data"), []
    work = here.locked("ledger", on_busy="skip")(lambda: calls.append("ran"))
    job, report = here.once("charge", key="today")(work), here.schedule("report", LONG_PERIOD)(work)
    with in_memory(here) as other:
        with other.lock("ledger"):
            assert job.run().outcome == "busy"
            with pytest.raises(coord.Unavailable, match="key is not done"):
                job(key="today")
            with pytest.raises(coord.CoordError, match="skipped it"):
                report.trigger()
        assert (job.run().outcome, report.trigger().outcome, calls) == ("ran", "ran", ["ran", "ran"])


def test_an_async_run_that_leader_only_skips_is_no_success(tmp_path):
    here = coord.aio.from_env(data_dir=tmp_path / "data")

    @here.once("charge", key="today")
    @here.leader_only("billing")
    async def charge():
        raise AssertionError("another worker leads")

    async def main():
        return [(await charge.run()).outcome for _ in range(2)]

    with in_memory(here) as other, other.election("billing").lead():
        assert asyncio.run(main()) == ["busy", "busy"]
