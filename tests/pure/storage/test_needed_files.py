"""A storage notices the loss of each file that its next start needs, and survives that loss."""

import pytest

from coord._consensus.storage.needed_files import FileCheck, NeededFile
from coord.testing.memory_disk import MemoryDisk
from pure.storage.log_files import last_segment, segments
from support.storage_builders import PATH, appended, fresh_storage, open_storage, put, take_snapshot


class Stored:
    """A storage with several segments, two snapshots and an acceptor."""

    def __init__(self) -> None:
        self.disk, self.storage = fresh_storage()
        self.check = FileCheck(self.disk, PATH, self.storage.needed_files)
        self.index = 0
        self.storage.write_acceptor(1, b"promise")
        self.storage.sync()
        self.storage.save_acceptor(1, [b"promise"])
        self.compact()
        self.compact()

    def compact(self) -> None:
        for _ in range(12):
            self.index += 1
            put(self.storage, appended(self.index, self.index, 1, size=100))
        take_snapshot(self.storage, self.index, 1)
        self.storage.compact(self.index)

    def missing(self) -> list[str]:
        return [self.check.find_missing() for _ in range(10)][-1]


def test_each_needed_file_is_missed_until_it_is_back() -> None:
    stored = Stored()
    assert len(segments(stored.disk)) > 2
    for name in ["identity", "acceptor", f"snapshot-{stored.index:020d}", *segments(stored.disk)]:
        stored.disk.rename(f"{PATH}/{name}", f"{PATH}/away")
        assert stored.missing() == [name]
        stored.disk.rename(f"{PATH}/away", f"{PATH}/{name}")
        assert stored.check.find_missing() == []


def test_an_emptied_file_and_a_copy_of_the_open_segment_are_missed() -> None:
    stored = Stored()
    disk = stored.disk
    for path, size in (f"{PATH}/identity", 0), (last_segment(disk), 600):
        disk.unlink(path)
        disk.close(disk.create(path, size))
    assert stored.missing() == ["identity", segments(disk)[-1]]


def test_a_member_outlives_its_log_and_compaction_ends_the_loss() -> None:
    stored = Stored()
    stored.storage._log.prepare()
    names = [name for name in stored.disk.names(PATH) if name.startswith("wal-")]
    assert names[-1].endswith(".tmp")
    for name in names:
        stored.disk.unlink(f"{PATH}/{name}")
    assert stored.missing() == names[:-1]
    for _ in range(3):
        stored.compact()
    assert stored.storage.failure is None
    assert stored.missing() == []
    stored.storage.close()
    assert not open_storage(stored.disk).recover().damage


def test_nothing_is_missed_between_any_two_steps_of_compaction(monkeypatch: pytest.MonkeyPatch) -> None:
    """The thread that changes the files may stall at any point, while the checks continue."""
    stored = Stored()

    def checked(step):
        def run(*arguments):
            result = step(*arguments)
            assert stored.missing() == []
            return result

        return run

    for name in "create", "close", "rename", "unlink":
        monkeypatch.setattr(stored.disk, name, checked(getattr(stored.disk, name)))
    for _ in range(3):
        stored.compact()
    stored.storage.save_acceptor(1, [b"promise"])
    stored.storage.close()


def test_a_file_that_is_deleted_just_after_it_was_listed_is_not_missed() -> None:
    disk = MemoryDisk()
    disk.make_directory(PATH)
    lists = ([NeededFile(f"wal-{number}")] for number in range(3))
    check = FileCheck(disk, PATH, lists.__next__)
    assert [check.find_missing() for _ in range(3)] == [[], [], []]


def test_a_long_log_does_not_make_the_check_longer(monkeypatch: pytest.MonkeyPatch) -> None:
    disk = MemoryDisk()
    paths = []
    monkeypatch.setattr(disk, "size", lambda path: paths.append(path) or 1)
    FileCheck(disk, PATH, lambda: [NeededFile(f"wal-{number}") for number in range(100)]).find_missing()
    assert len(paths) == 2
