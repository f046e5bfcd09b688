"""Benchmark adapter for filelock, with its defaults. Its locks are the kernel's, and have no token or expiry."""

import contextlib
from collections.abc import AsyncIterator
from pathlib import Path
from typing import Any
from urllib.parse import quote

import filelock

from benchmarks.systems import Client


class FileLockClient(Client):
    def __init__(self, directory: Path) -> None:
        self._directory = directory

    def lock(self, name: str) -> contextlib.AbstractContextManager[object]:
        return filelock.FileLock(self._path(name))

    @contextlib.asynccontextmanager
    async def async_locks(self, names: list[str]) -> AsyncIterator[list[Any]]:
        yield [filelock.AsyncFileLock(self._path(name)) for name in names]

    def _path(self, name: str) -> Path:
        return self._directory / f"{quote(name, safe='')}.lock"


def connect(settings: dict[str, Any], at: str) -> Client:
    return FileLockClient(Path(settings["directory"]))
