"""Fixtures that run test runners in the application of `real.testing.project`."""

import os
import subprocess
import sys

import pytest

import coord
from real.testing.project import SETTINGS, SHOP, TEST
from support.server import environment
from support.waiting import LONG_WAIT


@pytest.fixture
def run(tmp_path, directory):
    """Return a function that runs Python in a project, and returns its output."""

    def run(*arguments, **files):
        defaults = {"shop": SHOP, "test_shop": TEST, "settings": SETTINGS, "app": "", "urls": "urlpatterns = []"}
        for name, source in (defaults | files).items():
            (tmp_path / f"{name}.py").write_text(source)
        variables = {name: value for name, value in environment().items() if not name.startswith("PYTEST_")}
        variables |= {"PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1", "DJANGO_SETTINGS_MODULE": "settings", "TMPDIR": directory}
        done = subprocess.run(
            [sys.executable, *arguments],
            cwd=tmp_path,
            env=variables,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            text=True,
            timeout=LONG_WAIT,
            check=False,
        )
        assert done.returncode == 0 and "Traceback" not in done.stdout, done.stdout
        assert not [name for name in os.listdir(directory) if name.startswith("coord-tests-")]
        return done.stdout

    return run


@pytest.fixture
def real_keys(tmp_path):
    def real_keys():
        with coord.open(data_dir=tmp_path / "real", registry=None) as here:
            return set(here.config)

    return real_keys
