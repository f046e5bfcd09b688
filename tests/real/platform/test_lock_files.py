"""A lock file that other processes probe between its creation and its lock."""

import os
from contextlib import closing

import pytest

from coord._host import lock_files
from coord._host.lock_files import LockFile, probe
from coord._platform.file_locks import lock, try_lock

pytestmark = pytest.mark.posix


def test_a_file_that_is_removed_before_its_lock_is_replaced(tmp_path, monkeypatch):
    path = str(tmp_path / "lock")
    slow_probes = []

    def remove_and_lock(descriptor):
        if not slow_probes:
            slow_probes.append(os.open(path, os.O_RDONLY))
            probe(path, remove_if_free=True)
        lock(descriptor)

    monkeypatch.setattr(lock_files, "lock", remove_and_lock)
    with closing(LockFile()) as file:
        file_id = file.acquire(path, os.O_EXCL)
        file.write(b"stamp")
        assert probe(path, remove_if_free=True) == (True, file_id, b"stamp")
        assert not try_lock(slow_probes[0], shared=True), "this probe would remove the replacement"
    assert try_lock(slow_probes[0], shared=True), "the removed file is still open"
    os.close(slow_probes[0])


def test_the_attempts_are_limited(tmp_path, monkeypatch):
    path = str(tmp_path / "lock")
    monkeypatch.setattr(lock_files, "lock", lambda descriptor: os.unlink(path))
    with closing(LockFile()) as file, pytest.raises(FileNotFoundError, match="keep removing"):
        file.acquire(path, 0)
