"""Tests for `support.leaks`, which run pytest on a small suite that leaks."""

import re
import sys
from pathlib import Path

import pytest

from support.checkout import ROOT, TESTS

pytest_plugins = ("pytester",)

PROGRAMS = Path(__file__).with_name("programs")
CONFTEST = """
from support import leaks

leaks.GRACE_SECONDS = 0.5
pytest_configure = leaks.register
"""


@pytest.mark.skipif(sys.platform != "linux", reason="processes are found in /proc")
def test_a_leak_is_reported_with_the_test_that_caused_it(pytester, monkeypatch):
    monkeypatch.setenv("PYTEST_DISABLE_PLUGIN_AUTOLOAD", "1")
    pytester.makeini(f"[pytest]\naddopts = --assert=plain\npythonpath = {TESTS} {ROOT}")
    pytester.makeconftest(CONFTEST)
    pytester.makepyfile(test_suite=(PROGRAMS / "leaking_suite.py").read_text())
    result = pytester.runpytest_subprocess("-p", "no:cacheprovider")
    output = result.stdout.str()
    result.assert_outcomes(passed=7, errors=5)
    assert re.findall(r"ERROR at teardown of (\S+)", output) == [
        *("test_thread", "test_child", "test_orphan", "TestShared.test_last", "test_finalizer")
    ]
    for line in (
        "thread coord-forgotten, started by test_suite.py::test_thread",
        "in __del__",
        "(sleep 61 ), started by test_suite.py::test_child",
        "(sleep 62 ), started by test_suite.py::test_orphan",
        "coordinator 'forgotten', started by test_suite.py::TestShared::test_client",
    ):
        assert line in output
