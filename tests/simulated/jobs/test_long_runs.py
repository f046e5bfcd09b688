"""Short forms of `python tests scheduling`. Each includes all outages."""

import pytest

from simulated.jobs.deployment import DAY
from simulated.jobs.long_run import calendar_jobs, every, long_run


def test_an_interval_of_two_seconds(deploy):
    job = every("report", 2)
    long_run(deploy, [job], 80 * job.when, keys_max=999, check_memory=False)


@pytest.mark.slow
def test_an_interval_of_one_second_keeps_fewer_than_1000_keys(deploy):
    # Records are kept for 10 minutes, so the number of keys stops growing halfway.
    long_run(deploy, [every("job", 1)], 1100, keys_max=999, members=1)


@pytest.mark.slow
def test_a_daily_and_a_monthly_job(deploy):
    long_run(deploy, calendar_jobs(), 170 * DAY, keys_max=15)
