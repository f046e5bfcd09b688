"""The option `--depth`, which splits the tests among the environments of tox.ini. Each test has one depth."""

from __future__ import annotations

from functools import cache
from pathlib import Path

import pytest

from support.checkout import TESTS
from support.windows import IS_WINDOWS

#: The files and directories of the README's command. They must not need root, a server, a second Python, or a module
#: beyond those of `[testenv]` in tox.ini. Together they should take less than five minutes on two cores.
QUICK = [
    TESTS / name
    for name in (
        "pure",
        "simulated/api",
        "simulated/scheduling/test_takeovers.py",
        "simulated/testing",
        "real/aio/test_lock_blocks.py",
        "real/cli/test_everyday.py",
        "real/cli/test_one_node.py",
        "real/conformance",
        "real/processes/test_failover.py",
        "real/repository/test_readme.py",
        "real/security/test_connections.py",
    )
]
if IS_WINDOWS:  # only these tests have been ported
    QUICK = [TESTS / "real/conformance", TESTS / "real/platform"]
#: The entry points on which the README's command runs the conformance suite: the README's own, and the forms of
#: `coord.open` that it does not cover.
QUICK_ENTRY_POINTS = ("from_env", "helper", "fork", "aio-open")
#: The tests of servers, forks and exits, which depend most on the interpreter. CI runs them on Python 3.14,
#: except for the quick tests and those with the marker `oldest`.
NEWEST = [
    TESTS / "real" / name
    for name in (
        "serving",
        "frameworks",
        "system",
        "environment/test_application_habits.py",
        "environment/test_handler_exceptions.py",
        "environment/test_signals.py",
        "opening/test_fork_scenarios.py",
        "postgres/test_forks.py",
    )
]
#: The files that have tests with the marker `oldest`.
OLDEST = [TESTS / "real/serving/test_servers.py", TESTS / "real/serving/test_start_and_stop.py"]
ALONE = [TESTS / "real/campaigns", TESTS / "real/promises", TESTS / "real/health/truth"]
#: For these depths, the only paths that are collected. Importing the others is slow, and may need more modules.
COLLECTED = {"quick": QUICK, "newest": NEWEST, "oldest": OLDEST, "alone": ALONE}


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption("--depth", choices=(*COLLECTED, "rest"), help="run only the tests of this tox environment")


def pytest_configure() -> None:
    if missing := [str(path) for path in QUICK + NEWEST + OLDEST if not path.exists()]:
        raise pytest.UsageError(f"These tests do not exist: {missing}. Update {__file__}.")


def pytest_ignore_collect(collection_path: Path, config: pytest.Config) -> bool | None:
    paths = COLLECTED.get(config.getoption("depth"))
    if paths is None or any(collection_path.is_relative_to(path) for path in paths):
        return None
    return None if any(path.is_relative_to(collection_path) for path in paths) else True


def pytest_collection_modifyitems(config: pytest.Config, items: list[pytest.Item]) -> None:
    if depth := config.getoption("depth"):
        config.hook.pytest_deselected(items=[item for item in items if _depth_of(item) != depth])
        items[:] = [item for item in items if _depth_of(item) == depth]


def _depth_of(item: pytest.Item) -> str:
    if _is_listed(item.path, "quick") and _has_quick_entry_point(item):
        return "quick"
    for marker in ("oldest", "alone"):
        if _is_listed(item.path, marker) and item.get_closest_marker(marker):
            return marker
    return "newest" if _is_listed(item.path, "newest") else "rest"


@cache
def _is_listed(path: Path, depth: str) -> bool:
    return any(path.is_relative_to(listed) for listed in COLLECTED[depth])


def _has_quick_entry_point(item: pytest.Item) -> bool:
    if item.path.name == "test_everyday.py":
        return item.originalname == "test_table" and item.callspec.params["deployment"] == "embedded"
    if item.path.parent.name != "conformance" or "entry" not in item.fixturenames:
        return True
    return item.callspec.params["entry"].name in QUICK_ENTRY_POINTS
