"""Records the time of each test in the log directory of its tox environment, for the summary of `.ci/run`."""

import json
import os
from collections import defaultdict
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from support.fork_server import cpu_seconds


class Recorder:
    """Adds up each test's setup, call and teardown. A shared server counts towards the test that stops it."""

    def __init__(self, path: Path) -> None:
        self._path = path
        self._reported_cpu = 0.0
        self._tests: dict[str, dict[str, float]] = defaultdict(lambda: {"wall": 0.0, "cpu": 0.0})

    def pytest_collection_finish(self) -> None:
        self._reported_cpu = cpu_seconds()

    @pytest.hookimpl(wrapper=True)
    def pytest_runtest_makereport(self) -> Iterator[Any]:
        report = yield
        # xdist sends a report's attributes to the controller.
        report.cpu = cpu_seconds() - self._reported_cpu
        self._reported_cpu += report.cpu
        return report

    def pytest_runtest_logreport(self, report: pytest.TestReport) -> None:
        test = self._tests[report.nodeid]
        test["wall"] += report.duration
        test["cpu"] += getattr(report, "cpu", 0.0)  # the report of a crashed worker has none

    def pytest_sessionfinish(self, session: pytest.Session) -> None:
        if self._tests and not hasattr(session.config, "workerinput"):
            self._path.write_text(json.dumps(self._tests, indent=1))


def register(config: pytest.Config) -> None:
    if environment := os.environ.get("TOX_ENV_DIR"):
        config.pluginmanager.register(Recorder(Path(environment, "log", f"durations-{os.getpid()}.json")))
