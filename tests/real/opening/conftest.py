"""Fixtures for a machine's data directory, and for handles that are stopped after the test."""

from __future__ import annotations

import tempfile
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import pytest

import coord
from coord.opening import Opened

#: Small log segments, because a takeover reads the whole newest segment. Sessions outlast any test, so a busy machine
#: expires none, and code that waits for an expiry fails the test.
SMALL = coord.Options(wal_segment_bytes=64 << 10, session_ttl=300.0, default_timeout=60.0)


@pytest.fixture
def directory() -> Iterator[Path]:
    """A directory with a short path: a Unix socket has about a hundred bytes for it."""
    with tempfile.TemporaryDirectory(prefix="coord") as path:
        yield Path(path)


Opener = Callable[..., Opened]


@pytest.fixture
def opened(directory: Path) -> Iterator[Opener]:
    """Return a function that calls `coord.open` on `directory / "data"`. Each handle stands for one process of a
    machine, because the directory lock treats two handles like two processes."""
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
