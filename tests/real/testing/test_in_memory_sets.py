"""Inside `coord.testing.in_memory`, an item of a schedule set runs only when the test triggers it."""

import asyncio

import pytest

import coord
import coord.aio
from coord._consensus.names import item_job
from coord._records.job_keys import retry_path
from coord.testing import in_memory, skip_retry_delays
from support.overdue_schedules import LONG_PERIOD
from support.schedule_sets import HOUR, PAST, item_keys


def test_a_triggered_failure_and_its_retry(tmp_path):
    here = coord.from_env(data_dir=tmp_path / "data")
    runs = []

    @here.schedule_set("reports", retry=HOUR)
    def reports(item, due):
        runs.append((item, due))
        if len(runs) == 1:
            raise OSError("down")

    with in_memory(here):
        reports.set("a", PAST)
        reports.set("untriggered", PAST)
        with pytest.raises(coord.CoordError, match=r"failed in .*down"):
            reports.trigger("a")
        reports.pause("a")
        delay = retry_path(item_job("reports", "a"), PAST.isoformat())
        assert delay in item_keys(here)
        skip_retry_delays(here)
        assert delay not in item_keys(here)
        assert reports.resume("a")
        assert reports.trigger("a").outcome == "ran"
        reports.set("a", PAST)
        assert list(reports.items()) == ["untriggered"]
        with pytest.raises(coord.CoordError, match="has no item 'a'"):
            reports.trigger("a")
    assert runs == [("a", PAST)] * 2
    with in_memory(here):
        assert reports.items() == {}
        reports.__wrapped__("direct", due=PAST)
        assert runs[-1] == ("direct", PAST)


def test_an_async_item_runs_on_the_event_loop_of_the_test(tmp_path):
    here = coord.aio.from_env(data_dir=tmp_path / "data")
    runs = []

    @here.schedule_set("reports")
    async def reports(item):
        runs.append((item, asyncio.get_running_loop()))

    async def main():
        await reports.set("a", LONG_PERIOD)
        assert [(await reports.trigger("a")).outcome for _ in range(2)] == ["ran", "done"]
        assert runs == [("a", asyncio.get_running_loop())]

    with in_memory(here):
        asyncio.run(main())
