"""The log's files grow with use, and the reserve grows with them."""

import pytest

from coord._consensus.storage import wal
from coord._consensus.storage.disk import DiskStorage
from coord.testing.memory_disk import MemoryDisk
from support.storage_builders import PATH, appended, open_storage, put, take_snapshot
from support.storage_state import reserve_held

MIB = 1 << 20


def started(disk: MemoryDisk, entries: int = 0) -> DiskStorage:
    storage = open_storage(disk, segment_bytes=4 * MIB)
    assert [batch.last for batch in storage.recover().batches] == list(range(1, entries + 1))
    return storage


def fill(storage: DiskStorage, first: int, last: int) -> None:
    """Append entries of almost an eighth of a MiB."""
    for index in range(first, last + 1):
        put(storage, appended(index, index, 1, size=130_000))
        assert storage.durable() == index


def sizes(disk: MemoryDisk, prefix: str) -> list[float]:
    return [disk.size(f"{PATH}/{name}") / MIB for name in disk.names(PATH) if name.startswith(prefix)]


def test_segments_double_up_to_the_limit_and_stay_large_after_a_restart() -> None:
    disk = MemoryDisk()
    storage = started(disk)
    fill(storage, 1, 62)
    for _ in range(2):
        assert sizes(disk, "wal-") == [0.5, 1, 2, 4, 4]
        assert sizes(disk, "reserve") == [4]
        storage.close()
        storage = started(disk, 62)


def test_restarts_do_not_grow_the_directory() -> None:
    disk = MemoryDisk()
    for index in range(10):
        storage = started(disk, index)
        put(storage, appended(1, index + 1, 1))
        storage.close()
    assert disk.used() < 2 * MIB


@pytest.mark.parametrize(("entries", "mib"), [(1, 2), (12, 5)])
def test_full_size_files_of_earlier_releases_shrink_even_on_a_full_disk(entries: int, mib: int) -> None:
    disk = MemoryDisk()
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(wal, "_FIRST_SEGMENT_BYTES", 4 * MIB)
        storage = started(disk)
    fill(storage, 1, entries)
    storage.close()
    disk.capacity = disk.used()
    assert disk.capacity > 8 * MIB
    for _ in range(3):
        started(disk, entries).close()
    assert disk.used() < mib * MIB


@pytest.mark.parametrize("has_snapshot", [False, True])
def test_a_full_disk_continues_in_smaller_segments(has_snapshot: bool) -> None:
    disk = MemoryDisk()
    storage = started(disk)
    fill(storage, 1, 28)
    disk.capacity = disk.used()
    if has_snapshot:
        take_snapshot(storage, 28, 1)
    fill(storage, 29, 42)
    assert not reserve_held(storage)


def test_the_next_segment_is_not_preallocated_in_the_space_of_the_released_reserve() -> None:
    disk = MemoryDisk()
    storage = started(disk)
    fill(storage, 1, 3)
    assert storage._log.needs_next_segment
    disk.capacity = disk.used()
    storage._reserve.release()
    storage._log.prepare()
    take_snapshot(storage, 3, 1, size=MIB // 2)
    assert sizes(disk, "wal-") == [0.5]


def test_a_reserve_that_cannot_grow_is_kept() -> None:
    disk = MemoryDisk()
    storage = started(disk)
    fill(storage, 1, 12)
    disk.capacity = disk.used() + 2 * MIB
    fill(storage, 13, 13)
    assert reserve_held(storage)
    assert sizes(disk, "reserve") == [1]
