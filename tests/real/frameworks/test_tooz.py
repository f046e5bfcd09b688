"""The driver for tooz, with a few stories. Tooz's own tests for drivers are run by `tox -e tooz`."""

from __future__ import annotations

import importlib.util
import os
import subprocess
import sys

import pytest

from support.checkout import search_path

pytestmark = pytest.mark.skipif(importlib.util.find_spec("tooz") is None, reason="tooz needs Python 3.11")


@pytest.mark.parametrize(
    "story",
    [
        "nobody_joins_a_group_that_is_deleted",
        "another_leads_when_the_leader_stops",
        "a_broken_lock_can_be_had_by_another",
        "a_lock_that_cannot_be_checked_is_not_kept",
        "many_join_at_once_while_one_looks_whether_the_group_is_empty",
        "errors_are_those_of_tooz",
    ],
)
def test_driver(story: str) -> None:
    # In a process of its own: tooz imports eventlet, which warns of every fork from then on.
    done = subprocess.run(
        [sys.executable, "-m", "frameworks.tooz_driver", story],
        capture_output=True,
        text=True,
        env={**os.environ, "PYTHONPATH": search_path()},
        timeout=100,
        check=False,
    )
    assert done.returncode == 0, done.stderr
