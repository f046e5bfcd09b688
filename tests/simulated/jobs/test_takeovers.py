"""Fixed seeds of `python tests scheduling takeovers`."""

from collections import Counter

import pytest

from simulated.jobs.clients import ClientDeployment
from simulated.jobs.takeovers import Takeovers
from support.slow import slow_after

pytestmark = pytest.mark.quick


@pytest.mark.parametrize("first", slow_after(1, range(0, 80, 8)))
def test_kills_of_the_member_lose_no_run_and_repeat_only_the_run_of_a_dead_worker(first):
    seen = sum((Takeovers(seed).run() for seed in range(first, first + 8)), Counter())
    assert seen.keys() == {"interrupted", "survived"}


def test_the_checker_notices_if_a_dead_worker_keeps_its_lock(monkeypatch):
    monkeypatch.setattr(ClientDeployment, "_report_deaths", lambda *_: None)
    with pytest.raises(AssertionError, match="only the runs at"):
        [Takeovers(seed).run() for seed in range(8)]
