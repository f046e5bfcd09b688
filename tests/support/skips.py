"""With `COORD_REQUIRE_ALL=1`, which `.ci/run` sets, a skipped test fails.

Otherwise a missing server or module would silently remove its tests. A test may still skip for a reason
that no installation can fix, such as the kernel, the user or Python's build. Start that reason with "platform: ".
"""

import os
from collections.abc import Iterator
from typing import Any

import pytest

_REQUIRE_ALL = os.environ.get("COORD_REQUIRE_ALL") == "1"


@pytest.hookimpl(wrapper=True, tryfirst=True)
def pytest_runtest_makereport() -> Iterator[Any]:
    return _checked((yield))


@pytest.hookimpl(wrapper=True, tryfirst=True)
def pytest_make_collect_report() -> Iterator[Any]:
    return _checked((yield))


def is_forbidden(reason: str) -> bool:
    """Return whether a skip for `reason` counts as a failure."""
    return _REQUIRE_ALL and not reason.startswith("platform: ")


def _checked(report: pytest.TestReport | pytest.CollectReport) -> pytest.TestReport | pytest.CollectReport:
    if report.skipped and not hasattr(report, "wasxfail"):
        path, line, message = report.longrepr
        if is_forbidden(message.removeprefix("Skipped: ")):
            report.outcome = "failed"
            report.longrepr = f"{message} ({path}:{line}). COORD_REQUIRE_ALL=1 forbids this. Install the requirement."
    return report
