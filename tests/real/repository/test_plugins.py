"""Tests for `support.depth` and `support.skips`, which decide whether a test has to run."""

from __future__ import annotations

import subprocess
import sys

import pytest

from support.checkout import ROOT, TESTS
from support.waiting import LONG_WAIT

pytest_plugins = ("pytester",)

SUITE = """
import pytest

def test_server():
    pytest.skip("no server")

@pytest.mark.skipif(True, reason="no interpreter")
def test_interpreter(): ...

@pytest.mark.skipif(True, reason="platform: no namespaces")
def test_kernel(): ...

@pytest.mark.xfail
def test_known_defect():
    assert False
"""


@pytest.mark.parametrize(("value", "outcomes"), [("", {"skipped": 4}), ("1", {"skipped": 1, "failed": 1, "errors": 2})])
def test_a_missing_requirement_fails_in_ci(pytester, monkeypatch, value, outcomes):
    monkeypatch.setenv("PYTEST_DISABLE_PLUGIN_AUTOLOAD", "1")
    monkeypatch.setenv("COORD_REQUIRE_ALL", value)
    pytester.makeini(f"[pytest]\npythonpath = {TESTS}")
    pytester.makepyfile(test_suite=SUITE, test_module="import pytest; pytest.importorskip('missing_module')")
    result = pytester.runpytest_subprocess("-p", "support.skips", "--continue-on-collection-errors")
    result.assert_outcomes(xfailed=1, **outcomes)
    assert bool(result.ret) == bool(value)


def collected(*options: str) -> list[str]:
    paths = ("tests/pure/test_errors.py", "tests/real/processes", "tests/real/conformance/test_health.py")
    command = [sys.executable, "-m", "pytest", "--collect-only", "-q", "-p", "no:cacheprovider", *options, *paths]
    output = subprocess.check_output(command, cwd=ROOT, text=True, timeout=LONG_WAIT)
    return [line for line in output.splitlines() if "::" in line]


def test_each_test_has_exactly_one_depth():
    quick, rest = collected("--depth=quick"), collected("--depth=rest")
    assert sorted(quick + rest) == sorted(collected())
    for part in ("tests/pure/", "test_failover.py", "on=worker"):
        assert any(part in test for test in quick) and not any(part in test for test in rest)
    assert any("on=etcd" in test for test in rest)
