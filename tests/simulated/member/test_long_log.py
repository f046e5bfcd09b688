"""A member starts from a log of any length without holding it in memory."""

import errno
import tracemalloc

import pytest

import coord
from coord._consensus.storage import recovery
from coord._consensus.storage.extents import StoredBatch
from coord._consensus.storage.wal import WriteAheadLog
from coord._member import snapshots
from coord._member.replica import member_of
from coord.testing import Group

KIB = 1 << 10
VALUE = bytes(60 * KIB)
WRITES = 150
LOG_BYTES = WRITES * len(VALUE)


@pytest.fixture(autouse=True)
def few_segments_loaded(monkeypatch):
    monkeypatch.setattr(recovery, "LOADED_BYTES", 512 * KIB)


def restart(group: Group, name: str) -> int:
    """Restart a member with a small `snapshot_bytes`, and return the peak of the memory allocated meanwhile."""
    group.kill(name)
    simulation = group._runtime.simulation
    simulation.options = {**simulation.options, name: coord.Options(snapshot_bytes=128 * KIB, history_bytes=0)}
    tracemalloc.start()
    try:
        group.restart(name)
        group.wait_converged()
        return tracemalloc.get_traced_memory()[1]
    finally:
        tracemalloc.stop()


def write_long_log(group: Group) -> None:
    for number in range(WRITES):
        group["a"].config["k"] = [number, VALUE]
        if number == 20:
            assert group["a"].lock("held").acquire()
            group["a"].config.put("expires", 1, ttl=3600)


@pytest.mark.parametrize("snapshot_entries", [100, 10_000], ids=["after a snapshot", "without a snapshot"])
def test_a_start_turns_the_older_part_of_a_long_log_into_a_snapshot(snapshot_entries):
    with Group(virtual=True, options=coord.Options(snapshot_entries=snapshot_entries, snapshot_bytes=1 << 40)) as group:
        write_long_log(group)
        assert restart(group, "b") < LOG_BYTES / 3
        member = member_of(group["b"]._caller.loop)
        assert group["b"].config["k"] == [WRITES - 1, VALUE]
        assert member.counters.snapshots_installed == 0
        group.wait_until(lambda: member.storage.log_bytes < LOG_BYTES / 3)
        restart(group, "b")


def test_a_member_that_cannot_write_the_snapshot_loads_the_whole_log(monkeypatch, caplog):
    def no_room(*arguments):
        raise OSError(errno.ENOSPC, "No space left on device")

    with Group(members=1, virtual=True, options=coord.Options(snapshot_bytes=1 << 40)) as group:
        write_long_log(group)
        monkeypatch.setattr(snapshots, "save", no_room)
        restart(group, "a")
        log = member_of(group["a"]._caller.loop).core.log
        assert {type(batch) for batch in log.between(1, log.last_index)}.isdisjoint([StoredBatch])
        assert group["a"].config["k"] == [WRITES - 1, VALUE]
        assert "Loading the whole log" in caplog.text


@pytest.mark.parametrize("saved", [False, True], ids=["all writes are replayed", "the registers have a snapshot"])
def test_a_start_does_not_hold_all_register_writes_in_memory(monkeypatch, saved):
    with Group(members=1, virtual=True) as group:
        with monkeypatch.context() as patch:
            if saved:
                patch.setattr(WriteAheadLog, "compact", lambda *arguments, waiting: None)
            else:
                patch.setattr(WriteAheadLog, "acceptor_backlog", 0)
            group["a"].register("early").set("kept")
            for number in range(WRITES):
                group["a"].register("r").set([number, VALUE])
                group.run(0.02)
        assert restart(group, "a") < LOG_BYTES / 3
        assert [group["a"].register(name).get() for name in ("early", "r")] == ["kept", [WRITES - 1, VALUE]]
