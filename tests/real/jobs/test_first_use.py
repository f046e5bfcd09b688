"""Common first attempts with a job either work, or log what to do instead."""

import asyncio
import inspect
from datetime import tzinfo
from zoneinfo import ZoneInfo

import pytest

import coord
import coord.aio
from coord._logs import logs
from coord.testing import in_memory
from support.overdue_schedules import LONG_PERIOD
from support.waiting import MAX_WAIT


def levels(caplog, text):
    logs.flush(MAX_WAIT)
    return [record.levelname for record in caplog.records if text in record.getMessage()]


def test_a_plain_job_of_an_async_handle_is_pointed_to_the_blocking_methods(tmp_path, caplog):
    here = coord.aio.from_env(data_dir=tmp_path)
    seen = []

    @here.schedule(tmp_path.name, LONG_PERIOD)
    def report():
        seen.append(asyncio.run(report.last_success()))  # as in a program for 0.4.0
        seen.append(report.sync.last_success())

    async def run_twice():
        await report.trigger()
        await report.trigger(again=True)

    with in_memory(here):
        asyncio.run(run_twice())
        due = asyncio.run(report.last_success())
        asyncio.run(report.pause())
        assert report.sync.resume()
    assert due is not None and seen == [None, None, due, due]
    assert levels(caplog, "returns a coroutine") == levels(caplog, ".sync.last_success()") == ["WARNING"]
    assert inspect.iscoroutinefunction(report.last_success)


@pytest.mark.parametrize("api", [coord, coord.aio], ids=["sync", "aio"])
@pytest.mark.parametrize(("kind", "level"), [("schedule", "WARNING"), ("once", "INFO")])
def test_only_the_first_skipped_call_is_logged(tmp_path, caplog, api, kind, level):
    caplog.set_level("INFO", "coord.jobs")
    here = api.from_env(data_dir=tmp_path)
    decorate = here.once("job", key=tmp_path.name) if kind == "once" else here.schedule("job", LONG_PERIOD)
    job = decorate(lambda: 1)
    result = asyncio.run if api is coord.aio else lambda value: value
    with in_memory(here):
        assert result(job()) == 1 and result(job.run()).outcome == "done"
        assert not levels(caplog, "did not run")
        assert [result(job()), result(job())] == [None, None]
        assert levels(caplog, "did not run, because it has already completed") == [level]


def test_a_pytz_zone_is_loaded_by_its_name(tmp_path):
    class Berlin(tzinfo):
        zone = "Europe/Berlin"

    here = coord.from_env(data_dir=tmp_path)
    with in_memory(here):
        assert here.schedule("job", "@daily", tz=Berlin())(lambda due: due.tzinfo)() == ZoneInfo("Europe/Berlin")


def test_a_failed_manual_run_announces_no_retry_delay(tmp_path, caplog):
    with coord.from_env(data_dir=tmp_path, registry=None) as here:
        job = here.schedule("report", LONG_PERIOD)(lambda: 1 / 0)
        with pytest.raises(coord.CoordError, match="ZeroDivisionError"):
            job.trigger(timeout=MAX_WAIT)
    assert levels(caplog, "A manual run is retried only") == ["ERROR"]
