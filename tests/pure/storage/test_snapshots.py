"""Snapshot files: verification before use, retention of the last two, and writing on other threads."""

import errno
import hashlib
import random
import threading
from dataclasses import replace
from types import SimpleNamespace

import pytest

from coord._client.counters import Counters
from coord._consensus.machine import commands
from coord._consensus.machine.history import Difference
from coord._consensus.machine.state_machine import Machine
from coord._consensus.machine.state_snapshot import read_state
from coord._consensus.raft.messages import HardState, Persist
from coord._consensus.storage.disk import DiskStorage
from coord._consensus.storage.snapshots import decode_meta, encode_meta, is_snapshot_name, snapshot_name
from coord._consensus.storage.volatile import VolatileStorage
from coord._member.snapshots import Snapshots, _PulledSnapshot
from coord.errors import StorageError
from coord.options import Options
from coord.testing.memory_disk import MemoryDisk
from coord.testing.realtime import Disk
from support.disk_faults import crash_states
from support.sample_sizes import seeds
from support.storage_builders import (
    PATH,
    appended,
    batch,
    content_of,
    fresh_storage,
    meta_of,
    open_storage,
    put,
    take_snapshot,
)

Either = DiskStorage | VolatileStorage


@pytest.fixture(params=["disk", "volatile"])
def storage(request: pytest.FixtureRequest) -> Either:
    return fresh_storage()[1] if request.param == "disk" else VolatileStorage()


def test_bytes_come_back_in_pieces(storage: Either) -> None:
    take_snapshot(storage, 7, 2)
    content = content_of(7)
    assert storage.read_snapshot(7, 0, 100) + storage.read_snapshot(7, 100, 1000) == content
    assert storage.read_snapshot(7, 300, 10) == b""
    with pytest.raises(FileNotFoundError):
        storage.read_snapshot(8, 0, 10)


def test_the_two_newest_are_kept(storage: Either) -> None:
    for index in (3, 9, 6):
        take_snapshot(storage, index, 1)
    with pytest.raises(FileNotFoundError):
        storage.read_snapshot(3, 0, 10)
    assert storage.read_snapshot(6, 0, 1000) == content_of(6)
    assert storage.read_snapshot(9, 0, 1000) == content_of(9)
    take_snapshot(storage, 4, 1)
    assert storage.read_snapshot(6, 0, 1000) == content_of(6)


def test_volatile_storage_forgets_the_terms_of_compacted_entries() -> None:
    storage = VolatileStorage()
    for term in range(1, 101):
        storage.write(appended(term, term, term))
    storage.compact(98)
    assert [term for _, term in storage._stream._runs] == [99, 100]
    storage.write(Persist(101, truncate_from=99, batches=[batch(99, 101)]))
    assert storage._stream.position == (99, 101)


def test_pitfall_37_a_pull_restarts_after_a_failed_sync() -> None:
    disk, storage = fresh_storage()
    snapshots = Snapshots(
        SimpleNamespace(name="a"), Options(), storage, Machine(), Counters(), lambda task: None, lambda meta: None
    )
    meta = meta_of(7, 1)
    sink, _ = storage.resume_snapshot(meta)
    sink.write_at(0, content_of(7))

    def fail(kind: str) -> None:
        if kind == "sync":
            raise OSError(errno.EIO, "Input/output error")

    disk.before = fail
    snapshots._finish_pull(meta, sink, Machine().store.freeze())
    disk.before = None
    assert storage.resume_snapshot(meta)[1] == 0, "the pull resumes with bytes that may never reach the disk"


def test_two_snapshots_compared_with_the_same_state_give_correct_watch_events() -> None:
    """The second snapshot was pulled before the first one was installed.

    A key that only the first one has was once never reported as deleted. A key in both was reported twice, with a
    revision that never existed.
    """
    source, machine = Machine(), Machine()
    snapshots = Snapshots(
        SimpleNamespace(name="a"),
        Options(),
        VolatileStorage(),
        machine,
        Counters(),
        lambda task: None,
        lambda meta: None,
    )
    present, ready = machine.store.freeze(), []
    source.apply(1, 1, 0, commands.open_session(1, "a", 1, 10**12))
    for index, change in enumerate(
        [
            commands.put(1, 1, 0, "gone", b"x"),
            commands.put(1, 2, 0, "kept", b"x"),
            commands.delete(1, 3, 0, "gone"),
            commands.put(1, 4, 0, "new", b"x"),
        ],
        2,
    ):
        source.apply(index, 1, 0, change)
        if index in (3, 5):
            state = read_state(source.capture().chunks())
            difference = Difference(present, state.store)
            difference.compare(lambda: None)
            meta = replace(meta_of(index, 1), state_hash=source.state_hash)
            ready.append(_PulledSnapshot(meta, state, present, difference))
    told = []
    for each in ready:
        snapshots._ready = each
        snapshots.restore(each.meta)
        while changes := snapshots.changes(1, 0.0):
            told += [(change.kind, change.key, change.revision) for change in changes]
    assert told == [("put", "gone", 2), ("put", "kept", 3), ("delete", "gone", 5), ("put", "new", 5)]


def test_pieces_in_any_order_and_twice(storage: Either) -> None:
    content = content_of(5, 5000)
    pieces = [(at, content[at : at + 128]) for at in range(0, 5000, 128)] * 2
    random.Random(1).shuffle(pieces)
    sink = storage.snapshot_writer(5, 1)
    for offset, data in pieces:
        sink.write_at(offset, data)
    assert sink.finish() == (5000, hashlib.sha256(content).digest())
    storage.save_snapshot(meta_of(5, 1, 5000))
    assert storage.read_snapshot(5, 0, 5000) == content


def test_an_empty_snapshot(storage: Either) -> None:
    sink = storage.snapshot_writer(5, 1)
    assert sink.finish() == (0, hashlib.sha256().digest())
    storage.save_snapshot(meta_of(5, 1, 0))
    assert storage.read_snapshot(5, 0, 10) == b""


def test_a_snapshot_that_does_not_match_its_metadata_is_refused(storage: Either) -> None:
    sink = storage.snapshot_writer(5, 1)
    sink.write_at(0, content_of(5))
    sink.finish()
    with pytest.raises(StorageError):
        storage.save_snapshot(replace(meta_of(5, 1), sha256=bytes(32)))
    with pytest.raises(FileNotFoundError):
        storage.read_snapshot(5, 0, 10)
    with pytest.raises(StorageError):
        storage.save_snapshot(meta_of(6, 1))
    take_snapshot(storage, 5, 1)


def test_a_new_writer_replaces_an_unfinished_one() -> None:
    disk, storage = fresh_storage()
    first = storage.snapshot_writer(5, 1)
    first.write_at(0, b"abandoned")
    take_snapshot(storage, 5, 1)
    with pytest.raises(StorageError, match="abandoned"):
        first.write_at(9, b"x")
    with pytest.raises(StorageError, match="abandoned"):
        first.finish()
    first.abandon()
    assert storage.read_snapshot(5, 0, 1000) == content_of(5)
    assert not [name for name in disk.names(PATH) if name.endswith(".tmp")]


def test_unfinished_snapshots_do_not_pile_up() -> None:
    disk, storage = fresh_storage()
    sinks = [storage.snapshot_writer(index, 1) for index in range(1, 10)]
    assert len([name for name in disk.names(PATH) if name.startswith("snapshot-")]) == 2
    sinks[-1].write_at(0, b"x")
    with pytest.raises(StorageError, match="abandoned"):
        sinks[0].write_at(0, b"x")
    storage.close()
    assert not [name for name in disk.names(PATH) if name.startswith("snapshot-")]


def test_unfinished_snapshots_are_removed_at_start() -> None:
    disk, storage = fresh_storage()
    sink = storage.snapshot_writer(5, 1)
    sink.write_at(0, content_of(5))
    sink.finish()
    disk.restart()
    storage = open_storage(disk)
    assert storage.recover().snapshot is None
    assert not [name for name in disk.names(PATH) if name.endswith(".tmp")]
    with pytest.raises(StorageError):
        storage.save_snapshot(meta_of(5, 1))


@pytest.mark.parametrize("kind", ["create", "write", "sync", "rename", "sync_directory"])
@pytest.mark.parametrize("error", [errno.EIO, errno.ENOSPC])
def test_an_error_gives_the_snapshot_up_and_leaves_the_log_unharmed(kind: str, error: int) -> None:
    hit = 0
    for nth in range(1, 10):
        disk, storage = fresh_storage()
        put(storage, appended(1, 1, 1))
        take_snapshot(storage, 1, 1)
        target = disk.calls[kind] + nth
        disk.fail(kind, nth, error)
        try:
            take_snapshot(storage, 2, 1)
        except OSError:
            hit += 1
        if disk.calls[kind] < target:
            break
        assert storage.failure is None
        put(storage, appended(2, 2, 1))
        assert storage.durable() == 2
        recovered = open_storage(next(crash_states(disk))).recover()
        assert recovered.snapshot in (meta_of(1, 1), meta_of(2, 1))
        assert recovered.damage == ""
    assert hit or (kind, error) == ("write", errno.ENOSPC), (
        "only a write on a full disk may succeed, by releasing the reserve"
    )


def test_a_failed_cleanup_after_a_failed_write_does_not_raise() -> None:
    """The partial file cannot be removed either. This once stopped the member with an internal error."""
    disk, storage = fresh_storage()
    take_snapshot(storage, 3, 1)
    sink, _ = storage.resume_snapshot(meta_of(6, 1))
    disk.fail("write", 1)
    with pytest.raises(OSError, match="Input/output"):
        sink.write_at(0, b"x")
    disk.fail("unlink", 1)
    sink.abandon()
    assert [name for name in disk.names(PATH) if "6" in name], "the partial file should remain"
    take_snapshot(storage, 6, 1)
    assert open_storage(next(crash_states(disk))).recover().snapshot == meta_of(6, 1)


@pytest.mark.parametrize(("kind", "nth"), [("unlink", 1), ("sync_directory", 2)])
def test_a_failure_to_delete_older_snapshots_does_not_fail_the_new_one(kind: str, nth: int) -> None:
    """The new one is already durable. If saving it failed, the caller would refer to an older one that is gone."""
    disk, storage = fresh_storage()
    for index in (3, 6):
        take_snapshot(storage, index, 1)
    disk.fail(kind, nth)
    take_snapshot(storage, 9, 1)
    assert storage.read_snapshot(9, 0, 1000) == content_of(9)
    assert storage.read_snapshot(6, 0, 1000) == content_of(6)
    with pytest.raises(FileNotFoundError):
        storage.read_snapshot(3, 0, 10)


def test_an_old_snapshot_that_an_earlier_process_left_behind_is_deleted() -> None:
    disk, storage = fresh_storage()
    for index in (3, 6):
        take_snapshot(storage, index, 1)
    disk.fail("unlink", 1)
    take_snapshot(storage, 9, 1)
    disk = next(crash_states(disk))
    assert snapshot_name(3) in disk.names(PATH)
    storage = open_storage(disk)
    storage.recover()
    take_snapshot(storage, 12, 1)
    assert list(filter(is_snapshot_name, disk.names(PATH))) == [snapshot_name(9), snapshot_name(12)]


def test_every_flipped_bit_is_detected() -> None:
    disk, storage = fresh_storage()
    put(storage, *(appended(index, index, 1) for index in range(1, 4)))
    take_snapshot(storage, 1, 1)
    take_snapshot(storage, 3, 1)
    path = f"{PATH}/snapshot-{3:020d}"
    for offset in range(disk.size(path)):
        survivor = next(crash_states(disk))
        survivor.flip(path, offset, 0x10)
        recovered = open_storage(survivor).recover()
        assert recovered.snapshot == meta_of(1, 1), f"a flip at {offset} went unseen"
        assert recovered.batches == [batch(2, 1), batch(3, 1)]
        assert recovered.damage == ""
        assert len(recovered.notes) == 1


@pytest.mark.parametrize("size", [0, 10, 40, 200])
def test_a_short_file_is_detected(size: int) -> None:
    disk, storage = fresh_storage()
    put(storage, appended(1, 1, 1))
    take_snapshot(storage, 1, 1)
    path = f"{PATH}/snapshot-{1:020d}"
    data = disk.read(path, 0, size)
    disk.unlink(path)
    disk.write(disk.create(path, 0), 0, [data])
    disk.restart()
    recovered = open_storage(disk).recover()
    assert (recovered.snapshot, recovered.batches) == (None, [batch(1, 1)])


def test_a_renamed_file_is_rejected() -> None:
    disk, storage = fresh_storage()
    put(storage, *(appended(index, index, 1) for index in range(1, 4)))
    take_snapshot(storage, 1, 1)
    disk.rename(f"{PATH}/snapshot-{1:020d}", f"{PATH}/snapshot-{3:020d}")
    disk.restart()
    recovered = open_storage(disk).recover()
    assert (recovered.snapshot, len(recovered.batches)) == (None, 3)


def test_snapshots_from_other_threads_while_the_log_is_written() -> None:
    """Two threads take and read snapshots of rising indexes; the log goes on in this one."""
    disk = MemoryDisk()
    storage = open_storage(Disk(disk), segment_bytes=50_000)
    storage.recover()
    errors: list[BaseException] = []

    def snapshots(offset: int) -> None:
        try:
            for index in range(1 + offset, 41, 2):
                try:
                    take_snapshot(storage, index, 1, size=2000)
                    assert storage.read_snapshot(index, 0, 5000) == content_of(index, 2000)
                except FileNotFoundError:
                    continue  # Two newer ones were saved meanwhile.
        except BaseException as error:
            errors.append(error)

    threads = [threading.Thread(target=snapshots, args=(offset,)) for offset in (0, 1)]
    for thread in threads:
        thread.start()
    for index in range(1, 301):
        put(storage, appended(index, index, 1))
    for thread in threads:
        thread.join()
    assert errors == []
    assert storage.failure is None
    recovered = open_storage(next(crash_states(disk)), segment_bytes=50_000).recover()
    assert recovered.snapshot == meta_of(40, 1, 2000)
    assert recovered.batches[-1].last == 300


def test_metadata_round_trips_and_invalid_metadata_is_refused() -> None:
    meta = meta_of(3, 1)
    encoded = encode_meta(meta)
    assert decode_meta(encoded) == meta
    generator = random.Random(3)
    for _ in range(2000):
        mutated = bytearray(encoded)
        for _ in range(generator.randrange(1, 4)):
            mutated[generator.randrange(len(mutated))] = generator.randrange(256)
        try:
            decoded = decode_meta(bytes(mutated[: generator.randrange(1, len(mutated) + 1)]))
        except ValueError:
            continue
        assert type(decoded.index) is int
        assert type(decoded.sha256) is bytes


def test_volatile_storage_is_durable_at_once_and_keeps_nothing() -> None:
    storage = VolatileStorage()
    assert storage.recover().batches == []
    storage.write(Persist(1, HardState(1, "a"), batches=[batch(1, 1)]))
    storage.sync()
    assert storage.durable() == 1
    assert storage.failure is None
    storage.compact(1)
    with pytest.raises(AssertionError):
        storage.write(appended(2, 3, 1))
    storage.close()


# ---------------------------------------------------------------------------------------------------------------------
# Resuming snapshots that are pulled from other members.


def pulled(storage: Either, upto: int, index: int = 5, size: int = 300) -> int:
    """Resume a pull, and store chunks up to byte `upto`. Return how many bytes were already stored."""
    meta, content = meta_of(index, 1, size), content_of(index, size)
    sink, held = storage.resume_snapshot(meta)
    for at in range(held, upto, 40):
        sink.write_at(at, content[at : min(upto, at + 40)])
    return held


def completed(storage: Either, index: int = 5, size: int = 300) -> None:
    meta, content = meta_of(index, 1, size), content_of(index, size)
    sink, held = storage.resume_snapshot(meta)
    if held < size:
        sink.write_at(held, content[held:])
    assert sink.finish() == (meta.size, meta.sha256)
    assert sink.read_at(0, size + 10) == content
    assert sink.read_at(250, 10) == content[250:260]
    storage.save_snapshot(meta)
    assert storage.read_snapshot(index, 0, size) == content


def test_a_pull_resumes_at_its_offset(storage: Either) -> None:
    assert pulled(storage, 120) == 0
    assert pulled(storage, 200) == 120
    completed(storage)


def test_another_snapshot_of_the_same_index_restarts_the_pull(storage: Either) -> None:
    pulled(storage, 120)
    _, held = storage.resume_snapshot(replace(meta_of(5, 1), sha256=bytes(32)))
    assert held == 0
    assert pulled(storage, 120) == 0


def test_an_abandoned_pull_is_not_resumed(storage: Either) -> None:
    pulled(storage, 120)
    sink, held = storage.resume_snapshot(meta_of(5, 1))
    assert held == 120
    sink.abandon()
    assert pulled(storage, 40) == 0
    completed(storage)


def parts(disk: MemoryDisk) -> list[str]:
    return [name for name in disk.names(PATH) if name.endswith(".part")]


@pytest.mark.parametrize("gently", [True, False])
def test_a_pull_resumes_after_restarts(gently: bool) -> None:
    disk, storage = fresh_storage()
    for before, upto in ((0, 120), (120, 160), (160, 160), (160, 280)):
        assert pulled(storage, upto) == before
        if gently:
            storage.close()
        disk.restart()
        storage = open_storage(disk)
        storage.recover()
    assert len(parts(disk)) == 3, "an attempt without new bytes must leave no file"
    completed(storage)
    assert parts(disk) == []
    disk.restart()
    assert open_storage(disk).recover().snapshot == meta_of(5, 1)


def test_a_fully_stored_pull_only_needs_finishing() -> None:
    disk, storage = fresh_storage()
    pulled(storage, 300)
    disk.restart()
    storage = open_storage(disk)
    storage.recover()
    assert storage.resume_snapshot(meta_of(5, 1))[1] == 300
    completed(storage)


def test_a_pull_that_was_finished_but_not_saved_is_resumed() -> None:
    disk, storage = fresh_storage()
    pulled(storage, 300)
    storage.resume_snapshot(meta_of(5, 1))[0].finish()
    disk.restart()
    storage = open_storage(disk)
    storage.recover()
    completed(storage)


def test_only_the_newest_pull_is_kept_and_only_while_it_is_needed() -> None:
    disk, storage = fresh_storage()
    pulled(storage, 120, index=5)
    pulled(storage, 120, index=9)
    disk.restart()
    storage = open_storage(disk)
    storage.recover()
    assert [name.split(".")[0] for name in parts(disk)] == ["snapshot-00000000000000000009"]
    assert pulled(storage, 160, index=9) == 120
    disk.restart()
    storage = open_storage(disk)
    storage.recover()
    take_snapshot(storage, 9, 1)
    assert parts(disk) == [], "the member took this snapshot itself"
    pulled(storage, 120, index=12)
    disk.restart()
    storage = open_storage(disk)
    storage.recover()
    assert pulled(storage, 120, index=13) == 0, "a different snapshot must start at offset 0"
    assert [name.split(".")[0] for name in parts(disk)] == ["snapshot-00000000000000000013"]


def test_a_part_after_a_missing_part_is_discarded() -> None:
    disk, storage = fresh_storage()
    for upto in (120, 160, 280):
        pulled(storage, upto)
        disk.restart()
        storage = open_storage(disk)
        storage.recover()
    first, second, third = sorted(parts(disk), key=lambda name: int(name.split(".")[3]))
    disk.unlink(f"{PATH}/{second}")
    storage = open_storage(_restarted(disk))
    storage.recover()
    assert parts(disk) == [first]
    assert pulled(storage, 130) == 120
    assert third not in parts(disk)


def _restarted(disk: MemoryDisk) -> MemoryDisk:
    disk.restart()
    return disk


def test_files_with_similar_names_are_left_alone() -> None:
    disk, storage = fresh_storage()
    pulled(storage, 120)
    (name,) = parts(disk)
    strange = [f"x{name}", name.replace(".0.part", ".00.part"), name.replace(".300.", ".x."), "snapshot-5.part"]
    for other in strange:
        disk.close(disk.create(f"{PATH}/{other}", 0))
    storage = open_storage(_restarted(disk))
    storage.recover()
    assert set(strange) < set(disk.names(PATH))
    assert pulled(storage, 160) == 120


def test_a_pull_damaged_by_power_cuts_is_detected() -> None:
    for seed in seeds(40):
        pull_through_power_cuts(seed)


def pull_through_power_cuts(seed: int) -> None:
    """A pull is not synced, so any bytes may be missing. The hash must match exactly if the content is right."""
    rng = random.Random(seed)
    disk, storage = fresh_storage()
    meta, content = meta_of(5, 1, 3000), content_of(5, 3000)
    for upto in (900, 1800, 2700):
        pulled(storage, upto, size=3000)
        disk = disk.crash(rng, subset=bool(rng.randrange(2)))
        storage = open_storage(disk)
        storage.recover()
    sink, held = storage.resume_snapshot(meta)
    sink.write_at(held, content[held:])
    size, sha256 = sink.finish()
    assert (sha256 == meta.sha256) == (sink.read_at(0, 4000) == content)
    if (size, sha256) != (meta.size, meta.sha256):
        sink.abandon()
        assert parts(disk) == []
        assert pulled(storage, 0, size=3000) == 0
    completed(storage, size=3000)
    assert parts(disk) == []


def test_a_full_disk_fails_a_pull_and_harms_nothing_else() -> None:
    disk, storage = fresh_storage()
    pulled(storage, 120)
    disk.fail("create", 1, errno.ENOSPC)
    with pytest.raises(OSError, match="No space"):
        storage.resume_snapshot(meta_of(6, 1))
    assert pulled(storage, 160) in (0, 120)
    assert storage.failure is None


def test_a_large_snapshot_is_synced_incrementally() -> None:
    """Otherwise the log's next sync would wait for all of it. A pulled snapshot is synced only at its end."""
    disk, storage = fresh_storage()
    piece = bytes(256 << 10)
    pulled = storage.resume_snapshot(meta_of(6, 1, size=20 * len(piece)))[0]
    for sink, least, most in ((storage.snapshot_writer(5, 1), 5, 20), (pulled, 0, 0)):
        before = disk.calls["sync"]
        for number in range(20):
            sink.write_at(number * len(piece), piece)
        assert least <= disk.calls["sync"] - before <= most
