"""A clean stop takes a final snapshot if that is worthwhile, and if it delays or endangers nothing else."""

import errno
from types import SimpleNamespace
from typing import Any

import pytest

from coord._client.counters import Counters
from coord._consensus.machine import commands
from coord._consensus.machine.state_machine import Machine
from coord._consensus.machine.state_snapshot import read_state
from coord._consensus.raft.messages import SnapshotMeta
from coord._consensus.storage.disk import DiskStorage
from coord._consensus.storage.volatile import VolatileStorage
from coord._member import snapshots
from coord._member.replica import Replica
from coord._member.snapshots import Snapshots
from coord.options import Options
from coord.testing.memory_disk import MemoryDisk
from support.disk_faults import crash_states
from support.storage_builders import MEMBERSHIP, PATH, appended, fresh_storage, open_storage, put, take_snapshot
from support.storage_state import reserve_held

ENOUGH = snapshots._LAST_ENTRIES


@pytest.fixture(autouse=True)
def no_snapshot_deadline(monkeypatch: pytest.MonkeyPatch) -> None:
    """Let the final snapshot finish, however busy the machine is."""
    monkeypatch.setattr("coord._member.snapshots._LAST_SECONDS", 1e9)


def stop(
    storage: Any,
    entries: int = ENOUGH,
    keys: int = 10,
    timeout: float = 1e9,
    earlier: int = 0,
    size: int = 9,
    history: int = 0,
) -> Machine:
    """Close a member's storage after `entries` entries. `earlier` is the index of its last snapshot, if any."""
    machine = Machine()
    machine.apply(1, 1, 1, commands.open_session(7, "a", 1, 10))
    for index in range(2, entries + 1):
        machine.apply(index, 1, 1, commands.put(7, index, index - 1, f"k{index % keys}", bytes(size)))
    there = SimpleNamespace(index=earlier) if earlier else None
    core: Any = SimpleNamespace(
        applied=entries,
        snapshot=there,
        log=SimpleNamespace(term_at=lambda index: 1),
        history=SimpleNamespace(at=lambda index: (0, MEMBERSHIP)),
        name="a",
        snapshot_taken=lambda meta: None,
    )
    kept = Snapshots(
        core, Options(history_revisions=history), storage, machine, Counters(), lambda task: None, lambda meta: None
    )
    kept.close(timeout)
    return machine


def found(disk: MemoryDisk) -> tuple[SnapshotMeta | None, DiskStorage]:
    storage = open_storage(disk)
    recovered = storage.recover()
    assert recovered.damage == "" and not [name for name in disk.names(PATH) if name.endswith(".tmp")]
    return recovered.snapshot, storage


def test_the_next_start_has_nothing_to_apply() -> None:
    disk, storage = fresh_storage()
    machine = stop(storage)
    meta, again = found(disk)
    assert meta is not None and meta.index == machine.applied_index == ENOUGH
    assert read_state([again.read_snapshot(meta.index, 0, meta.size)]).digest() == machine.state_hash == meta.state_hash


@pytest.mark.parametrize(
    "why",
    [
        {"entries": ENOUGH - 1},
        {"earlier": 1},
        {"keys": ENOUGH, "size": 200},
        {"timeout": 0.0},
        {"timeout": -3.0},
        {"history": ENOUGH + 1},
    ],
    ids=str,
)
def test_no_snapshot_is_taken_if_it_is_not_worthwhile(why: dict[str, Any]) -> None:
    disk, storage = fresh_storage()
    stop(storage, **why)
    assert found(disk)[0] is None


def test_no_snapshot_is_taken_with_volatile_storage(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(VolatileStorage, "snapshot_writer", None)
    stop(VolatileStorage())


@pytest.mark.parametrize("clients", [{}, {b"route": None}])
def test_no_snapshot_is_taken_while_clients_have_watches_to_resume(clients: dict[bytes, None]) -> None:
    given: list[float] = []
    member: Any = SimpleNamespace(
        service=SimpleNamespace(clients=clients),
        snapshots=SimpleNamespace(close=given.append),
        record_commit=lambda: None,
    )
    Replica.close(member, 3.0)
    assert given == [0.0 if clients else 3.0]


def test_a_snapshot_that_takes_too_long_is_abandoned(monkeypatch: pytest.MonkeyPatch) -> None:
    disk, storage = fresh_storage()
    times = iter([0.0, 0.0, 1.0])
    monkeypatch.setattr(snapshots, "time", SimpleNamespace(monotonic=lambda: next(times)))
    stop(storage, timeout=1.8)
    assert found(disk)[0] is None


@pytest.mark.parametrize("nth", [1, 2, 3], ids=["content", "header", "description"])
def test_a_full_disk_abandons_the_snapshot_and_keeps_the_reserve(nth: int) -> None:
    disk, storage = fresh_storage()
    put(storage, appended(1, 1, 1))
    disk.fail("write", nth, errno.ENOSPC)
    stop(storage)
    assert reserve_held(storage) and storage.failure is None
    assert found(disk)[0] is None


@pytest.mark.parametrize("kind", ["create", "write", "sync", "rename", "sync_directory", "unlink"])
def test_a_failure_at_any_point_leaves_a_complete_snapshot(kind: str) -> None:
    """One operation fails, and then a power cut may lose everything that was not synced."""
    for nth in range(1, 12):
        disk, storage = fresh_storage()
        put(storage, appended(1, 1, 1))
        take_snapshot(storage, 1, 1)
        calls = disk.calls[kind]
        disk.fail(kind, nth)
        stop(storage, earlier=0)
        for survivor in crash_states(disk):
            meta = open_storage(survivor).recover().snapshot
            assert meta is not None and meta.index in (1, ENOUGH)
        if disk.calls[kind] < calls + nth:
            return
    raise AssertionError("the stop made more calls than the test injects failures for")
