"""Exchanges metrics with siblings that run 0.10.0, during an upgrade or a rollback.

Such a worker neither reads nor writes metrics files. If the port omitted the workers of one release, an election that
one of them leads would fire a false alert. Delete this module once no supported upgrade starts from 0.10.0.
"""

from __future__ import annotations

import os
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path
from typing import Any

import msgpack

from coord._platform import files
from coord._platform.temporary import is_own_file, own_directory
from coord.metrics.files import is_stale

#: Starts the name of a copy, which never counts as a worker of 0.10.0.
_COPY = "copy-"
#: Ends the file name of a process that does not have the port.
_WAITING = "-waiting"


class PreviousSiblings:
    """The directory in which each worker of 0.10.0 keeps its group, its name and its numbers as one msgpack array."""

    def __init__(self, path: str) -> None:
        self._path = path
        self._copy = Path(path, _COPY + os.urandom(8).hex())

    def read(self) -> Iterator[Any]:
        for path in self._workers():
            # The file may have just been removed, or be damaged.
            with suppress(OSError, ValueError, TypeError), files.open_stream(str(path), os.O_RDONLY, "rb") as file:
                if is_own_file(file.fileno()):
                    group, name, numbers = msgpack.unpackb(file.read(), use_list=False, strict_map_key=False)
                    yield group, name, numbers

    def has_port(self) -> bool:
        return any(not path.name.endswith(_WAITING) for path in self._workers())

    def write(self, content: object, *, has_port: bool) -> None:
        """Keep a copy of this process's metrics in the directory, but only while a worker of 0.10.0 uses it."""
        if not self._workers():
            self.remove()
            return
        temporary = self._copy.with_suffix(".tmp")
        with files.open_stream(str(temporary), os.O_WRONLY | os.O_CREAT | os.O_TRUNC, "wb") as file:
            file.write(msgpack.packb(content))
        name = self._copy.name.removesuffix(_WAITING) + ("" if has_port else _WAITING)
        files.replace(str(temporary), os.path.join(self._path, name))
        if name != self._copy.name:
            self._copy.unlink(missing_ok=True)
            self._copy = self._copy.with_name(name)

    def remove(self) -> None:
        """Remove the copy, and the directory if it is then empty."""
        with suppress(OSError):
            own_directory(self._path)
            self._copy.unlink()
            os.rmdir(self._path)

    def _workers(self) -> list[Path]:
        with suppress(OSError):
            paths = Path(own_directory(self._path)).iterdir()
            return [path for path in paths if not (path.name.startswith(_COPY) or path.suffix or is_stale(str(path)))]
        return []
