"""A removed member's data is set aside completely, also after a crash, and only the newest copy is kept."""

import errno
import itertools

import pytest

from coord._consensus.storage.directory import DataDirectory, StoredIdentity, open_directory
from coord._consensus.storage.retirement import PREVIOUS, retire, set_aside_if_retired
from coord.errors import StorageError
from coord.testing.memory_disk import MemoryDisk
from support.disk_faults import crash_states

PATH, FINGERPRINT = "/data", 7
DATA = ("acceptor", "pledge", "snapshot-1", "wal-1", "wal-2")
_incarnations = itertools.count(1)


def mint() -> int:
    return next(_incarnations)


def start(disk: MemoryDisk) -> DataDirectory:
    directory = open_directory(PATH, group="g", name="a", fingerprint=FINGERPRINT, mint=mint, files=disk)
    set_aside_if_retired(directory, FINGERPRINT, mint)
    return directory


def run_member(disk: MemoryDisk, content: bytes, *, removed: bool = True) -> StoredIdentity:
    directory = start(disk)
    directory.set_group_number(99, 1234)
    directory.set_has_log()
    for name in (*DATA, "identity.name", "seen-group"):
        directory.write(name, content)
    if removed:
        retire(directory)
    directory.close()
    return directory.identity


def assert_set_aside(disk: MemoryDisk, old: StoredIdentity, content: bytes) -> None:
    new = start(disk).identity
    assert new == StoredIdentity("g", "a", new.incarnation, FINGERPRINT)
    assert new.incarnation != old.incarnation
    names, prefix = set(disk.names(PATH)), f"{PREVIOUS}{old.incarnation:016x}-"
    assert not names & {*DATA}
    assert {"identity.name", "seen-group"} <= names
    assert {name for name in names if name.startswith(PREVIOUS)} == {prefix + name for name in (*DATA, "identity")}
    assert {disk.read(f"{PATH}/{prefix}{name}", 0, 100) for name in DATA} == {content}


def test_a_member_that_was_not_removed_keeps_its_data() -> None:
    disk = MemoryDisk()
    old = run_member(disk, b"one", removed=False)
    assert start(disk).identity == old
    assert {*DATA} <= set(disk.names(PATH))


def test_only_the_data_of_the_last_removed_member_is_kept() -> None:
    disk = MemoryDisk()
    run_member(disk, b"one")
    run_member(disk, b"two")
    assert_set_aside(disk, run_member(disk, b"three"), b"three")


def test_a_crash_at_any_point_is_repaired_by_the_next_start() -> None:
    disk = MemoryDisk()
    run_member(disk, b"one")
    old = run_member(disk, b"two")
    crashed: list[MemoryDisk] = []
    disk.before = lambda kind: crashed.extend(crash_states(disk))
    start(disk)
    assert len(crashed) > 100
    for survivor in crashed:
        assert_set_aside(survivor, old, b"two")


def test_a_leftover_marker_does_not_remove_the_next_member() -> None:
    disk = MemoryDisk()
    run_member(disk, b"one")
    disk.fail("unlink", 1)
    with pytest.raises(StorageError):
        start(disk)
    disk.restart()
    assert "removed" in disk.names(PATH)
    second = run_member(disk, b"two", removed=False)
    assert start(disk).identity == second


def test_a_directory_that_was_recovered_after_its_removal_keeps_its_data() -> None:
    disk = MemoryDisk()
    run_member(disk, b"one")
    directory = open_directory(PATH, group="g", name="a", fingerprint=FINGERPRINT, mint=mint, files=disk)
    directory.set_group_number(100)
    assert not set_aside_if_retired(directory, FINGERPRINT, mint)


def test_a_disk_error_names_the_directory() -> None:
    disk = MemoryDisk()
    run_member(disk, b"one")
    disk.fail("rename", 2, errno.EROFS)
    with pytest.raises(StorageError, match="Cannot archive the removed member's data in data_dir '/data'"):
        start(disk)
