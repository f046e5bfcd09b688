"""Short forms of `python tests scheduled`. A busy machine may miss due times, so only the long form counts them."""

import sys

import pytest

from real.campaigns.schedules import faults, journal
from real.jobs.schedules.driver import ScheduleDriver
from support.harness import Harness
from support.releases import PREVIOUS, unpack

# If a helper process starts too slowly, a worker runs the member instead, and freezing that worker stalls the group.
pytestmark = [pytest.mark.alone, pytest.mark.skipif(sys.platform != "linux", reason="the faults read /proc")]

#: No session expires, so another worker must take over while the stalled worker still counts as live.
STEADY = {"session_ttl": 300.0, "default_timeout": 60.0}


def test_other_workers_take_over_from_the_preferred_worker(harness: Harness) -> None:
    # The member has its own process, because a frozen worker would otherwise stall the only member.
    driver = ScheduleDriver(harness, "gunicorn-asgi", [3], options=STEADY, mode="process")
    driver.start()
    for fault in (faults.freeze, faults.block, faults.kill_in_run, faults.terminate_in_run):
        assert fault(driver)
    driver.stop()
    journal.check(driver.events(*journal.KINDS))


@pytest.mark.slow
def test_workers_of_the_previous_release_share_a_schedule_with_this_release(
    harness: Harness, tmp_path_factory: pytest.TempPathFactory
) -> None:
    older = unpack(PREVIOUS, tmp_path_factory.getbasetemp())
    driver = ScheduleDriver(
        harness, "gunicorn", [1, 1, 1], options=STEADY, mode="process", releases={1: older, 2: older}
    )
    driver.start()
    workers = {event.pid for event in driver.events("ready")}
    earlier = set(filter(driver.runs_earlier_release, workers))
    assert len(earlier) == 2
    for frozen in (earlier, workers - earlier):
        assert not frozen & {start.pid for start in faults.freeze_all(driver, frozen)}
    driver.stop()
    journal.check(driver.events(*journal.KINDS))
