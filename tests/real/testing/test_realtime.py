"""A group in real time uses threads, but no sockets or files."""

import os
import subprocess
import sys
import threading
from collections.abc import Iterator
from concurrent.futures import Future, ThreadPoolExecutor, wait
from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest

import coord
from coord._platform.clock import clock
from coord.testing import QUICK, Group
from support.waiting import MAX_WAIT, until


@pytest.fixture
def group() -> Iterator[Group]:
    with Group() as group:
        yield group


def coord_threads() -> list[str]:
    return [thread.name for thread in threading.enumerate() if thread.name.startswith("coord")]


LEAVES_NOTHING = """
import os, threading
from coord.testing import Group

before = set(os.listdir("/proc/self/fd"))
with Group() as group:
    group["a"].config["k"] = 1
    group["b"].config.watch(callback=lambda event: None)
    assert set(os.listdir("/proc/self/fd")) == before
    assert threading.active_count() > 3
    group.kill("a")
    group.pause("b")
for thread in set(threading.enumerate()) - {threading.current_thread()}:
    thread.join()
"""


@pytest.mark.skipif(not os.path.isdir("/proc/self/fd"), reason="needs /proc")
def test_no_port_no_file_and_no_thread_is_left(tmp_path: Path) -> None:
    """Runs in a subprocess, because leftovers of earlier tests may open or close file descriptors in this one."""
    environment = {**os.environ, "PYTHONPATH": str(Path(coord.__file__).parent.parent)}
    subprocess.run([sys.executable, "-c", LEAVES_NOTHING], cwd=tmp_path, env=environment, timeout=MAX_WAIT, check=True)
    assert list(tmp_path.iterdir()) == []


def test_calls_from_many_threads_while_leaders_die(group: Group) -> None:
    def count(name: str) -> int:
        done = 0
        for _ in range(20):
            # The node of a killed member stays closed, so look up the member's current node each time.
            try:
                group[name].config.update("n", lambda value: value + 1, default=0)
            except coord.ClosedError, coord.OutcomeUnknown:
                continue
            done += 1
        return done

    with ThreadPoolExecutor(3) as pool:
        futures: list[Future[int]] = [pool.submit(count, name) for name in group.names]
        for _ in range(2):
            leader = group.leader()
            group.kill(leader)
            group.restart(leader)
        counted = sum(future.result(MAX_WAIT) for future in futures)
    group.wait_converged()
    assert counted <= group["a"].config["n"] <= 60


def test_a_waiting_call_fails_when_its_node_is_killed(group: Group) -> None:
    leader = group.leader()
    for name in group.names:
        if name != leader.name:
            group.pause(name)
    with ThreadPoolExecutor(2) as pool:
        write: Future[int] = pool.submit(leader.config.put, "k", 1, timeout=10 * MAX_WAIT)
        read: Future[Any] = pool.submit(leader.config.get, "k", linearizable=True, timeout=10 * MAX_WAIT)
        group.wait_until(lambda: leader._caller.running_loop().engine.unanswered, what="the write")
        group.kill(leader)
        with pytest.raises(coord.CoordError, match="killed"):
            write.result(MAX_WAIT)
        with pytest.raises(coord.CoordError, match=r"killed|no answer"):
            read.result(MAX_WAIT)


def test_the_futures_of_a_killed_node_complete(group: Group) -> None:
    follower = group.followers()[0]
    futures = [follower.config.put_async("k", number) for number in range(500)]
    group.kill(follower)
    done = wait(futures, MAX_WAIT)
    assert not done.not_done, f"{len(done.not_done)} futures were forgotten"
    with pytest.raises(coord.ClosedError):
        follower.config.put_async("k", 1)


def test_a_disk_with_a_sync_thread_and_snapshots() -> None:
    options = replace(QUICK, election_timeout=(1.5, 3.0), session_ttl=60.0, fsync="thread", snapshot_entries=10)
    with Group(options=options) as group:
        for number in range(100):
            group["a"].config[f"k{number % 5}"] = number
        group.wait_converged()
        for name in group.names:
            group.kill(name)
        for name in group.names:
            group.restart(name)
        assert group["b"].config.get("k4", linearizable=True) == 99


def test_a_paused_member_runs_no_iteration(group: Group) -> None:
    follower = group.followers()[0]
    group.pause(follower)
    iterations = follower._caller.running_loop().engine.counters.iterations
    group.leader().config["k"] = 1
    assert follower._caller.running_loop().engine.counters.iterations == iterations
    with pytest.raises(coord.Unavailable):
        follower.config.get("k", linearizable=True, timeout=0.05)
    group.resume(follower)
    group.wait_until(lambda: follower.config.get("k") == 1)


def test_close_returns_with_all_members_partitioned_and_calls_waiting() -> None:
    with Group() as group:
        nodes = [group[name] for name in group.names]
        group.leader()
        group.partition(*group.names)
        futures = [node.config.put_async("k", 1, timeout=10 * MAX_WAIT) for node in nodes]
        began = clock()
    assert clock() - began < MAX_WAIT
    for future in futures:
        with pytest.raises(coord.CoordError):
            future.result(MAX_WAIT)
    until(lambda: coord_threads() == [], "the group's threads to end")


def test_twenty_groups_in_a_row() -> None:
    """A fixture may make one for each test."""
    for _ in range(20):
        with Group() as group:
            group["a"].config["k"] = 1
    until(lambda: coord_threads() == [], "the group's threads to end")
