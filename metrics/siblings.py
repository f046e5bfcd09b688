"""Shares metrics between siblings, which are the client processes on a machine that have the same metrics port.

Only one sibling can listen on the port, but the alerts need the leaderships and hook errors of all. Clients have
no data directory, so their metrics files (`coord.metrics.files`) are in a temporary directory that is named after the
port. Unlike the workers of a data directory, each sibling is a node of its own, and its counts end with it.
"""

import hashlib
import os
import socket
import zlib
from collections.abc import Callable, Iterator, Mapping
from contextlib import suppress
from typing import NamedTuple

import msgpack

from coord._logs.logs import Log
from coord._platform.temporary import own_directory, temporary_root, user_id
from coord._text.remedies import for_tmpdir, sentences
from coord.metrics.families import FAMILIES, Key
from coord.metrics.files import MetricsFile, TemporaryMetricsDirectory, is_stale
from coord.metrics.periodic_writer import PeriodicWriter

_log = Log("coord.metrics")

_INTERVAL_SECONDS = 1.0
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
        self._directory = TemporaryMetricsDirectory(os.path.join(temporary_root(), f"coord-metrics-{digest}-files"))
        self._file: MetricsFile | None = None
        #: Set while this process does not have the port.
        self.is_waiting = False
        #: Whether a sibling had the port at the last check, while this process was waiting.
        self.is_served = True

    def siblings(self) -> list[Sibling]:
        """Return the metrics of the other processes. The last counts of a dead process stay until they are stale."""
        if not self.runs_here():
            return []
        found = []
        with suppress(OSError):  # the thread logs the problem
            for file in self._fresh_files():
                if content := file.read():
                    numbers = msgpack.unpackb(zlib.decompress(content["numbers"]), use_list=False, strict_map_key=False)
                    if not file.has_writer():
                        numbers = {key: numbers[key] for key in numbers if key[0] not in _GAUGES}
                    found.append(Sibling(content["group"], content["name"], numbers))
        return [sibling for sibling in found if sibling.name != self.name]

    def _fresh_files(self) -> Iterator[MetricsFile]:
        return (file for file in self._directory.files() if not is_stale(file.path))

    def _warn(self, error: Exception) -> None:
        state = "The metrics port shows only one worker, so alerts may be wrong."
        _log.warning("Cannot share metrics with the other workers: %s. %s", error, sentences(state, for_tmpdir(error)))

    def _finish(self) -> None:
        """Remove this process's file, and the directory if it is then empty."""
        if self._file is not None:
            with suppress(OSError):
                if self._file.is_at_path():
                    os.unlink(self._file.path)
            self._file.close()
            with suppress(OSError):
                os.rmdir(self._directory.path)

    def _write(self) -> None:
        own_directory(self._directory.path, create=True)
        if self._file is not None and not self._file.is_at_path():
            self._file.close()
            self._file = None
        if self._file is None:
            # The last counts of a killed process stay until they are stale, even if it is replaced immediately.
            self._file = self._directory.claim(lambda file: not file.read() or is_stale(file.path))
        numbers, has_port = self.read(), not self.is_waiting
        # Every key repeats the name of its lock, job or election, so many long names would not fit uncompressed.
        compressed = zlib.compress(msgpack.packb(numbers), 1)
        self._file.write({"group": self.group, "name": self.name, "numbers": compressed, "has_port": has_port})
        os.utime(self._file.path)  # Windows may postpone this until the file is closed
        if not has_port:
            self.is_served = any(file.read().get("has_port") for file in self._fresh_files())
