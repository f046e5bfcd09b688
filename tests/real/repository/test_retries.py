"""Tests for `support.retries`, which run pytest on small generated suites."""

from __future__ import annotations

import pytest

from support.checkout import ROOT, TESTS
from support.retries import CHECKERS, TESTS_MAX

pytest_plugins = ("pytester",)

HOOKS = "from support.retries import pytest_configure, pytest_runtest_makereport"
#: Fails so many times, and notes each try. `never` is of a judge, or not.
TEST = """
from pathlib import Path

from {checker} import never

def test_it():
    tries = Path(__file__).with_suffix(".tries")
    with tries.open("a") as file:
        file.write("x")
    never(len(tries.read_text()) <= {failures}, "not this time")
"""
CRASH = """
import os

def test_it():
    os._exit(3)
"""
#: The second error hides the first.
HIDDEN = """
import contextlib

from support.safety import never

@contextlib.contextmanager
def group():
    try:
        yield
    finally:
        raise OSError("it does not end")

def test_it():
    with group():
        never(True, "two hold it")
"""


class Suite:
    """A folder of tests like this one."""

    def __init__(self, pytester: pytest.Pytester) -> None:
        self._pytester = pytester
        pytester.makeini(
            f"[pytest]\naddopts = --import-mode=importlib --assert=plain -p xdist.plugin\npythonpath = tests {TESTS}"
        )
        self.write("conftest.py", HOOKS)
        self.write("noise.py", "def never(found, what):\n    assert not found, what\n")

    def write(self, name: str, text: str) -> None:
        path = self._pytester.path / "tests" / name
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_text(text)

    def fails(self, name: str, times: int, checker: str = "noise") -> None:
        """A test that does, so often."""
        self.write(name, TEST.format(failures=times, checker=checker))

    def run(self, *arguments: str) -> tuple[int, dict[str, int], str]:
        """Its exit code, how often each test was tried, by its file, and what it said."""
        done = self._pytester.runpytest_inprocess(*arguments)
        files = list(self._pytester.path.rglob("*.tries"))
        tries = {file.stem: len(file.read_text()) for file in files}
        for file in files:
            file.unlink()
        return int(done.ret), tries, "\n".join(done.outlines)


@pytest.fixture
def suite(pytester: pytest.Pytester, monkeypatch: pytest.MonkeyPatch) -> Suite:
    # Loading all installed plugins would take most of the time of each nested run.
    monkeypatch.setenv("PYTEST_DISABLE_PLUGIN_AUTOLOAD", "1")
    return Suite(pytester)


def test_a_flaky_test_of_real_processes_passes_and_is_listed(suite: Suite) -> None:
    """Though it was run by a process of pytest-xdist."""
    suite.fails("real/test_flaky.py", times=1)
    suite.fails("real/test_good.py", times=0)
    code, tries, said = suite.run("-n", "1")
    assert (code, tries) == (0, {"test_flaky": 2, "test_good": 1}), said
    told = said.partition("unstable: failed, then passed alone")[2]
    assert "real/test_flaky.py::test_it" in told and "AssertionError: not this time" in told, said
    assert "= 1 passed, 1 unstable in" in said.splitlines()[-1], said


def test_a_second_failure_is_final(suite: Suite) -> None:
    suite.fails("real/test_steady.py", times=2)
    code, tries, said = suite.run()
    assert (code, tries) == (1, {"test_steady": 2}), said
    assert "unstable" not in said and "= 1 failed in" in said.splitlines()[-1], said


def test_safety_violations_and_pure_tests_are_not_retried(suite: Suite) -> None:
    """Then the run has failed, so nothing else that failed is tried again either."""
    suite.fails("real/test_flaky.py", times=1)
    suite.fails("real/test_finding.py", times=1, checker="support.safety")
    suite.fails("pure/test_pure.py", times=1)
    for other in ("real/test_finding.py", "pure/test_pure.py"):
        code, tries, said = suite.run("tests/real/test_flaky.py", f"tests/{other}")
        assert code == 1 and list(tries.values()) == [1, 1], said


def test_a_safety_violation_is_not_hidden_by_a_teardown_error(suite: Suite) -> None:
    suite.write("real/test_hidden.py", HIDDEN)
    code, _, said = suite.run()
    assert code == 1 and "it does not end" in said and "once more" not in said, said


def test_many_failures_are_not_retried(suite: Suite) -> None:
    for number in range(TESTS_MAX + 1):
        suite.fails(f"real/test_{number}.py", times=1)
    code, tries, said = suite.run()
    assert code == 1 and list(tries.values()) == [1] * (TESTS_MAX + 1), said


def test_an_incomplete_run_is_not_retried(suite: Suite) -> None:
    suite.fails("real/test_flaky.py", times=1)
    suite.fails("real/test_good.py", times=0)
    code, tries, said = suite.run("-x")
    assert (code, tries) == (1, {"test_flaky": 1}), said
    suite.write("real/test_broken.py", "import nothing_of_that_name")
    code, tries, said = suite.run("--continue-on-collection-errors")
    assert (code, tries) == (1, {"test_flaky": 1, "test_good": 1}), said


def test_a_crashed_worker_is_not_retried(suite: Suite) -> None:
    suite.write("real/test_crash.py", CRASH)
    code, _, said = suite.run("-n", "1")
    assert code == 1 and "crashed while running" in said and "once more" not in said, said


def test_every_listed_checker_exists() -> None:
    """A checker that is renamed but not listed again would have its safety violations retried."""
    files = {"/".join(path.parts[-2:]) for directory in (TESTS, ROOT / "coord") for path in directory.rglob("*.py")}
    assert not CHECKERS - files
