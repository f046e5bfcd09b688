"""An example of testing a service that uses coord. Copy this file next to your code, and run pytest.

The first part is the code under test, which would normally be in its own modules. The second part tests how that code
behaves during failures. You can also run the tests with `python test_with_coord.py`.
"""

from __future__ import annotations

import math
import subprocess
import sys
from collections.abc import Callable
from typing import TYPE_CHECKING

import pytest

import coord

if TYPE_CHECKING:
    from coord.testing import Group

# The code under test: a nightly report that only one worker makes, a list of workers, and a limit read on each request.


def make_report(node: coord.Node, day: str, report: Callable[[], None]) -> bool:
    """Make the report for `day`. Return False if another worker has claimed it, or the claim could not be confirmed."""
    try:
        node.config.compare_and_set(f"reports/{day}", node.name, revision=coord.ABSENT)
    except coord.Conflict, coord.Unavailable:
        return False
    except coord.OutcomeUnknown:
        # The claim may have been written, or may still be written later. Skip the report to avoid making it twice.
        return False
    report()
    return True


def sign_on(node: coord.Node) -> None:
    """Register this worker under a key that is deleted when the worker's session ends."""
    node.config.put(f"workers/{node.name}", True, ephemeral=True)


def workers(node: coord.Node) -> list[str]:
    return [key.removeprefix("workers/") for key in node.config.keys("workers/")]


def limit(node: coord.Node) -> int:
    """Return the latest limit. If the group does not respond in time, fall back to this process's local copy."""
    try:
        found: int = node.config.get("limit", 100, timeout=2.0)
    except coord.Unavailable:
        found = node.config.get("limit", 100, max_age=math.inf)
    return found


# Tests in real time, with three nodes that each have their own threads.


def test_a_report_is_made_once_though_leaders_die(coord_group: Group) -> None:
    made: list[str] = []
    for day in ("monday", "tuesday"):
        for name in coord_group.names:
            make_report(coord_group[name], day, lambda day=day: made.append(day))  # type: ignore[misc]
        leader = coord_group.leader()
        coord_group.kill(leader)
        coord_group.restart(leader)
    assert made == ["monday", "tuesday"]


def test_a_worker_that_lost_its_session_is_missed(coord_group: Group) -> None:
    for name in coord_group.names:
        sign_on(coord_group[name])
    coord_group.lose_lock_now("b")
    assert workers(coord_group.leader()) == ["a", "c"]
    sign_on(coord_group["b"])
    coord_group.wait_until(lambda: workers(coord_group["a"]) == ["a", "b", "c"])


# Tests in virtual time: blocking calls take no real time, and the seed makes each run deterministic.


def test_without_a_majority_no_report_is_made(coord_virtual_group: Group) -> None:
    group = coord_virtual_group
    worker = group.leader()
    group.partition(["a"], ["b"], ["c"])
    made: list[str] = []
    assert not make_report(worker, "monday", lambda: made.append("monday"))
    assert group.now > coord.Options().default_timeout
    assert made == []


@pytest.mark.coord(members=5, seed=3)
def test_an_old_limit_is_better_than_none(coord_virtual_group: Group) -> None:
    group = coord_virtual_group
    group["a"].config["limit"] = 200
    group.wait_converged()
    group.partition(["e"])
    group["a"].config["limit"] = 300
    assert limit(group["a"]) == 300
    assert limit(group["e"]) == 200
    group.after(1.0, group.heal)
    assert limit(group["e"]) == 300, "the read should wait for the partition to heal"


if __name__ == "__main__":
    # Use a new process, because pytest must start before coord is imported.
    options = ["-q", "-p", "coord.testing.plugin", "-p", "no:cacheprovider"]
    sys.exit(subprocess.call([sys.executable, "-m", "pytest", *options, __file__]))
