"""Minimal regression tests for bugs that the membership campaigns found."""

import tempfile
import threading

import pytest

import coord
from coord._consensus.raft.progress import REPLICATE
from coord._consensus.raft.roles import LEADER
from coord._features.calls.member_view import _membership_timeout_error
from coord._logs import logs
from coord._logs.logs import Log
from coord._member.membership_requests import MembershipRequest
from coord._platform.clock import clock
from support.raft_cluster import Cluster
from support.waiting import MAX_WAIT


def test_a_follower_whose_disk_takes_longer_than_a_heartbeat_is_probed_once_and_then_replicated_to() -> None:
    """The bug: each heartbeat response during a sync caused a new probe, which invalidated the previous probe.

    The leader never started to pipeline entries, and a learner with such a disk never became a voter.
    """
    cluster = Cluster("a", "b", "c")
    leader = cluster.elect("a")
    cluster.crash("c")
    leader.propose("1")
    cluster.run(1.0)
    cluster.restart("c")
    slow, heartbeat = cluster["c"], leader.core.settings.heartbeat
    slow.hold_disk = True
    # Each sync takes two and a half heartbeats. Entries written during a sync wait for the next sync.
    for number in range(20):
        begun = len(slow.disk.unsynced)
        for _ in range(5):
            leader.propose(str(number))
            cluster.run(heartbeat / 2)
        slow.sync(begun)
        cluster.settle()
    assert leader.core.role == LEADER
    assert leader.core.leading.progress["c"].state == REPLICATE


def test_a_membership_request_that_times_out_on_the_leader_reports_the_reason() -> None:
    """The bug: the error reported an unreachable leader instead."""
    request = MembershipRequest("add", "d", "ipc://d", False, False, print)
    assert isinstance(_membership_timeout_error(request, None), coord.Unavailable)
    request.reason = "another change is in progress: b leaves"
    said = _membership_timeout_error(request, "a")
    assert isinstance(said, coord.MembershipError) and "another change is in progress" in str(said), repr(said)


def test_a_lost_probe_is_still_sent_again() -> None:
    cluster = Cluster("a", "b", "c")
    leader = cluster.elect("a")
    cluster.partition("c")
    leader.propose("1")
    leader.core.leading.progress["c"].become_probe(leader.core.leading.progress["c"].match + 1)
    cluster.run(1.0)
    cluster.heal()
    cluster.run(1.0)
    assert leader.core.leading.progress["c"].state == REPLICATE
    assert cluster["c"].core.log.last_index == leader.core.log.last_index


def test_logging_does_not_wait_for_the_writer_thread_to_start(monkeypatch: pytest.MonkeyPatch) -> None:
    """The bug: with many clients in a process, all loops stalled behind the start of that thread and lost sessions."""

    def never(thread: threading.Thread) -> None:
        raise AssertionError("logging called Thread.start, which waits for the thread")

    monkeypatch.setattr(threading.Thread, "start", never)
    Log("coord.test").warning("said")
    logs.flush(MAX_WAIT)


def test_a_client_of_another_group_is_rejected_immediately() -> None:
    """The bug: the client got the error only after its whole timeout."""
    # A short path: an ipc address has about a hundred bytes.
    with tempfile.TemporaryDirectory(prefix="coord") as directory:
        address = f"ipc://{directory}/a"
        with coord.Node("a", bind=address, peers={"a": address}, data_dir=None, registry=None):
            began = clock()
            with pytest.raises(coord.IdentityError, match="another"):
                coord.connect(address, group="another", timeout=10 * MAX_WAIT)
            assert clock() - began < 5 * MAX_WAIT, "the client waited for its timeout"
