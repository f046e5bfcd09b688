"""Scenarios for the tooz driver. `tox -e tooz` runs tooz's own driver tests."""

from __future__ import annotations

import importlib.util
import os
import subprocess
import sys

import pytest

from support.checkout import search_path

pytestmark = pytest.mark.skipif(importlib.util.find_spec("tooz") is None, reason="tooz needs Python 3.11")


@pytest.mark.parametrize(
    "scenario",
    [
        "joining_and_deleting_a_group_exclude_each_other",
        "another_member_leads_when_the_leader_stops",
        "a_broken_lock_can_be_acquired_by_another_member",
        "a_lock_that_cannot_be_checked_is_not_kept",
        "concurrent_joins_race_with_a_deletion",
        "errors_are_translated",
    ],
)
def test_driver(scenario: str) -> None:
    # In a process of its own: tooz imports eventlet, which warns of every fork from then on.
    done = subprocess.run(
        [sys.executable, "-m", "frameworks.tooz_driver", scenario],
        capture_output=True,
        text=True,
        env={**os.environ, "PYTHONPATH": search_path()},
        timeout=100,
        check=False,
    )
    assert done.returncode == 0, done.stderr
