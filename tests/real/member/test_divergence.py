"""A member whose state has diverged stops, and the other members continue."""

from collections.abc import Callable

import pytest

import coord
from coord._consensus.machine.records import make_row
from support.node_group import STEADY, Group
from support.waiting import MAX_WAIT, until


def _corrupt(node: coord.Node, key: str, value: bytes) -> None:
    """Change a stored value, as a bug in the state machine or a flipped bit in memory could."""
    loop = node._caller.running_loop()
    store = loop.engine.machine.store

    def change() -> None:
        before = store.row(key)
        assert before is not None
        after = make_row(key.encode(), value, before[1], before, 0, 0)
        store.commit(store.revision, [(key, before, after)], 0)

    loop.call(change, MAX_WAIT)


def _write(node: coord.Node, count: int) -> None:
    for number in range(count):
        node.config.put("count", number)


@pytest.mark.parametrize("diverged_leads", [False, True], ids=["follower", "leader"])
def test_pitfall_52_a_diverged_member_stops_itself(make_group: Callable[..., Group], diverged_leads: bool) -> None:
    group = make_group(snapshot_entries=50)
    group.start()
    leader = group.leader()
    leader.config["key"] = "right"
    diverged = leader if diverged_leads else group.followers()[0]
    _write(leader, 60)
    _corrupt(diverged, "key", b"\xa5wrong")
    assert diverged.config["key"] == "wrong"
    others = [node for node in group.nodes.values() if node is not diverged]

    def stopped() -> bool:
        others[0].config.put("more", 1)
        try:
            diverged.status()
        except coord.StorageError:
            return True
        return False

    until(stopped, "the next comparison of state hashes")
    assert all(node.config.get("key", linearizable=True) == "right" for node in others)
    with pytest.raises(coord.StorageError, match="diverged from the majority"):
        diverged.config.put("key", "worse")
    del group.nodes[diverged.name]
    diverged.stop()


def test_members_with_equal_hashes_keep_running(make_group: Callable[..., Group]) -> None:
    group = make_group(options=STEADY, snapshot_entries=20)
    group.start()
    _write(group.leader(), 100)
    reports = until(
        lambda: [
            found
            for node in group.nodes.values()
            if len(found := max(node._caller.running_loop().engine.machine.hash_reports.items(), default=(0, {}))[1])
            == 3
        ],
        "reports of all three",
    )
    assert all(len(set(found.values())) == 1 for found in reports)
