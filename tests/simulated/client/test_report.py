"""The data of the status page: jobs, the connections of a follower, and its size."""

import json
from contextlib import suppress

import pytest

import coord
from coord._features.calls.caller import caller_of
from coord._member.replica import member_of
from coord._reporting import state_report
from coord.testing import Group
from coord.transports.base import DOWN, UP, PeerEvent


@pytest.fixture
def group():
    with Group(members=3, virtual=True) as made:
        yield made


def report_of(node):
    return member_of(caller_of(node).running_loop()).report.build()


def connected(node):
    return {member["name"] for member in report_of(node)["members"] if member["connected"]}


def fail(node, name, key="monday", error="no database"):
    @node.once(name, key=key)
    def job():
        raise OSError(error)

    with suppress(OSError):
        job()


def test_a_follower_reports_its_connections(group, monkeypatch):
    (follower, other), leader = group.followers(), group.leader()
    # The simulated network has no connections, so the test plays the transport.
    replica = member_of(caller_of(follower).running_loop())
    events = replica.peer_monitor
    events.take([PeerEvent(UP, leader.name), PeerEvent(UP, other.name), PeerEvent(DOWN, other.name)])
    assert connected(follower) == {follower.name, leader.name}
    events.take([PeerEvent(UP, other.name)])
    assert connected(follower) == {"a", "b", "c"}
    moved = replica.joining.peers() | {other.name: "tcp://127.0.0.1:7999"}
    monkeypatch.setattr(replica.joining, "peers", lambda: moved)
    replica.joining.connect()
    assert connected(follower) == {follower.name, leader.name}, "the connection led to the old address"


def test_failing_jobs_are_listed_even_if_others_ran_later(group, monkeypatch):
    monkeypatch.setattr(state_report, "ROWS_MAX", 2)
    node = group.leader()
    fail(node, "broken")
    for name in ("older", "newer"):
        node.once(name, key="monday")(lambda: None)()
    found = report_of(node)
    assert found["job_count"] == 3
    assert [(job["name"], job["state"], job["failures"], job["by"], job["error"]) for job in found["jobs"]] == [
        ("broken", "failed", 1, node.name, "OSError('no database')"),
        ("newer", "done", 0, node.name, ""),
    ]


def test_a_report_with_the_longest_names_fits_into_a_frame():
    sizes = dict.fromkeys(("max_batch_bytes", "max_append_bytes", "snapshot_chunk_bytes"), 64 << 10)
    options = coord.Options(max_frame_bytes=128 << 10, max_value_bytes=4096, max_transaction_bytes=16 << 10, **sizes)
    with Group(members=1, virtual=True, options=options) as group:
        node = group.leader()
        for number in range(60):
            # JSON needs six bytes for a control character.
            node.config[f"{number:02}" + "\x01" * 510] = 1
            fail(node, f"{number:02}" + "é" * 99, "k" * 200, "😀" * 200)
        found = report_of(node)
    assert len(json.dumps(found)) < options.max_frame_bytes - 1024
    assert found["job_count"] == 60
    assert found["jobs"] and found["keys"] and found["history"]
