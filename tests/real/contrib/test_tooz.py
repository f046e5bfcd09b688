"""Scenarios for the tooz driver. `tox -e tooz` runs tooz's own driver tests."""

from __future__ import annotations

import os
import subprocess
import sys

import pytest

from support.checkout import search_path
from support.waiting import LONG_WAIT

pytestmark = [
    pytest.mark.newest,
    pytest.mark.skipif(sys.version_info < (3, 11), reason="platform: tooz needs Python 3.11"),
]


def test_driver_scenarios() -> None:
    # In a subprocess, because tooz imports eventlet, which then warns at every fork.
    done = subprocess.run(
        [sys.executable, "-m", "real.contrib.tooz_driver"],
        capture_output=True,
        text=True,
        env={**os.environ, "PYTHONPATH": search_path()},
        timeout=2 * LONG_WAIT,
        check=False,
    )
    assert done.returncode == 0, done.stderr
