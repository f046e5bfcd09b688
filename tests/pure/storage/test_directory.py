"""The identity of a data directory, and its lock against other processes."""

import errno
import os
from pathlib import Path

import pytest

from coord._consensus.storage.directory import DataDirectory, StoredIdentity, is_locked, open_directory, read_identity
from coord._consensus.storage.files import OsFiles
from coord.errors import ConfigurationError, IdentityError, StorageError
from coord.testing.memory_disk import MemoryDisk
from support.disk_faults import crash_states
from support.storage_builders import PATH, counter_mint, fresh_storage, open_data


def open_as(disk: MemoryDisk, *, group: str = "g", name: str = "a", fingerprint: int = 77) -> DataDirectory:
    return open_directory(PATH, group=group, name=name, fingerprint=fingerprint, mint=counter_mint(), files=disk)


def test_formats_an_absent_directory_and_finds_it_again() -> None:
    disk = MemoryDisk()
    directory = open_data(disk)
    assert directory.incarnation != 0
    assert directory.group_number == 0
    identity = directory.identity
    directory.close()
    survivor = next(crash_states(disk))
    again = open_data(survivor, mint=lambda: 4242)
    assert again.identity == identity
    assert identity == StoredIdentity("g", "a", identity.incarnation, 77)


def test_the_group_number_is_kept_durably() -> None:
    disk = MemoryDisk()
    directory = open_data(disk)
    directory.set_group_number(2**64 - 1)
    directory.set_group_number(2**64 - 1)
    assert open_data(next(crash_states(disk))).group_number == 2**64 - 1


def test_the_group_number_changes_in_one_step() -> None:
    disk = MemoryDisk()
    directory = open_data(disk)
    seen = set()

    def crash_here(kind: str) -> None:
        for survivor in crash_states(disk):
            seen.add(open_data(survivor).group_number)

    disk.before = crash_here
    directory.set_group_number(5)
    assert seen == {0, 5}


def test_a_failed_change_leaves_the_old_number() -> None:
    disk = MemoryDisk()
    directory = open_data(disk)
    disk.fail("sync", 1, errno.EIO)
    with pytest.raises(OSError, match="Input/output"):
        directory.set_group_number(5)
    assert directory.group_number == 0
    directory.set_group_number(6)
    assert directory.group_number == 6


def test_other_identities_are_refused() -> None:
    disk = MemoryDisk()
    open_data(disk).close()
    with pytest.raises(IdentityError, match="belongs to group 'g', not 'h'"):
        open_as(disk, group="h")
    with pytest.raises(IdentityError, match="belongs to member 'a', not 'b'"):
        open_as(disk, name="b")
    with pytest.raises(IdentityError, match="with different initial members"):
        open_as(disk, fingerprint=78)
    # A refusal releases the lock.
    open_as(disk).close()


def test_in_use_by_this_process(tmp_path: Path) -> None:
    directory = open_data(OsFiles(), f"{tmp_path}/m")
    with pytest.raises(IdentityError, match=f"in use by this process \\(pid {os.getpid()}\\)"):
        open_data(OsFiles(), f"{tmp_path}/m")
    directory.close()
    open_data(OsFiles(), f"{tmp_path}/m/").close()


def test_is_locked_reports_the_lock_without_keeping_it(tmp_path: Path) -> None:
    path = f"{tmp_path}/m"
    assert not is_locked(path)
    directory = open_data(OsFiles(), path)
    assert is_locked(path)
    directory.close()
    assert not is_locked(path)
    open_data(OsFiles(), path).close()


def test_a_file_in_the_way(tmp_path: Path) -> None:
    (tmp_path / "m").write_text("")
    for path in (f"{tmp_path}/m", f"{tmp_path}/m/deeper"):
        with pytest.raises(ConfigurationError, match="file is in the way"):
            open_data(OsFiles(), path)


@pytest.mark.parametrize("kind", ["make_directory", "lock", "create", "names"])
@pytest.mark.parametrize("error", [errno.EROFS, errno.EACCES])
def test_not_writable(kind: str, error: int) -> None:
    disk = MemoryDisk()
    disk.fail(kind, 1, error)
    with pytest.raises(ConfigurationError, match="Cannot create, read or write data_dir"):
        open_data(disk)
    disk.restart()
    open_data(disk).close()


def test_a_file_system_without_locks() -> None:
    disk = MemoryDisk()
    disk.fail("lock", 1, errno.ENOLCK)
    with pytest.raises(ConfigurationError, match="without file locks"):
        open_data(disk)


def test_a_directory_of_something_else_is_left_alone(tmp_path: Path) -> None:
    (tmp_path / "holiday.jpg").write_text("")
    with pytest.raises(
        ConfigurationError, match="not empty and is not a member's data directory: it contains 'holiday"
    ):
        open_data(OsFiles(), str(tmp_path))
    assert os.listdir(tmp_path) == ["holiday.jpg"]


def test_a_directory_with_only_lost_and_found_counts_as_empty(tmp_path: Path) -> None:
    (tmp_path / "lost+found").mkdir()
    open_data(OsFiles(), str(tmp_path)).close()


def test_data_without_an_identity_is_refused() -> None:
    disk, storage = fresh_storage()
    storage.close()
    disk.unlink(f"{PATH}/identity")
    with pytest.raises(StorageError, match="its identity file is missing"):
        open_data(disk)


def test_every_damaged_identity_is_refused() -> None:
    disk = MemoryDisk()
    open_data(disk).close()
    path = f"{PATH}/identity"
    for offset in range(disk.size(path)):
        disk.flip(path, offset, 0x04)
        with pytest.raises(StorageError, match="is damaged or unreadable"):
            open_data(disk)
        disk.flip(path, offset, 0x04)
    assert read_identity(disk, PATH) is not None
    disk.fail("read", 1, errno.EIO)
    with pytest.raises(StorageError, match="is damaged or unreadable"):
        open_data(disk)


@pytest.mark.parametrize("size", [0, 5, 16, 20])
def test_a_short_identity_is_refused(size: int) -> None:
    disk = MemoryDisk()
    open_data(disk).close()
    data = disk.read(f"{PATH}/identity", 0, 1000)
    disk.unlink(f"{PATH}/identity")
    disk.write(disk.create(f"{PATH}/identity", 0), 0, [data[:size]])
    with pytest.raises(StorageError, match="is damaged or unreadable"):
        open_data(disk)


def test_formatting_survives_a_crash_anywhere() -> None:
    disk = MemoryDisk()
    count = 0

    def crash_here(kind: str) -> None:
        nonlocal count
        for survivor in crash_states(disk):
            count += 1
            open_data(survivor).close()

    disk.before = crash_here
    open_data(disk)
    assert count > 10
