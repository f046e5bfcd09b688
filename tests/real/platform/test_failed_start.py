"""A start that fails after it has opened the log releases the storage, so the next start succeeds."""

import errno
from pathlib import Path

import pytest

import coord
from coord._consensus.storage import position
from support.waiting import MAX_WAIT


def test_a_disk_error_is_reported_and_releases_the_storage(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    def fail(directory: str) -> None:
        raise OSError(errno.EIO, "Input/output error")

    with monkeypatch.context() as patch:
        patch.setattr(position, "adopt", fail)
        with pytest.raises(coord.StorageError, match="Input/output error"):
            coord.Node("a", data_dir=tmp_path, registry=None).start(MAX_WAIT)
    with coord.Node("a", data_dir=tmp_path, registry=None) as node:
        node.config.put("k", 1, timeout=MAX_WAIT)
