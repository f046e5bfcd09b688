"""Synced appends to a preallocated file on a real disk."""

import random

import pytest

from coord._consensus.storage import files
from coord._consensus.storage.files import OsFiles

CHUNK = files._CHUNK_BYTES


@pytest.mark.parametrize("size", [2 * CHUNK, 2 * CHUNK + 1000])
def test_padding_changes_neither_content_nor_size(tmp_path, size):
    disk, path, content = OsFiles(), tmp_path / "segment", random.Random(1).randbytes(size)
    handle = disk.create(str(path), size)
    ends = [10, CHUNK - 10, CHUNK, CHUNK + 1, CHUNK + 50, 2 * CHUNK - 10, size - 5, size]
    for start, end in zip([0, *ends], ends, strict=False):
        disk.write_synced(handle, start, [content[start:end]])
        assert path.read_bytes() == content[:end].ljust(size, b"\0")
    disk.close(handle)


def test_only_a_small_append_that_enters_a_chunk_is_padded(tmp_path, monkeypatch):
    disk, written = OsFiles(), []
    handle = disk.create(str(tmp_path / "segment"), 4 * CHUNK)

    def record(descriptor, buffers, offset):
        written.append((offset, offset + sum(map(len, buffers))))

    monkeypatch.setattr("coord._platform.files.write_all", record)
    for offset, size in [(CHUNK - 10, 100), (CHUNK + 90, 100), (2 * CHUNK - 10, 50_000)]:
        disk.write_synced(handle, offset, [b"x" * size])
    disk.close(handle)
    assert written == [(CHUNK - 10, 2 * CHUNK), (CHUNK + 90, CHUNK + 190), (2 * CHUNK - 10, 2 * CHUNK + 49_990)]
