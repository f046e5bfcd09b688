"""Minimal regression tests for bugs that the crash-point runner found."""

from collections.abc import Callable

import pytest

from coord._consensus.raft.messages import HardState, Persist
from coord.testing.memory_disk import MemoryDisk
from pure.storage.log_files import power_cut, segments, used
from support.disk_faults import crash_subsets
from support.storage_builders import appended, batch, fresh_storage, open_storage, put, take_snapshot


def test_a_mark_written_when_idle_is_on_disk_before_a_segment_that_counts_it() -> None:
    """The mark needs no sync of its own, but the next segment's header asserts that all earlier records exist."""
    disk, storage = fresh_storage()
    put(storage, appended(1, 1, 1, size=200))
    storage._log.mark()
    put(storage, appended(2, 2, 1, size=300))
    assert len(segments(disk)) == 2, "the second entry should have started a new segment"
    assert storage.durable() == 2
    recovered = open_storage(power_cut(disk)).recover()
    assert recovered.damage == "", "a power cut, and nothing else, made the log look damaged"
    assert [one.last for one in recovered.batches] == [1, 2]


def test_a_snapshot_seen_only_in_the_page_cache_does_not_replace_the_log() -> None:
    """The process died before the snapshot's name was synced.

    The next start discards the log in favour of the snapshot, so it must first make the name durable, in whatever order
    the file system persists changes.
    """
    disk, storage = fresh_storage()
    put(storage, appended(1, 1, 1), appended(2, 2, 1))
    before_the_sync = stopped_at(disk, "sync_directory", lambda: take_snapshot(storage, 2, 2))
    assert any(name.startswith("snapshot-") for name in before_the_sync.names("/data"))
    found = set()

    def cut_here(kind: str) -> None:
        for survivor in crash_subsets(before_the_sync):
            recovered = open_storage(survivor).recover()
            assert recovered.damage == "", recovered.damage
            found.add((recovered.snapshot is not None, len(recovered.batches)))

    before_the_sync.before = cut_here
    open_storage(before_the_sync).recover()
    assert found == {(False, 2), (True, 0)}, "either the log, or the snapshot in its place"


def test_a_start_after_a_kill_survives_a_crash_at_any_point() -> None:
    """A killed process may also leave log records that were written but not synced."""
    disk, storage = fresh_storage()
    put(storage, appended(1, 1, 1))
    killed = stopped_at(disk, "sync", lambda: put(storage, Persist(2, batches=[appended(2, 2, 1).batches[0]])))
    lengths = set()

    def cut_here(kind: str) -> None:
        for survivor in crash_subsets(killed):
            recovered = open_storage(survivor).recover()
            assert recovered.damage == "", recovered.damage
            lengths.add(len(recovered.batches))

    killed.before = cut_here
    assert len(open_storage(killed).recover().batches) == 2
    assert lengths == {1, 2}, "the entry that was acknowledged, with or without the one that was not"


def test_a_snapshot_taken_while_the_log_waits_for_space_loses_no_queued_write() -> None:
    """A queued write may truncate entries at indexes that a snapshot, finished in the meantime, already covers."""
    disk = MemoryDisk()
    storage = open_storage(disk)
    storage.recover()
    put(storage, *(appended(index, index, index, size=60) for index in (1, 2, 3)))
    put(storage, appended(4, 4, 4, size=60), appended(5, 5, 4, size=60))
    storage._reserve.release()
    disk.capacity = used(disk)
    # Start no retry thread, so that the test decides when the write is retried.
    storage._start_thread = lambda: None
    again = [batch(2, 9, size=500), batch(3, 9, count=8)]
    put(storage, Persist(6, HardState(9), None, 2, again, commit=10))
    assert storage.full and storage.durable() == 5
    disk.capacity = used(disk) + 2000
    for index in (6, 9):
        take_snapshot(storage, index, 9)
    storage.compact(9)
    disk.capacity = None
    storage._write_group([])
    assert storage.durable() == 6 and not storage.full and storage.failure is None
    recovered = open_storage(power_cut(disk)).recover()
    assert not recovered.damage and recovered.snapshot is not None and recovered.snapshot.index == 9


def test_a_full_log_does_not_begin_at_an_entry_that_the_snapshot_replaces() -> None:
    """A pulled snapshot ends where a segment ends, but in another term, and the log has no room to record that."""
    disk = MemoryDisk()
    storage = open_storage(disk)
    storage.recover()
    put(storage, appended(1, 1, 1, size=300), appended(2, 2, 1, size=300))
    take_snapshot(storage, 1, 2)
    storage._reserve.release()
    disk.capacity = used(disk)
    storage.compact(1)
    disk.capacity = None
    assert open_storage(power_cut(disk)).recover().damage == ""


def test_the_snapshot_that_a_full_disk_asks_for_frees_a_segment() -> None:
    disk, storage = fresh_storage()
    put(storage, appended(1, 1, 1, size=300), appended(2, 2, 1, size=300))
    oldest = segments(disk)[0]
    storage._reserve.release()
    wanted = storage.snapshot_wanted
    take_snapshot(storage, wanted, 1)
    storage.compact(wanted)
    assert oldest not in segments(disk)


def test_a_full_disk_compacts_only_after_a_queued_truncation() -> None:
    """The newest snapshot covers entries that replace those on the disk, and their write has not been synced."""
    disk, storage = fresh_storage()
    put(storage, *(appended(index, index, index, size=300) for index in (1, 2, 3, 4)))
    storage.write(Persist(5, HardState(9), None, 2, [batch(2, 9, count=3)], commit=4))
    take_snapshot(storage, 4, 9)
    storage._reserve.release()
    storage.compact(4)
    storage.sync()
    assert storage.durable() == 5 and storage.failure is None
    assert open_storage(power_cut(disk)).recover().damage == ""


class Stopped(BaseException):
    """Simulates the death of the process."""


def stopped_at(disk: MemoryDisk, kind: str, work: Callable[[], object]) -> MemoryDisk:
    """Return the disk after the process was killed before its next operation of `kind`. Unsynced data is intact."""

    def stop_here(now: str) -> None:
        if now == kind:
            raise Stopped

    disk.before = stop_here
    with pytest.raises(Stopped):
        work()
    disk.restart()
    return disk
