"""Tests for `support.leaks`, which run pytest on a small generated suite."""

from __future__ import annotations

import re
import sys

import pytest

from support.checkout import ROOT, TESTS

pytest_plugins = ("pytester",)

CONFTEST = """
from support import leaks

leaks.GRACE_SECONDS = 0.5
pytest_configure = leaks.register
"""
SUITE = """
import gc, pathlib, subprocess, tempfile, threading
import coord, pytest
from support.waiting import until

kept, never = [], threading.Event()

@pytest.fixture(scope="class")
def address():
    with tempfile.TemporaryDirectory() as path, coord.Node("shared", bind=f"ipc://{path}/a", registry=None):
        yield f"ipc://{path}/a"

def test_thread():
    threading.Thread(target=never.wait, name="coord-forgotten", daemon=True).start()

def test_child():
    kept.append(subprocess.Popen(["sleep", "61"]))

def test_orphan():
    process = pathlib.Path("/proc", subprocess.getoutput("sleep 62 > /dev/null 2>&1 & echo $!"))
    # During its exec, a process has no environment by which the check could recognize it.
    until(lambda: (process / "cmdline").read_bytes().startswith(b"sleep") and (process / "environ").read_bytes())

def test_tidy():
    assert kept[0].wait(60) < 0, "the leaked process was killed"

class TestShared:
    def test_client(self, address):
        kept.append(coord.connect(address, name="forgotten"))

    def test_last(self, address):
        pass

def test_finalizer():
    class Hangs:
        def __del__(self):
            entered.set()
            never.wait()

    def collect():
        gc.disable()
        garbage = Hangs()
        garbage.itself = garbage
        del garbage
        gc.collect()

    entered = threading.Event()
    threading.Thread(target=collect, daemon=True).start()
    entered.wait()
"""


@pytest.mark.skipif(sys.platform != "linux", reason="processes are found in /proc")
def test_a_leak_is_reported_with_the_test_that_caused_it(pytester, monkeypatch):
    monkeypatch.setenv("PYTEST_DISABLE_PLUGIN_AUTOLOAD", "1")
    pytester.makeini(f"[pytest]\naddopts = --assert=plain\npythonpath = {TESTS} {ROOT}")
    pytester.makeconftest(CONFTEST)
    pytester.makepyfile(test_suite=SUITE)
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
