"""The option `--depth`, which splits the tests among the environments of tox.ini. Each test has one depth.

A marker gives the depth of a test, so moving its file changes nothing. setup.cfg describes the markers. Only the suites
in `QUICK_SUITES` need none.
"""

from functools import cache
from pathlib import Path

import pytest

from support.checkout import TESTS, existing
from support.windows import IS_WINDOWS

#: The suites whose tests are quick without a marker. Only the conformance suite has been ported to Windows.
QUICK_SUITES = existing("tests/real/conformance") if IS_WINDOWS else existing("tests/pure", "tests/real/conformance")
#: The entry points on which the README's command runs the conformance suite: the README's own, and the forms of
#: `coord.open` that it does not cover.
QUICK_ENTRY_POINTS = ("from_env", "helper", "fork", "aio-open")
#: The marker of each depth, in order of precedence. A test without any of them has the depth "rest".
MARKERS = {"quick": "ported" if IS_WINDOWS else "quick", "alone": "alone"}


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption("--depth", choices=(*MARKERS, "rest"), help="run only the tests of this tox environment")


def pytest_ignore_collect(collection_path: Path, config: pytest.Config) -> bool | None:
    """Skip the files that do not mention the depth's marker. Importing them is slow, and may need more modules."""
    depth = config.getoption("depth")
    if depth not in MARKERS or collection_path.name == "__init__.py":
        return None
    return None if any(path.is_relative_to(collection_path) for path in _files_of(depth)) else True


def pytest_collection_modifyitems(config: pytest.Config, items: list[pytest.Item]) -> None:
    if depth := config.getoption("depth"):
        config.hook.pytest_deselected(items=[item for item in items if _depth_of(item) != depth])
        items[:] = [item for item in items if _depth_of(item) == depth]


def _depth_of(item: pytest.Item) -> str:
    for depth, marker in MARKERS.items():
        if not (item.get_closest_marker(marker) or _is_in_suite(item.path, depth)):
            continue
        if item.path not in _files_of(depth):
            raise pytest.UsageError(f"No environment would run {item.nodeid}. Write pytest.mark.{marker} in its file.")
        if depth != "quick" or _has_quick_entry_point(item):
            return depth
    return "rest"


@cache
def _files_of(depth: str) -> set[Path]:
    """Return the files that may contain tests of a depth."""
    mention = f"mark.{MARKERS[depth]}".encode()
    return {path for path in TESTS.rglob("test_*.py") if _is_in_suite(path, depth) or mention in path.read_bytes()}


@cache
def _is_in_suite(path: Path, depth: str) -> bool:
    return depth == "quick" and any(path.is_relative_to(suite) for suite in QUICK_SUITES)


def _has_quick_entry_point(item: pytest.Item) -> bool:
    if item.path.name == "test_everyday.py":
        return item.originalname == "test_table" and item.callspec.params["deployment"] == "embedded"
    if item.path.parent.name != "conformance" or "entry" not in item.fixturenames:
        return True
    return item.callspec.params["entry"].name in QUICK_ENTRY_POINTS
