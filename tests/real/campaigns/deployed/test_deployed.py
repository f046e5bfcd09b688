"""Short runs of the campaign. `python tests deployed` runs it for longer."""

from pathlib import Path

import pytest

from real.campaigns.deployed import injection
from real.campaigns.deployed.campaign import run
from real.campaigns.deployed.injection import FAULTS
from support.namespaces import why_no_namespaces

# The load fills two cores, and its writes do not slow down when the group does. With a fifth of that CPU time, no read
# meets its timeout. Linux also shares the CPU equally among sessions, so the four hosts would starve other tests.
pytestmark = pytest.mark.alone

ONE_OF_EACH_FAMILY = (
    injection.isolate_leader,
    injection.reset_to_leader,
    injection.kill_member_worker,
    injection.pause_leader,
)


@pytest.fixture(autouse=True)
def needs_namespaces() -> None:
    if reason := why_no_namespaces():
        pytest.skip(reason)


def test_a_deployment_survives_a_partition_a_reset_a_kill_and_a_pause(tmp_path: Path) -> None:
    faults = [fault for fault in FAULTS if fault.inject in ONE_OF_EACH_FAMILY]
    print(run(tmp_path, seed=1, seconds=0.0, faults=faults))


@pytest.mark.slow
def test_a_deployment_survives_every_kind_of_fault(tmp_path: Path) -> None:
    print(run(tmp_path, seed=1, seconds=60.0))
