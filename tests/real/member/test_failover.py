"""Measures and prints how long writes pause after the loss of the leader, with default options.

Another member writes every 5 ms, and the gap is the longest time between two acknowledgements. The test asserts only
that writes resume. COORD_ROUNDS=20 repeats each kind of failure twenty times.
"""

import os
import statistics
import time
from collections.abc import Callable
from concurrent.futures import Future
from itertools import pairwise
from pathlib import Path
from typing import Any

import pytest

from support.member_processes import Group, MemberProcess
from support.safety import check_states
from support.waiting import MAX_WAIT

pytestmark = pytest.mark.quick

ROUNDS = int(os.environ.get("COORD_ROUNDS", "1"))
EVERY_SECONDS = 0.005
#: The number of writes before and after the leader fails.
STEADY_WRITES = 60


def kill(leader: MemberProcess) -> None:
    leader.kill()


def pause(leader: MemberProcess) -> None:
    leader.pause()


def stop(leader: MemberProcess) -> None:
    leader.call("stop")


def wait_written(member: MemberProcess, key: str, more: int) -> None:
    """Wait until the paced writer has completed `more` further writes."""
    deadline = time.monotonic() + MAX_WAIT
    found = member.call("entry", key=key)
    goal = (found[0] if found else 0) + more
    while found is None or found[0] < goal:
        assert time.monotonic() < deadline, f"writes have stalled:\n{member.tail()}"
        time.sleep(0.02)
        found = member.call("entry", key=key)


def longest_gap(paced: dict[str, Any], since: float) -> float:
    assert paced["errors"] == []
    times: list[float] = paced["acknowledged"]
    return max(later - earlier for earlier, later in pairwise(times) if later > since)


def fail_over(group: Group, way: Callable[[MemberProcess], None], key: str) -> float:
    """Make the leader fail under load, and bring it back. Returns the write gap in seconds."""
    leader = group.leader()
    writer = next(member for member in group.alive if member is not leader)
    paced: Future[Any] = writer.ask("pace", key=key, every=EVERY_SECONDS)
    wait_written(writer, key, STEADY_WRITES)
    since = time.monotonic()
    way(leader)
    wait_written(writer, key, STEADY_WRITES)
    writer.call("rest")
    gap = longest_gap(paced.result(MAX_WAIT), since)
    if way is pause:
        leader.resume()
    else:
        leader.close()
        leader.start()
    return gap


def test_writes_resume_after_the_leader_is_killed_paused_or_stopped(tmp_path: Path) -> None:
    with Group(tmp_path, forked=True) as group:
        for way in (kill, pause, stop):
            gaps = [fail_over(group, way, f"paced/{way.__name__}/{number}") for number in range(ROUNDS)]
            # The former leader has caught up, and all replicas match.
            check_states(group.settled())
            milliseconds = sorted(1000 * gap for gap in gaps)
            print(
                f"{way.__name__} of the leader, {ROUNDS} times: writes stop for "
                f"{statistics.median(milliseconds):.1f} ms, {milliseconds[-1]:.1f} ms at worst"
            )
