"""Who has led the group: every member says the same, and why."""

from __future__ import annotations

import logging
import time
from collections.abc import Callable

import pytest

import coord
from coord.raft.batch import NOOP, encode_entry, make_batch
from coord.system import logs
from support.node_group import QUICK, STEADY, Group, LabNode
from support.waiting import MAX_WAIT, until


def reigns(coordinator: coord.Coordinator) -> list[tuple[int, str, str]]:
    return [(change.term, change.leader, change.reason) for change in coordinator.cluster.history()]


def test_all_members_know_who_led_and_why_no_more(
    three: Group, leader: LabNode, caplog: pytest.LogCaptureFixture
) -> None:
    caplog.set_level(logging.INFO, "coord.raft")
    began = time.time()
    first = leader.status()
    heir = next(node for node in three.nodes.values() if node is not leader)
    leader.cluster.transfer_leadership(to=heir.name)
    second = until(lambda: three.leader().status())
    three.stop(heir.name)
    third = three.leader().status()
    assert heir.name == second.name != third.name
    for node in three.nodes.values():
        until(lambda node=node: len(reigns(node)) >= 3, "the last leader is known")
        known = reigns(node)
        assert known[0] == (first.term, first.name, ""), "it founded the group"
        assert known[1] == (second.term, heir.name, f"{first.name} handed leadership over")
        # A leader that stops hands over, if it can.
        assert known[2][1] == third.name and known[2][2]
        assert [change.at is not None and began - 60 < change.at <= time.time() for change in node.cluster.history()]
    logs.flush(MAX_WAIT)
    why = (
        f"{heir.name} became leader in term {second.term}, replacing {first.name}: {first.name} handed leadership over"
    )
    said = [record for record in caplog.records if record.getMessage().endswith(why)]
    assert {vars(record)["node"] for record in said} >= set(three.nodes)
    assert {(vars(record)["leader"], vars(record)["term"]) for record in said} == {(heir.name, second.term)}


@pytest.mark.parametrize("three", [QUICK], indirect=True)
def test_a_leader_that_is_silent_is_named(three: Group, leader: LabNode) -> None:
    leader.cut_off()
    other = next(node for node in three.nodes.values() if node is not leader)
    _, (_, heir, reason) = until(lambda: len(known := reigns(other)) == 2 and known)
    assert heir != leader.name
    # Who asked in vain first knows no leader any more.
    assert reason in (f"heard nothing from {leader.name} in time", "heard no leader in time")


def test_a_client_is_told_by_its_home(three: Group, leader: LabNode) -> None:
    with coord.connect(list(three.peers.values()), group="coord", options=QUICK) as client:
        assert reigns(client) == reigns(leader)
        (change,) = client.cluster.history()
        (own,) = leader.cluster.history()
        assert change.at is not None and own.at is not None
        assert abs(change.at - own.at) < MAX_WAIT


def test_what_was_before_its_start_has_no_time(make_group: Callable[..., Group]) -> None:
    group = make_group(durable=True)
    group.start()
    before = group.leader()
    before.cluster.transfer_leadership()
    known = until(lambda: len(reigns(group.leader())) == 2 and reigns(group.leader()))
    group.stop()
    group.start()
    again = group.leader()
    term = again.status().term
    until(lambda: reigns(again) and reigns(again)[-1][0] == term, "the last leader is known")
    history = again.cluster.history()
    # The first had no story to tell: its first entry says who the members are.
    assert reigns(again)[0] == known[1]
    assert history[0].at is None
    assert history[-1].at is not None


def test_a_restarted_follower_knows_who_leads(make_group: Callable[..., Group]) -> None:
    """The entry that told it is in a snapshot by then."""
    group = make_group(durable=True, options=STEADY, snapshot_entries=10)
    group.start()
    leader = group.leader()
    name = next(name for name in group.nodes if name != leader.name)
    for number in range(50):
        leader.config["k"] = number
    until(lambda: group.nodes[name].status().first_index > 20, "a shorter log")
    group.stop(name)
    group.start(name)
    until(lambda: reigns(group.nodes[name]) == [(leader.status().term, leader.name, "")], "it has heard the leader")


@pytest.mark.parametrize("payload", [b"", b"x", b"\xff y", b"a one\ntwo", b"two words here \x1b[31m"])
def test_a_story_that_is_none_is_left_out(alone: coord.Node, payload: bytes) -> None:
    leaders = alone._caller.running_loop().engine.leaders
    before = leaders.known
    batch = make_batch(NOOP, 1 << 40, 1, 0, [encode_entry(payload)], 1)
    leaders.applied(batch)
    assert leaders.known == before or leaders.known[-1].leader == "x"
