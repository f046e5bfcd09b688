"""How pytest-xdist shares the tests among its processes: the hooks for conftest.py."""

from __future__ import annotations

import os
import re
from pathlib import Path

import pytest

from support.checkout import ROOT, TESTS

#: Below these folders single tests take long, and share nothing. The tests of any other file stay together: in
#: `tests/real` they share what they have started, and elsewhere they are too quick to be handed out one by one.
_APART = (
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
    """Twice as many as there are processors where all real processes are run: most of those tests wait."""
    everything = {ROOT, TESTS, TESTS / "real"}
    if everything.isdisjoint(Path(config.invocation_params.dir, argument).resolve() for argument in config.args):
        return None
    return 2 * (os.cpu_count() or 1)


@pytest.hookimpl(optionalhook=True)
def pytest_xdist_make_scheduler(config, log):
    """File by file, and test by test where one takes long; all in the order in which they were named, since how many
    tests a file has says little of how long they take."""
    from xdist.scheduler import LoadScopeScheduling

    class Scheduling(LoadScopeScheduling):
        def _split_scope(self, nodeid: str) -> str:
            if nodeid.startswith(_CONFORMANCE) and (entry_point := _ENTRY_POINT.search(nodeid)):
                return _CONFORMANCE + entry_point[1]
            return nodeid if nodeid.startswith(_APART) else nodeid.partition("::")[0]

    config.option.loadscopereorder = False
    return Scheduling(config, log)
