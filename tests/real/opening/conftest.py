"""Directories for one host's processes, and handles that end with their test."""

from __future__ import annotations

import tempfile
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import pytest

import coord
from coord.opening import Opened

#: A small log: a member that takes over reads all of its newest segment, also what is not written yet. Sessions outlast
#: any test: a busy machine ends none, and whoever waits for the end of one is found.
SMALL = coord.Options(wal_segment_bytes=64 << 10, session_ttl=300.0, default_timeout=60.0)


@pytest.fixture
def directory() -> Iterator[Path]:
    """A directory with a short path: a Unix socket has about a hundred bytes for it."""
    with tempfile.TemporaryDirectory(prefix="coord") as path:
        yield Path(path)


Opener = Callable[..., Opened]


@pytest.fixture
def opened(directory: Path) -> Iterator[Opener]:
    """Opens `data` in the directory, as often as it is called. All of it stands for processes of one host: to the lock
    two handles of one process are as two processes. Arguments: as for `coord.open`."""
    made: list[Opened] = []

    def make(name: str | None = None, **arguments: Any) -> Opened:
        settings = {"data_dir": directory / "data", "options": SMALL, "registry": None, "timeout": 60.0, **arguments}
        one = coord.open(name, **settings)
        assert isinstance(one, Opened)
        made.append(one)
        return one

    yield make
    for one in reversed(made):
        one.stop()
