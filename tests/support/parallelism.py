"""Distributes the tests among the workers of pytest-xdist, and with `--share` among several runs."""

import os
import re
import zlib
from pathlib import Path

import pytest

from support.checkout import ROOT, TESTS, existing

#: Tests in these paths are long and independent, so they are distributed one by one. The tests of any other file
#: stay together: in `tests/real` they share servers, and elsewhere they are too short to be worth distributing.
_INDEPENDENT = (
    "tests/real/campaigns/test_default_stores.py",
    "tests/real/health/truth/",
    "tests/real/metrics/test_backend_alerts.py",
    "tests/real/promises/",
    "tests/real/released/test_programs.py",
    "tests/real/contrib/serving/test_servers.py",
    "tests/real/upgrade/test_rollback.py",
    "tests/simulated/exhaustive/",
    "tests/simulated/simulation/",
    "tests/simulated/transactions/",
    "tests/simulated/paxos/",
)
#: The tests of the conformance suite share one group for each entry point, so they stay together by entry point.
_CONFORMANCE = "tests/real/conformance/"
existing(*_INDEPENDENT, _CONFORMANCE)
_ENTRY_POINT = re.compile(r"[\[-]on=((?:aio-)?\w+)")


def _scope_of(nodeid: str) -> str:
    """Return a name that is equal for tests that should run in the same process."""
    if nodeid.startswith(_CONFORMANCE) and (entry_point := _ENTRY_POINT.search(nodeid)):
        return _CONFORMANCE + entry_point[1]
    return nodeid if nodeid.startswith(_INDEPENDENT) else nodeid.partition("::")[0]


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption("--share", metavar="K/N", help="divide the tests into N shares, and run only share K (1 to N)")


def pytest_collection_modifyitems(config: pytest.Config, items: list[pytest.Item]) -> None:
    if not (share := config.getoption("share")):
        return
    number, count = map(int, share.split("/"))

    def is_selected(item: pytest.Item) -> bool:
        # With a hash, a test keeps its share when a fix adds other tests between two runs.
        return zlib.crc32(_scope_of(item.nodeid).encode()) % count == number - 1

    config.hook.pytest_deselected(items=[item for item in items if not is_selected(item)])
    items[:] = filter(is_selected, items)


@pytest.hookimpl(optionalhook=True)
def pytest_xdist_auto_num_workers(config: pytest.Config) -> int | None:
    """Use three workers per core if the run includes all of `tests/real`, whose tests mostly wait."""
    everything = {ROOT, TESTS, TESTS / "real"}
    if everything.isdisjoint(Path(config.invocation_params.dir, argument).resolve() for argument in config.args):
        return None
    if config.getoption("depth") == "quick":  # mostly CPU-bound, and each worker has to collect the tests
        return (os.cpu_count() or 1) + 1
    if config.getoption("depth") == "rest":  # CI runs another environment beside it, and waiting tests poll
        return 5 * (os.cpu_count() or 1) // 2
    return 3 * (os.cpu_count() or 1)


@pytest.hookimpl(optionalhook=True)
def pytest_xdist_make_scheduler(config, log):
    """Keep the order of the command line, because the number of tests in a file does not predict its duration."""
    from xdist.scheduler import LoadScopeScheduling

    class Scheduling(LoadScopeScheduling):
        def _split_scope(self, nodeid: str) -> str:
            return _scope_of(nodeid)

    config.option.loadscopereorder = False
    return Scheduling(config, log)
