"""Short forms of the acceptance scenarios of shards. `python tests sharded` runs the full sizes."""

import signal
import sys
import tempfile
from collections.abc import Iterator
from pathlib import Path

import pytest

from real.campaigns.shards import scenarios
from real.campaigns.shards.fleet import ShardedFleet
from real.elastic.loopback import FAST

pytestmark = pytest.mark.skipif(sys.platform != "linux", reason="only Linux has more than one loopback address")

#: Long timeouts, so that no session expires on a busy machine. An expiry would move more items than expected.
STEADY = {"session_ttl": 300.0, "default_timeout": 60.0}


@pytest.fixture
def directory() -> Iterator[Path]:
    # A short path, for Unix sockets.
    with tempfile.TemporaryDirectory(prefix="coord") as name:
        yield Path(name)


def test_only_the_necessary_items_move_between_forked_workers(directory: Path) -> None:
    servers = "fork", "gunicorn-preload", "gunicorn"
    with ShardedFleet(directory, count=12, workers=[2, 1, 1], servers=servers, options=STEADY) as fleet:
        print(scenarios.start(fleet))
        print(scenarios.join(fleet))
        print(scenarios.remove_workers(fleet, signal.SIGKILL, 1))
        print(scenarios.remove_workers(fleet, signal.SIGTERM, 1))
        fleet.finish()


@pytest.mark.slow
def test_no_overlap_after_a_pause_or_in_a_roll_out_that_changes_count(directory: Path) -> None:
    """The scenarios share a group, because a new elastic group waits at least 10 s before its first lock."""
    arguments = {"servers": ["fork-preload"], "options": {**FAST, "session_ttl": 3.0}, "lock_delay": 0}
    with ShardedFleet(directory, count=6, workers=[1, 1, 1], elastic=True, fenced=True, **arguments) as fleet:
        print(scenarios.start(fleet))
        print(scenarios.pause(fleet, 0))
        print(scenarios.change_count(fleet, 12))
        fleet.finish()
