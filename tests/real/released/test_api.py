"""Programs that were written for the previous release find every name, parameter, flag and route that they may use."""

import subprocess
import sys
from importlib.util import find_spec

import pytest

from support.checkout import search_path
from support.command_line import environment
from support.waiting import LONG_WAIT


def test_the_recorded_api_still_exists(tmp_path):
    if missing := [name for name in ("celery", "django", "flask") if not find_spec(name)]:
        pytest.skip(f"needs {', '.join(missing)}")
    # The check configures Django, so it needs its own process.
    command = [sys.executable, "-Wignore", "-c", "from real.released.api import check; check()"]
    variables = environment(PYTHONPATH=search_path())
    done = subprocess.run(command, cwd=tmp_path, env=variables, capture_output=True, text=True, timeout=2 * LONG_WAIT)
    assert done.returncode == 0, done.stderr
