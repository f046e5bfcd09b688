"""`cluster.history()`: every member reports the same leaders, and the reason for each change."""

import logging
import time
from collections.abc import Callable

import pytest

import coord
from coord._consensus.raft.batch import NOOP, encode_entry, make_batch
from coord._logs import logs
from support.node_group import QUICK, STEADY, Group, PartitionableNode
from support.waiting import MAX_WAIT, until


def leader_changes(coordinator: coord.Coordinator) -> list[tuple[int, str, str]]:
    return [(change.term, change.leader, change.reason) for change in coordinator.cluster.history()]


def test_all_members_report_each_change_of_leader_and_its_reason(
    three: Group, leader: PartitionableNode, caplog: pytest.LogCaptureFixture
) -> None:
    caplog.set_level(logging.INFO, "coord.raft")
    began = time.time()
    until(lambda: all(map(leader_changes, three.nodes.values())), "all members know the first leader")
    first = leader.status()
    new = next(node for node in three.nodes.values() if node is not leader)
    leader.cluster.transfer_leadership(to=new.name)
    second = until(lambda: three.leader().status())
    three.stop(new.name)
    third = three.leader().status()
    assert new.name == second.name != third.name
    for node in three.nodes.values():
        until(lambda node=node: len(leader_changes(node)) >= 3, "the last leader is known")
        known = leader_changes(node)
        assert known[0] == (first.term, first.name, ""), "the first leader has no reason"
        assert known[1] == (second.term, new.name, f"{first.name} handed leadership over")
        # A leader that stops hands over, if it can.
        assert known[2][1] == third.name and known[2][2]
        assert all(change.at is not None and began - 60 < change.at <= time.time() for change in node.cluster.history())
    logs.flush(MAX_WAIT)
    why = (
        f"{new.name} became Raft leader in term {second.term}, replacing {first.name}: {first.name} handed "
        "leadership over"
    )
    said = [record for record in caplog.records if record.getMessage().endswith(why)]
    assert {vars(record)["node"] for record in said} >= set(three.nodes)
    assert {(vars(record)["leader"], vars(record)["term"]) for record in said} == {(new.name, second.term)}


@pytest.mark.parametrize("three", [QUICK], indirect=True)
def test_the_reason_names_an_unresponsive_leader(three: Group, leader: PartitionableNode) -> None:
    leader.cut_off()
    other = next(node for node in three.nodes.values() if node is not leader)
    _, (_, new, reason) = until(lambda: len(known := leader_changes(other)) == 2 and known)
    assert new != leader.name
    # A member whose first campaign failed no longer knows the previous leader.
    assert reason in (f"heard nothing from {leader.name} in time", "heard no leader in time")


def test_a_client_gets_the_history_from_its_member(three: Group, leader: PartitionableNode) -> None:
    with coord.connect(list(three.peers.values()), group="coord", options=QUICK) as client:
        assert leader_changes(client) == leader_changes(leader)
        (change,) = client.cluster.history()
        (own,) = leader.cluster.history()
        assert change.at is not None and own.at is not None
        assert abs(change.at - own.at) < MAX_WAIT


def test_changes_before_a_restart_have_no_timestamp(make_group: Callable[..., Group]) -> None:
    group = make_group(options=STEADY, durable=True)
    group.start()
    before = group.leader()
    before.cluster.transfer_leadership()
    known = until(lambda: len(leader_changes(group.leader())) == 2 and leader_changes(group.leader()))
    group.stop()
    group.start()
    again = group.leader()
    term = again.status().term
    until(lambda: leader_changes(again) and leader_changes(again)[-1][0] == term, "the last leader is known")
    history = again.cluster.history()
    # The first leader is not listed: its first entry holds the membership instead of a reason.
    assert leader_changes(again)[0] == known[1]
    assert history[0].at is None
    assert history[-1].at is not None


def test_a_restarted_follower_knows_who_leads(make_group: Callable[..., Group]) -> None:
    """The leader's first entry has been compacted into a snapshot."""
    group = make_group(durable=True, options=STEADY, snapshot_entries=10)
    group.start()
    leader = group.leader()
    name = next(name for name in group.nodes if name != leader.name)
    for number in range(50):
        leader.config["k"] = number
    until(lambda: group.nodes[name].status().first_index > 20, "the log to be compacted")
    group.stop(name)
    group.start(name)
    until(
        lambda: leader_changes(group.nodes[name]) == [(leader.status().term, leader.name, "")],
        "the follower to learn of the leader",
    )


@pytest.mark.parametrize("payload", [b"", b"x", b"\xff y", b"a one\ntwo", b"two words here \x1b[31m"])
def test_a_malformed_leader_record_is_ignored(alone: coord.Node, payload: bytes) -> None:
    leaders = alone._caller.running_loop().engine.leaders
    before = leaders.known
    batch = make_batch(NOOP, 1 << 40, 1, 0, [encode_entry(payload)], 1)
    leaders.applied(batch)
    assert leaders.known == before or leaders.known[-1].leader == "x"
