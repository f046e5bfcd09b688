"""The acceptor's writes and snapshot: no crash point loses one that was durable, and no damage goes unnoticed."""

import pytest

from coord._consensus.storage import records
from support.disk_faults import content_hash, crash_subsets
from support.storage_builders import PATH, appended, fresh_storage, open_storage, take_snapshot
from support.storage_state import segment_count

PIECES = [b"%0100d" % number for number in range(1, 13)]


def work(storage):
    for number, piece in enumerate(PIECES, 1):
        storage.write(appended(number, number, 1))
        storage.write_acceptor(number, piece)
        storage.sync()
        if number % 5 == 0:
            storage.save_acceptor(number, PIECES[:number])
        if number % 2 == 0:
            take_snapshot(storage, number, 1, 20)
            storage.compact(number)


def test_every_crash_point():
    disk, storage = fresh_storage()
    seen = set()

    def crash(kind):
        for survivor in crash_subsets(disk, torn_step=150):
            if (mark := (content_hash(survivor), storage.acceptor_durable)) not in seen:
                seen.add(mark)
                found = (again := open_storage(survivor)).recover()
                assert (found.damage, found.acceptor) == ("", PIECES[: again.acceptor_durable])
                assert again.acceptor_durable >= storage.acceptor_durable

    disk.before = crash
    work(storage)
    assert len(seen) > 100
    assert segment_count(storage) <= 3


def test_one_sync_for_entries_and_promises():
    disk, storage = fresh_storage(1 << 20)
    storage.write_acceptor(1, b"first")
    storage.sync()
    disk.before = (calls := []).append
    storage.write(appended(1, 1, 1))
    storage.write_acceptor(2, b"second")
    storage.sync()
    assert (calls.count("sync"), storage.durable(), storage.acceptor_durable) == (1, 1, 2)
    heads = [disk.read(f"{PATH}/{name}", 0, 100) for name in disk.names(PATH) if name.startswith("wal-")]
    assert [records.read_segment_header(head).version for head in heads] == [1, 2]


@pytest.mark.parametrize("spoil", [None, lambda data: data[:-9], lambda data: data[:30] + b"x" + data[31:]])
def test_a_missing_or_damaged_acceptor_snapshot_is_reported(spoil):
    disk, storage = fresh_storage()
    work(storage)
    storage.close()
    data = disk.read(f"{PATH}/acceptor", 0, 1 << 20)
    disk.unlink(f"{PATH}/acceptor")
    if spoil:
        disk.write(disk.create(f"{PATH}/acceptor", 0), 0, [spoil(data)])
    assert open_storage(disk).recover().damage.startswith("acceptor: ")
