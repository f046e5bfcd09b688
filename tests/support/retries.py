"""Retries a failed test of `tests/real` once, alone, at the end of the run.

If the retry passes, the run passes and lists the test as unstable, with its first output. Each unstable test is a bug
in the test or in `coord`. Other failures are not retried. Pure and simulated tests are deterministic. A safety
violation (two holders, a lost write, diverged states) or a crashed test process is a bug however rarely it occurs.
"""

from __future__ import annotations

import re
import subprocess
import sys
import traceback
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

#: Only tests in this directory are retried.
KIND = "tests/real/"
#: If more tests fail, none is retried.
TESTS_MAX = 5
#: Files that check histories, locks and states. An exception raised in them is a safety violation.
CHECKERS = frozenset(
    {
        "support/safety.py",
        "membership/checker.py",
        "deployed/checks.py",
        "elastic/pod_history.py",
        "faults/checker.py",
        "faults/second_opinion.py",
        "locks/checker.py",
        "locks/truth.py",
        "processes/history.py",
        "testing/anomalies.py",
        "testing/linearizability.py",
        "testing/revisions.py",
        "testing/watches.py",
    }
)
_FINDING = "finding"
_UNSTABLE = "unstable"
#: Runs pytest with this process's `sys.path`.
_PYTEST = "import sys; sys.path[:] = sys.argv.pop(1).split('|'); import pytest; sys.exit(pytest.main())"


def pytest_configure(config: pytest.Config) -> None:
    """Register the plugin in the controlling process. conftest.py imports this hook and the next."""
    if not hasattr(config, "workerinput"):
        config.pluginmanager.register(SecondChance(), SecondChance.NAME)


@pytest.hookimpl(wrapper=True)
def pytest_runtest_makereport(call: pytest.CallInfo[Any]) -> Iterator[Any]:
    """Mark the report of a test that failed in a checker. The mark is passed on from pytest-xdist workers."""
    report = yield
    if call.excinfo is not None and any(map(_is_finding, _errors(call.excinfo.value))):
        report.user_properties.append((_FINDING, True))
    return report


def _errors(error: BaseException | None) -> Iterator[BaseException]:
    """Yield `error` and all chained and grouped exceptions. A failed teardown can hide a checker's exception."""
    if error is not None:
        yield error
        yield from _errors(error.__cause__ or error.__context__)
        for each in getattr(error, "exceptions", ()):
            yield from _errors(each)


def _is_finding(error: BaseException) -> bool:
    files = (Path(frame.f_code.co_filename) for frame, _ in traceback.walk_tb(error.__traceback__))
    return any("/".join(file.parts[-2:]) in CHECKERS for file in files)


def may_run_again(report: pytest.TestReport) -> bool:
    # If the process has ended, pytest-xdist makes the report, and does not know in which phase that was.
    ended = report.when not in ("setup", "call", "teardown")
    return report.nodeid.startswith(KIND) and not ended and _FINDING not in dict(report.user_properties)


class SecondChance:
    """The plugin that collects failures, and retries them at the end of the session."""

    NAME = "second-chance"

    def __init__(self) -> None:
        self.failures: dict[str, list[pytest.TestReport]] = {}
        self.unstable: dict[str, list[pytest.TestReport]] = {}

    def pytest_runtest_logreport(self, report: pytest.TestReport) -> None:
        if report.failed:
            self.failures.setdefault(report.nodeid, []).append(report)

    # Last, so after the processes that ran the tests have ended.
    @pytest.hookimpl(trylast=True)
    def pytest_sessionfinish(self, session: pytest.Session) -> None:
        reports = [report for some in self.failures.values() for report in some]
        if session.exitstatus != pytest.ExitCode.TESTS_FAILED or len(self.failures) > TESTS_MAX:
            return
        # The run was cut short, as by -x, or a file could not be imported.
        if session.shouldfail or session.testsfailed != len(reports):
            return
        if not all(may_run_again(report) for report in reports):
            return
        if not all(_passes(session.config, nodeid) for nodeid in self.failures):
            return
        self.unstable = self.failures
        session.exitstatus = pytest.ExitCode.OK
        terminal = session.config.pluginmanager.get_plugin("terminalreporter")
        if terminal is not None:
            for outcome in ("failed", "error"):
                terminal.stats.pop(outcome, None)
            terminal._add_stats(_UNSTABLE, [some[0] for some in self.unstable.values()])

    def pytest_terminal_summary(self, terminalreporter: pytest.TerminalReporter) -> None:
        if not self.unstable:
            return
        terminalreporter.section("unstable: failed, then passed alone", yellow=True)
        for nodeid, reports in self.unstable.items():
            for report in reports:
                terminalreporter.section(nodeid, sep="_")
                report.toterminal(terminalreporter._tw)
                for title, text in report.sections:
                    terminalreporter.section(title, sep="-")
                    terminalreporter.write(text)


def _passes(config: pytest.Config, nodeid: str) -> bool:
    """Run one test in a new process, and return whether it passed. Prints its output if it failed."""
    print(f"\nonce more, alone: {nodeid}", flush=True)
    # Override the options from the environment and from setup.cfg.
    alone = ["-n", "0"] if config.pluginmanager.hasplugin("xdist") else []
    arguments = [
        *alone,
        "-m",
        "",
        "-p",
        f"no:{SecondChance.NAME}",
        "-p",
        "no:cacheprovider",
        "--no-header",
        "-q",
        nodeid,
    ]
    done = subprocess.run(
        [sys.executable, "-c", _PYTEST, "|".join(sys.path), *arguments],
        cwd=config.rootpath,
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
        text=True,
        errors="replace",
    )
    # A test that is skipped then has not passed.
    passes = done.returncode == pytest.ExitCode.OK and re.search(r"^1 passed", done.stdout, re.MULTILINE) is not None
    print("passed" if passes else done.stdout, flush=True)
    return passes
