"""The pytest plugin. Its fixtures give each test its own group. If a test fails, the report shows the group's state.

pytest finds the plugin automatically when `coord` is installed. In a checkout, pass `-p coord.testing.plugin`.
The plugin must not slow down tests that do not use it, so the fixtures import the group lazily.
"""

from __future__ import annotations

import threading
import zlib
from collections.abc import Generator, Iterator
from typing import TYPE_CHECKING, Any

import pytest

from coord._process import frameworks, suite_run

if TYPE_CHECKING:
    from coord._entry_points.node import Node
    from coord.testing.group import Group

_MARKER = (
    "coord(members=3, names=None, options=None, seed=None, loss=0.0, delay=None): configure the coord_group, "
    "coord_node and coord_virtual_group fixtures of a test. The arguments are the same as for coord.testing.Group."
)
_GROUPS: pytest.StashKey[list[Group]] = pytest.StashKey()
_HAS_BEGUN: pytest.StashKey[bool] = pytest.StashKey()


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.getgroup("coord").addoption(
        "--coord-seed",
        type=int,
        default=None,
        metavar="N",
        help="seed for every coord group (default: derived from the test's name). A marker's seed takes precedence.",
    )


@pytest.hookimpl(tryfirst=True)
def pytest_load_initial_conftests(early_config: pytest.Config) -> None:
    _begin_run(early_config)  # before conftest.py or pytest-django imports the application


def pytest_configure(config: pytest.Config) -> None:
    config.addinivalue_line("markers", _MARKER)
    _begin_run(config)  # a conftest.py may have loaded this plugin
    if config.option.basetemp:
        suite_run.set_basetemp(config.option.basetemp)


def _begin_run(config: pytest.Config) -> None:
    """Give the application a temporary group until pytest returns."""
    was_pytest = frameworks.is_pytest
    # If a program runs pytest on another thread, its main thread continues with the real work.
    if _HAS_BEGUN in config.stash or not (was_pytest or threading.current_thread() is threading.main_thread()):
        return
    config.stash[_HAS_BEGUN] = frameworks.is_pytest = True

    def end() -> None:
        frameworks.is_pytest = was_pytest
        suite_run.end()

    config.add_cleanup(end)
    suite_run.begin()


@pytest.hookimpl(hookwrapper=True)
def pytest_runtest_makereport(item: pytest.Item) -> Generator[None, Any]:
    """Add the state of the test's group, with its seed, to the report of a failure."""
    outcome = yield
    report = outcome.get_result()
    if report.failed:
        for group in item.stash.get(_GROUPS, []):
            report.sections.append(("coord", group.describe()))


@pytest.fixture
def coord_group(request: pytest.FixtureRequest) -> Iterator[Group]:
    """Provide a three-member `coord.testing.Group` in real time. It is started before the test and closed after it."""
    yield from _group(request, virtual=False)


@pytest.fixture
def coord_virtual_group(request: pytest.FixtureRequest) -> Iterator[Group]:
    """Provide a three-member `coord.testing.Group` in virtual time, seeded from the test's name. It is started before
    the test and closed after it."""
    yield from _group(request, virtual=True)


@pytest.fixture
def coord_node(request: pytest.FixtureRequest) -> Iterator[Node]:
    """Provide the `coord.Node` of a one-member group in real time. It is started before the test and stopped after
    it."""
    for group in _group(request, virtual=False, names=None, members=1):
        yield group[group.names[0]]


def _group(request: pytest.FixtureRequest, **arguments: Any) -> Iterator[Group]:
    from coord.testing.group import Group

    settings = {"seed": _seed(request), **_marked(request), **arguments}
    with Group(**settings) as group:
        stash = request.node.stash
        stash.setdefault(_GROUPS, []).append(group)
        yield group


def _marked(request: pytest.FixtureRequest) -> dict[str, Any]:
    """Return the merged arguments of the test's `coord` markers. The closest marker takes precedence."""
    settings: dict[str, Any] = {}
    for marker in reversed(list(request.node.iter_markers("coord"))):
        if marker.args:
            raise pytest.UsageError(f"@pytest.mark.coord takes named arguments only, not {marker.args!r}")
        settings |= marker.kwargs
    return settings


def _seed(request: pytest.FixtureRequest) -> int:
    """Return the value of `--coord-seed` if it is set. Otherwise, derive a seed from the test's name.

    The derived seed is the same in every run, regardless of the working directory.
    """
    chosen: int | None = request.config.getoption("--coord-seed")
    if chosen is not None:
        return chosen
    _, _, name = request.node.nodeid.partition("::")
    return zlib.crc32(name.encode())
