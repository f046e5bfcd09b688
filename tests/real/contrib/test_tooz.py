"""Scenarios for the tooz driver. `tox -e tooz` runs tooz's own driver tests."""

import os
import subprocess
import sys

from support.checkout import search_path
from support.waiting import LONG_WAIT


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
