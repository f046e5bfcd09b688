"""Short forms of the acceptance scenarios. `python tests rollouts` runs the full sizes."""

import random
import sys
import tempfile
from collections.abc import Iterator
from pathlib import Path

import pytest

from real.elastic import acceptance
from real.elastic.loopback import FAST, LoopbackFleet

pytestmark = pytest.mark.skipif(sys.platform != "linux", reason="only Linux has more than one loopback address")


@pytest.fixture
def fleet() -> Iterator[LoopbackFleet]:
    # A short path, for Unix sockets.
    with (
        tempfile.TemporaryDirectory(prefix="coord") as directory,
        LoopbackFleet(Path(directory), options=FAST, workers=1, pace=0.2) as fleet,
    ):
        yield fleet


def test_a_group_survives_a_roll_out(fleet: LoopbackFleet) -> None:
    print(acceptance.start_with_stale_dns(fleet, 3, 2.0, random.Random(1)))
    print(acceptance.roll_out(fleet, 1))


@pytest.mark.slow
def test_one_group_survives_every_scenario(fleet: LoopbackFleet) -> None:
    """The scenarios share a group, because each new group waits at least 10 s before its first lock."""
    rng = random.Random(1)
    print(acceptance.start_with_stale_dns(fleet, 3, 2.0, rng))
    print(acceptance.roll_out(fleet, 1))
    print(acceptance.start_beside_unreachable_group(fleet, 4.0))
    print(acceptance.terminate_all_voters(fleet, 1))
    print(acceptance.kill_voters(fleet, 1, 0.0, rng))
    print(acceptance.scale(fleet, [8, 1, 3]))
    print(acceptance.recreate(fleet, 1))
