"""The Django plugin in a project that lacks parts or has wrong settings."""

import subprocess
import sys
from pathlib import Path

import pytest

from support.server import environment
from support.waiting import LONG_WAIT


def test_failures_in_a_project(directory):
    pytest.importorskip("django")
    # In a subprocess, because Django can be configured only once.
    command = [sys.executable, Path(__file__).parent / "programs/django_failures.py"]
    done = subprocess.run(
        command,
        cwd=directory,
        env=environment(TZ="UTC"),
        capture_output=True,
        text=True,
        timeout=LONG_WAIT,
        check=False,
    )
    assert done.returncode == 0, done.stderr
    assert "Traceback" not in done.stderr
