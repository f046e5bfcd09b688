"""The metric values that alerts depend on, read from real members in this process."""

import ctypes
import errno
import os
from collections.abc import Iterator
from contextlib import ExitStack
from pathlib import Path

import pytest

import coord
from coord._member.metric_values import metric_values_of
from real.campaigns.faults.disk import FaultyDisk
from real.campaigns.faults.member import FaultyNode
from support.ports import free_addresses
from support.waiting import MAX_WAIT, until


class SmallDisk(FaultyDisk):
    """A disk that cannot create files while `full` is set. Existing files can still be written."""

    full = False

    def create(self, path: str, size: int) -> int:
        if self.full:
            raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC), path)
        return super().create(path, size)


Members = dict[coord.Node, SmallDisk]


@pytest.fixture
def members(tmp_path: Path) -> Iterator[Members]:
    """Three members, each with its disk."""
    peers = dict(zip("abc", free_addresses(), strict=False))
    found: Members = {}
    with ExitStack() as running:
        for name in peers:
            disk = SmallDisk(str(tmp_path / f"{name}.journal"))
            node = FaultyNode(
                name,
                bind=peers[name],
                peers=peers,
                data_dir=tmp_path / name,
                registry=None,
                options=coord.Options(wal_segment_bytes=256 << 10),
                disk=disk,
                lies=False,
            )
            found[running.enter_context(node)] = disk
        until(lambda: tolerated(found) == 1, "both followers are healthy")
        until(
            lambda: all(node._caller.running_loop().engine.identity.group_number for node in found),
            "every member knows the group's id",
        )
        yield found


def leader(members: Members) -> coord.Node:
    found: coord.Node = until(lambda: next((node for node in members if node.status().role == "leader"), None))
    return found


def tolerated(members: Members) -> float | None:
    """Return how many more members may fail."""
    return metric_values_of(leader(members)._caller.running_loop()).get("failure_tolerance")


@pytest.mark.parametrize("leads", [True, False], ids=["the leader", "a follower"])
def test_a_full_disk_reduces_the_failure_tolerance(members: Members, leads: bool) -> None:
    full = next(node for node in members if (node is leader(members)) == leads)
    other = next(node for node in members if node not in (full, leader(members)))
    members[full].full = True

    def found_out() -> bool:
        other.config.put("k", "x" * 50_000, timeout=MAX_WAIT)
        return tolerated(members) == 0

    until(found_out, "the failure tolerance is 0")
    members[full].full = False
    until(lambda: tolerated(members) == 1, "the failure tolerance is 1 again")


def test_every_member_reports_loop_lag_when_the_application_holds_the_gil(members: Members) -> None:
    ctypes.PyDLL(None).usleep(1_000_000)
    until(
        lambda: all(node._caller.running_loop().engine.counters.loop_lag_max > 0.5 for node in members),
        "every member reports the lag",
    )
