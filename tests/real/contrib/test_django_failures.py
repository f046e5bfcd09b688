"""The Django plugin in a project that lacks parts or has wrong settings."""

from pathlib import Path

import pytest

from support.fork_server import WITH_DJANGO, run_forked
from support.server import environment


def test_failures_in_a_project(directory):
    pytest.importorskip("django")
    # In a subprocess, because Django can be configured only once.
    program = Path(__file__).parent / "programs/django_failures.py"
    done = run_forked(program, cwd=directory, env=environment(TZ="UTC"), preload=WITH_DJANGO)
    assert done.returncode == 0, done.stderr
    assert "Traceback" not in done.stderr
