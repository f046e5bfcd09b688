"""Real processes under real faults: the series of faults, or every scenario with COORD_FAULTS=all.

`python tests faults` runs every scenario and prints a table. COORD_FAULTS_NETWORK=proxies avoids network namespaces
even where they are permitted.
"""

import os
from pathlib import Path

import pytest

from real.campaigns.command import print_row
from real.campaigns.faults import checker, second_opinion
from real.campaigns.faults.harness import QUICK, Harness
from real.campaigns.faults.scenarios import HEAD, Scenario, reason_to_skip, run, scenarios

ALL = os.environ.get("COORD_FAULTS") == "all"
#: Kills, disk errors and power cuts run by default. The `deployed` campaign covers partitions and pauses.
DEFAULT = "series: processes and disks"
SCENARIOS = [
    pytest.param(one, id=one.name, marks=() if ALL or one.name == DEFAULT else pytest.mark.slow)
    for one in scenarios(quick=not ALL)
]


@pytest.mark.parametrize("one", SCENARIOS)
def test_fault(one: Scenario, tmp_path: Path) -> None:
    if reason := reason_to_skip(one):
        pytest.skip(reason)
    print_row(HEAD, run(one, tmp_path).cells())


@pytest.mark.slow
def test_stale_linearizable_reads_are_detected(tmp_path: Path) -> None:
    """The mutant answers linearizable reads from its own replica. Both checkers must catch it."""
    with Harness(tmp_path, "proxies", **QUICK) as harness:
        for member in harness.members.values():
            member.settings.update(lies=True)
        harness.begin(*harness.names)
        harness.progress(harness.names)
        leader = harness.leads()
        with harness.fault():
            harness.network.isolate(leader)
            harness.progress(harness.others(leader))
        harness.progress(harness.names)
        recorded, everything = harness.finish()
    # The other checks still pass.
    assert checker.check_end(recorded, everything)
    assert checker.check_local_reads(recorded, checker.build_log(recorded))
    with pytest.raises(AssertionError, match=r"after .* was acknowledged"):
        checker.check_all(recorded)
    with pytest.raises(AssertionError, match="not linearizable"):
        second_opinion.check_shared(recorded)
