"""Calls pytest and Django's test runner between its real work, the second time while it holds a lock."""

import io
import os
from contextlib import redirect_stderr, redirect_stdout
from pathlib import Path

import django
import pytest
from django.conf import settings
from django.test.runner import DiscoverRunner

import coord

os.environ.pop("PYTEST_CURRENT_TEST", None)
os.environ["PYTEST_DISABLE_PLUGIN_AUTOLOAD"] = "1"
Path("test_shop.py").write_text("import unittest\nclass Test(unittest.TestCase):\n    def test(self): pass")
settings.configure()
django.setup()
here = coord.from_env(data_dir="shared")
here.config["before"] = True
with redirect_stdout(io.StringIO()), redirect_stderr(io.StringIO()):
    here.config["pytest"] = int(pytest.main(["--assert=plain", "-p", "coord.testing.plugin", "test_shop.py"]))
    with here.lock("staging") as hold:
        here.config["django"] = [DiscoverRunner().run_tests([]), hold.held()]
with coord.open(data_dir="shared", registry=None) as other:
    print("in the real group:", sorted(other.config.items()))
print("exiting")
