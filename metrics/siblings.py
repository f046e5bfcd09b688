"""Shares metrics between siblings, which are the client processes on a machine that have the same metrics port.

Only one sibling can listen on the port, but the alerts need the leaderships and hook errors of all. Clients have
no data directory, so each one copies its metrics to a file in a temporary directory that is named after the port.
"""

from __future__ import annotations

import hashlib
import io
import os
import socket
import time
from collections.abc import Callable, Mapping
from contextlib import suppress
from pathlib import Path
from typing import NamedTuple

import msgpack

from coord._logs.logs import Log
from coord._platform import files, processes
from coord._platform.temporary import is_own_file, own_directory, temporary_root, user_id
from coord.metrics.families import FAMILIES, Key
from coord.metrics.periodic_writer import PeriodicWriter

_log = Log("coord.metrics")

_INTERVAL_SECONDS = 1.0
#: A process that has not updated its metrics for this many seconds is dead or paused, so they are no longer exported.
STALE_SECONDS = 10.0
#: Ends the file name of a process that does not have the port. The content has no room for this, because earlier
#: releases read it too.
_WAITING = "-waiting"
_GAUGES = frozenset(name for name, family in FAMILIES.items() if family.type == "gauge")


class Sibling(NamedTuple):
    """Implements `coord.metrics.collector.MetricsSource` for the file of another process."""

    group: str
    name: str
    numbers: Mapping[Key, float]

    def read(self) -> Mapping[Key, float]:
        return self.numbers


class SiblingSource(PeriodicWriter):
    """Implements `MetricsSource` for this process, and copies its metrics to a file from `start` until `close`."""

    def __init__(self, group: str, name: str, read: Callable[[], Mapping[Key, float]], address: str) -> None:
        super().__init__("coord-metrics", _INTERVAL_SECONDS)
        self.group = group
        self.name = name
        self.read = read
        # Containers with separate ports may share their temporary directory.
        identity = repr((user_id(), socket.gethostname(), address))
        digest = hashlib.sha256(identity.encode()).hexdigest()[:16]
        self._path = Path(temporary_root(), f"coord-metrics-{digest}")
        self._stem = self._file_name = _new_stem()
        #: Set while this process does not have the port.
        self.is_waiting = False
        #: Whether a sibling had the port at the last check, while this process was waiting.
        self.is_served = True
        self._written = b""

    def siblings(self) -> list[Sibling]:
        """Return the metrics of the other processes. The last counts of a dead process stay until they are stale."""
        if not self.runs_here():
            return []
        found = []
        with suppress(OSError):  # the thread logs the problem
            for path in self._directory().iterdir():
                with suppress(OSError, ValueError, TypeError):  # just removed, or damaged
                    if not path.name.startswith(self._stem) and not path.suffix and not _is_stale(path):
                        group, name, numbers = msgpack.unpackb(_read(path), use_list=False, strict_map_key=False)
                        if _has_exited(path):
                            numbers = {key: numbers[key] for key in numbers if key[0] not in _GAUGES}
                        found.append(Sibling(group, name, numbers))
        return found

    def _directory(self, *, create: bool = False) -> Path:
        return Path(own_directory(str(self._path), create=create))

    def _warn(self, error: Exception) -> None:
        _log.warning(
            "Cannot share metrics with the other workers: %s. The metrics port shows only one worker, so "
            "alerts may be wrong. Set TMPDIR to a writable directory.",
            error,
        )

    def _finish(self) -> None:
        """Remove this process's file, and the directory if it is then empty."""
        with suppress(OSError):
            (self._directory() / self._file_name).unlink()
            self._directory().rmdir()

    def _has_serving_sibling(self) -> bool:
        with suppress(OSError):
            for path in self._directory().iterdir():
                with suppress(FileNotFoundError):
                    if not path.name.endswith(_WAITING) and not path.suffix and not _is_stale(path):
                        return True
        return False

    def _write(self) -> None:
        path = self._directory(create=True) / (self._stem + _WAITING if self.is_waiting else self._stem)
        if path.name != self._file_name:
            with suppress(FileNotFoundError):
                files.replace(str(path.with_name(self._file_name)), str(path))
            self._file_name = path.name
        if self.is_waiting:
            self.is_served = self._has_serving_sibling()
        content = msgpack.packb((self.group, self.name, self.read()))
        if not path.exists():
            # Dead processes accumulate only as new ones start.
            for other in path.parent.iterdir():
                with suppress(FileNotFoundError):
                    if _is_stale(other):
                        other.unlink()
        elif content == self._written:
            os.utime(path)
            return
        temporary = path.with_suffix(".tmp")
        temporary.unlink(missing_ok=True)  # an existing file would keep its permissions
        with os.fdopen(files.open_file(str(temporary), os.O_WRONLY | os.O_CREAT | os.O_EXCL), "wb") as file:
            file.write(content)
        files.replace(str(temporary), str(path))
        self._written = content


def _new_stem() -> str:
    """Return a unique file name that includes the identity of this process, if the system provides it."""
    parts = os.urandom(8).hex(), *(processes.this_process() or ())
    return "_".join(map(str, parts)).replace("/", "+")


def _has_exited(path: Path) -> bool:
    """Return whether the writer of a file has definitely exited."""
    try:
        _, host, pid, started = path.name.removesuffix(_WAITING).replace("+", "/").split("_")
        return processes.has_exited(processes.ProcessIdentity(host, int(pid), int(started)))
    except ValueError:  # the name has no identity
        return False


def _read(path: Path) -> bytes:
    with io.FileIO(path, opener=files.open_file) as file:
        if not is_own_file(file.fileno()):
            raise PermissionError(f"{path} is not a private file of this user")
        return file.read()


def _is_stale(path: Path) -> bool:
    return time.time() - path.stat().st_mtime > STALE_SECONDS
