"""The reports of a restarted member that has a leader, but still lacks the latest writes."""

import math
import random

import pytest

import coord.testing
from coord._backends.control.errors import CommandError
from coord._records.work import Work
from coord._reporting.facts import Facts
from coord._reporting.problems import find_problems, find_unchecked
from coord.transports.base import UP
from simulated.reporting.surveyed import Surveyed

pytestmark = pytest.mark.quick


@pytest.fixture
def site():
    """Restart the first follower, which then needs about 20 s to catch up."""
    with coord.testing.Group(virtual=True) as group:
        site = Surveyed(group)
        late = site.followers[0]
        for number in range(3):  # the log records a commit only with a later write
            group[late].config["early"] = number
        group.kill(late)
        for number in range(40):
            group[site.leader].config[f"key/{number}"] = random.Random(number).randbytes(60_000)
        group._runtime.simulation.network.bandwidth = {late: 125_000}
        group.restart(late)
        site.signal(UP, *group.names)
        group.wait_until(lambda: site.facts(late)["leader"])
        yield site


def test_overdue_runs_are_checked_only_after_the_member_has_caught_up(site):
    def unchecked():
        return [part.what for part in find_unchecked(Facts(members=site.facts(site.followers[0]), jobs={}))]

    assert "overdue runs" in unchecked()
    site.advance(60)
    assert "overdue runs" not in unchecked()


def test_work_is_called_unserved_only_after_the_member_has_caught_up(site):
    def facts():
        return Facts(members=site.facts(site.followers[0]), unserved=[Work("schedule", "report")])

    assert "unserved" not in [problem.kind for problem in find_problems(facts())]
    assert "unserved work" in [part.what for part in find_unchecked(facts())]
    site.advance(60)
    assert "unserved" in [problem.kind for problem in find_problems(facts())]


def test_the_next_host_may_stop_only_after_the_member_has_caught_up(site):
    site.advance(1)
    with pytest.raises(CommandError, match="lacks recent log entries"):
        site.ok_to_stop(site.followers[1], on=site.leader)
    site.advance(60)
    assert site.ok_to_stop(site.followers[1], on=site.leader).tolerance == 0


def test_a_stale_read_is_not_blamed_on_a_missing_majority(site, caplog):
    assert "key/39" not in site.group[site.followers[0]].config.keys(max_age=math.inf)
    assert "has not caught up" in caplog.text
    assert "majority" not in caplog.text
