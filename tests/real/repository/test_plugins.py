"""Tests for the suite's pytest plugins, which decide whether a test has to run and explain its failure."""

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


def test_a_logged_traceback_is_shown():
    frames = '  File "loop.py", line 1, in run\n    work()\n    ^^^^^^\n' * 40
    traceback = f"Traceback (most recent call last):\n{frames}"
    chain = f"{traceback}KeyError\n\nDuring handling of the above exception:\n\n{traceback}NameError: cause\n"
    with pytest.raises(AssertionError, match=r"(?s)no traceback\s+it stopped\n.*work\(\)\s+NameError: cause$"):
        assert "Traceback" not in f"started\nit stopped\n{chain}reloading\n"


def collected(*options: str) -> list[str]:
    paths = ("tests/pure/test_errors.py", "tests/real/member", "tests/real/conformance/test_health.py")
    command = [sys.executable, "-m", "pytest", "--collect-only", "-q", "--assert=plain", "-p", "no:cacheprovider"]
    output = subprocess.check_output([*command, *options, *paths], cwd=ROOT, text=True, timeout=LONG_WAIT)
    return [line for line in output.splitlines() if "::" in line]


def test_each_test_has_exactly_one_depth():
    quick, rest = collected("--depth=quick"), collected("--depth=rest")
    assert sorted(quick + rest) == sorted(collected())
    for part in ("tests/pure/", "test_failover.py", "on=from_env"):
        assert any(part in test for test in quick) and not any(part in test for test in rest)
    assert any("on=etcd" in test for test in rest)
