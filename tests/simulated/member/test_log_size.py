"""The log, in memory and on disk, stays proportional to the state, however large the written values are."""

import pytest

import coord
from coord._member.replica import Replica, member_of
from coord.testing import Group

KIB = 1 << 10
VALUE = bytes(30 * KIB)
SNAPSHOT_BYTES = 128 * KIB
OPTIONS = coord.Options(snapshot_bytes=SNAPSHOT_BYTES)


def member(node: coord.Node) -> Replica:
    return member_of(node._caller.loop)


def overwrite(group: Group, times: int) -> None:
    for _ in range(times):
        group.leader().config["k"] = VALUE
        group.run(0.02)


def test_large_values_trigger_snapshots_at_the_same_indexes_on_all_members():
    with Group(virtual=True, options=OPTIONS) as group:
        overwrite(group, 100)
        group.run(1)
        members = [member(node) for node in group.running]
        assert max(one.core.log.bytes for one in members) < 3 * SNAPSHOT_BYTES
        assert max(one.storage.log_bytes for one in members) < 6 * SNAPSHOT_BYTES
        assert len({(one.core.snapshot.index, one.core.snapshot.sha256) for one in members}) == 1


def test_a_dead_follower_does_not_hold_the_log_back_and_catches_up():
    with Group(virtual=True, options=OPTIONS) as group:
        name = group.followers()[0].name
        group.kill(name)
        overwrite(group, 60)
        assert member(group.leader()).core.log.bytes < 3 * SNAPSHOT_BYTES
        group.restart(name)
        overwrite(group, 40)
        group.wait_converged()
        assert member(group[name]).counters.snapshots_installed
        assert member(group[name]).core.snapshot.index == member(group.leader()).core.snapshot.index


def test_a_large_state_is_snapshotted_only_after_as_many_bytes_of_log():
    with Group(members=1, virtual=True, options=OPTIONS) as group:
        for number in range(40):
            group["a"].config[f"large/{number}"] = VALUE
        group.run(1)
        before = member(group["a"]).counters.snapshots_taken
        overwrite(group, 100)
        assert member(group["a"]).counters.snapshots_taken - before in (2, 3)


def test_hashes_are_compared_at_multiples_of_snapshot_entries_whatever_else_triggers_snapshots():
    sizes = {"a": 32 * KIB, "b": 100 * KIB, "c": 1 << 40}
    options = {name: coord.Options(snapshot_entries=20, snapshot_bytes=size) for name, size in sizes.items()}
    with Group(virtual=True, options=options) as group:
        overwrite(group, 80)
        group.run(1)
        reports = member(group["a"]).machine.hash_reports
        assert [sorted(hashes) for hashes in reports.values()] == [["a", "b", "c"]] * 4


@pytest.mark.parametrize("members", [1, 3])
def test_register_writes_alone_do_not_grow_the_log(members):
    with Group(members=members, virtual=True) as group:
        register = group["a"].register("r")
        for _ in range(150):
            register.set(VALUE)
            group.run(0.1)
        assert max(member(node).storage.log_bytes for node in group.running) < 40 * len(VALUE)


def test_register_writes_do_not_snapshot_a_large_state_too_often():
    with Group(virtual=True) as group:
        for number in range(40):
            group["a"].config[f"large/{number}"] = VALUE
        for _ in range(100):
            group["a"].register("r").set(VALUE)
            group.run(0.1)
        assert 1 <= member(group["a"]).counters.snapshots_taken <= 5
