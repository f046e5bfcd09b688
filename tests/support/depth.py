"""The option `--depth`, which splits the tests into those of the README's command and the rest."""

from __future__ import annotations

from pathlib import Path

import pytest

from support.checkout import TESTS

#: The files and directories of the README's command. They must not need root, a server, a second Python, or a module
#: beyond those of `[testenv]` in tox.ini. Together they should take about five minutes on two cores.
QUICK = [
    TESTS / name
    for name in (
        "pure",
        "simulated/api",
        "simulated/member",
        "simulated/other_systems",
        "simulated/remote",
        "simulated/scheduling",
        "simulated/simulation/test_scenarios.py",
        "simulated/simulation/test_simulation.py",
        "simulated/testing",
        "real/aio/test_lock_blocks.py",
        "real/cli/test_one_node.py",
        "real/conformance",
        "real/opening/test_fork.py",
        "real/processes/test_failover.py",
        "real/repository/test_readme.py",
        "real/security/test_connections.py",
    )
]
#: The entry points on which the README's command runs the conformance suite: the forms of `coord.open`.
QUICK_ENTRY_POINTS = ("open", "worker", "helper", "fork", "aio-open")


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption("--depth", choices=("quick", "rest"), help="run only the README's tests, or only the others")


def pytest_configure() -> None:
    if missing := [str(path) for path in QUICK if not path.exists()]:
        raise pytest.UsageError(f"These quick tests do not exist: {missing}. Update QUICK in {__file__}.")


def pytest_ignore_collect(collection_path: Path, config: pytest.Config) -> bool | None:
    """Do not import the other tests in a quick run. That is slow, and needs the optional modules."""
    if config.getoption("depth") != "quick" or _is_listed(collection_path):
        return None
    return None if any(path.is_relative_to(collection_path) for path in QUICK) else True


def pytest_collection_modifyitems(config: pytest.Config, items: list[pytest.Item]) -> None:
    if depth := config.getoption("depth"):
        listed = set(filter(_is_listed, {item.path for item in items}))
        by_depth: dict[str, list[pytest.Item]] = {"quick": [], "rest": []}
        for item in items:
            by_depth["quick" if item.path in listed and _has_quick_entry_point(item) else "rest"].append(item)
        items[:] = by_depth.pop(depth)
        (others,) = by_depth.values()
        config.hook.pytest_deselected(items=others)


def _is_listed(path: Path) -> bool:
    return any(path.is_relative_to(quick) for quick in QUICK)


def _has_quick_entry_point(item: pytest.Item) -> bool:
    if item.path.parent.name != "conformance" or "entry" not in item.fixturenames:
        return True
    return item.callspec.params["entry"].name in QUICK_ENTRY_POINTS
