"""Hooks for conftest.py that distribute the tests among the workers of pytest-xdist."""

from __future__ import annotations

import os
import re
from pathlib import Path

import pytest

from support.checkout import ROOT, TESTS

#: Tests in these paths are long and independent, so they are distributed one by one. The tests of any other file
#: stay together: in `tests/real` they share servers, and elsewhere they are too short to be worth distributing.
_INDEPENDENT = (
    "tests/real/campaigns/test_default_stores.py",
    "tests/real/promises/",
    "tests/real/serving/test_servers.py",
    "tests/real/upgrade/test_rollback.py",
    "tests/simulated/exhaustive/",
    "tests/simulated/simulation/",
    "tests/simulated/commits/",
    "tests/simulated/paxos/",
)
#: The tests of the conformance suite share one group for each entry point, so they stay together by entry point.
_CONFORMANCE = "tests/real/conformance/"
_ENTRY_POINT = re.compile(r"[\[-]on=((?:aio-)?\w+)")


@pytest.hookimpl(optionalhook=True)
def pytest_xdist_auto_num_workers(config: pytest.Config) -> int | None:
    """Use three workers per core if the run includes all of `tests/real`, whose tests mostly wait."""
    everything = {ROOT, TESTS, TESTS / "real"}
    if everything.isdisjoint(Path(config.invocation_params.dir, argument).resolve() for argument in config.args):
        return None
    if config.getoption("depth") == "quick":  # mostly CPU-bound, and each worker has to collect the tests
        return (os.cpu_count() or 1) + 1
    return 3 * (os.cpu_count() or 1)


@pytest.hookimpl(optionalhook=True)
def pytest_xdist_make_scheduler(config, log):
    """Keep the order of the command line, because the number of tests in a file does not predict its duration."""
    from xdist.scheduler import LoadScopeScheduling

    class Scheduling(LoadScopeScheduling):
        def _split_scope(self, nodeid: str) -> str:
            if nodeid.startswith(_CONFORMANCE) and (entry_point := _ENTRY_POINT.search(nodeid)):
                return _CONFORMANCE + entry_point[1]
            return nodeid if nodeid.startswith(_INDEPENDENT) else nodeid.partition("::")[0]

    config.option.loadscopereorder = False
    return Scheduling(config, log)
