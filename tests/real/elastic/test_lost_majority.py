"""The short form of the scenario `majority` of `python tests rollouts`."""

import sys
import tempfile
from pathlib import Path

import pytest

from real.elastic import acceptance
from real.elastic.loopback import FAST, LoopbackFleet

pytestmark = pytest.mark.skipif(sys.platform != "linux", reason="only Linux has more than one loopback address")


@pytest.mark.slow
def test_two_survivors_recover_with_their_workers_running() -> None:
    options = {**FAST, "election_timeout": (0.5, 0.8), "disk_stall_timeout": 0.5}  # recovery starts after 16 s
    with (
        tempfile.TemporaryDirectory(prefix="coord") as directory,
        LoopbackFleet(Path(directory), options=options, pace=0.2, on_majority_lost="recover") as fleet,
    ):
        print(acceptance.recover_majority(fleet, replicas=4))
