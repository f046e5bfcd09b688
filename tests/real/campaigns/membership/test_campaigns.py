"""Membership campaigns: the short ones, or all with COORD_FAULTS=all.

`python tests membership` runs them all and prints the tables.
"""

import os
from pathlib import Path

import pytest

from real.campaigns.membership import crowd, midway, misuse, rolling
from real.campaigns.membership.campaign import Campaign, run
from real.campaigns.membership.crowd import CROWDS, Crowd

FULL = os.environ.get("COORD_FAULTS") == "all"
CAMPAIGNS = [one for one in (*rolling.CAMPAIGNS, *midway.CAMPAIGNS) if one.quick or FULL]
#: Longer crowd campaigns do not fit into a test's time limit.
CROWD_SECONDS = 60.0
#: By default, `tests/real/member/test_members.py` and the simulation cover membership changes.
slow_unless_full = (lambda test: test) if FULL else pytest.mark.slow


@slow_unless_full
@pytest.mark.parametrize("one", CAMPAIGNS, ids=lambda one: one.name)
def test_campaign(one: Campaign, tmp_path: Path) -> None:
    row = run(one, tmp_path)
    assert row.outcomes["ok"], "nothing was written"
    assert row.checked["changes"] and row.checked["end"], f"a check covered no items: {row.checked}"


@slow_unless_full
def test_misuse(tmp_path: Path) -> None:
    assert misuse.misuse_all(tmp_path, FULL)


@pytest.mark.slow
def test_a_second_bootstrap_at_the_same_addresses_is_another_group(tmp_path: Path) -> None:
    assert misuse.found_again(tmp_path)


@slow_unless_full
@pytest.mark.parametrize(
    "one", [one for one in CROWDS if one.quick or (FULL and one.seconds <= CROWD_SECONDS)], ids=lambda one: one.name
)
def test_crowd(one: Crowd, tmp_path: Path) -> None:
    outcome = crowd.run(one, tmp_path)
    assert outcome.rows
