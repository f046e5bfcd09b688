"""Shares metrics between the processes on a machine, using files in the data directory or in a temporary one.

Each process locks one `metrics-N` file and is its only writer. In a data directory, the file outlives the process, and
the next process to lock it continues from its counts, so the number of files is the peak number of concurrent
processes. `metrics-names` holds the name table. The files are never fsynced, and are valid only until the machine
reboots. A machine crash could leave older values in them, which Prometheus would interpret as a counter reset followed
by a large increase.

They are not memory-mapped, because a full or stalled disk would then kill or freeze the whole application.
"""

import errno
import itertools
import os
import struct
import time
import weakref
import zlib
from collections.abc import Callable, Iterator
from contextlib import closing, suppress
from typing import Any

import msgpack

from coord._consensus.storage.directory import IDENTITY, boot_id
from coord._host.ownership import keep_owner
from coord._platform import file_locks
from coord._platform.clock import clock
from coord._platform.descriptors import Descriptors
from coord._platform.files import NO_ATIME, NO_BLOCK, NO_FOLLOW, read_at, write_at
from coord._platform.temporary import is_own_file, own_directory
from coord.metrics.families import ELECTION
from coord.metrics.names import OTHER, Table

_PREFIX = "metrics-"
_NAMES = f"{_PREFIX}names"
#: A file has two copies of this size. Writes alternate between them, so one stays intact if the writer is killed.
_COPY_BYTES = 128 * 1024
#: A copy starts with a CRC of the rest, its serial number, and the length of the msgpack map that follows.
_CRC, _HEADER = struct.Struct("<I"), struct.Struct("<QI")
#: The CRC also covers the format and the boot id, so copies of another format or boot are ignored.
_FORMAT = b"coord metrics 1"
#: A process that has not updated its metrics for this many seconds is dead or paused, so they are no longer exported.
STALE_SECONDS = 10.0


class MetricsDirectory:
    """The metrics files of one data directory. All methods may raise OSError."""

    def __init__(self, path: str) -> None:
        self.path = path
        self._seed = zlib.crc32(_FORMAT + boot_id())

    def claim(self, is_reusable: Callable[[MetricsFile], bool] = lambda file: True) -> MetricsFile:
        """Lock and return the first file that is not in use by another process, and that `is_reusable` accepts."""
        for number in itertools.count():
            name = f"{_PREFIX}{number}"
            file = self._open(name, os.O_RDWR | os.O_CREAT)
            try:
                with suppress(BlockingIOError):
                    file.lock()
                    if is_reusable(file):
                        return file
            except OSError:
                file.close()
                raise
            file.close()
        raise AssertionError("unreachable")

    def files(self) -> Iterator[MetricsFile]:
        """Yield the metrics file of each current or former process.

        Each file stays open for reading until the next file is yielded.
        """
        for name in os.listdir(self.path):
            if name.startswith(_PREFIX) and name.removeprefix(_PREFIX).isdecimal():
                with suppress(FileNotFoundError), closing(self._open(name, os.O_RDONLY)) as file:
                    yield file

    def names(self) -> Table:
        """Return the table of names."""
        with suppress(FileNotFoundError), closing(self._open(_NAMES, os.O_RDONLY)) as file:
            return file.read()
        return {}

    def elections(self) -> list[tuple[str, float]]:
        """Return the elections that have their own series, each with the time of its last use. Ignores read errors."""
        try:
            names = self.names()
        except OSError:
            return []
        elections = [(label, used) for (kind, label), (_, used) in names.items() if kind == ELECTION]
        return [(label, used) for label, used in elections if label != OTHER and "*" not in label]

    def update(self, change: Callable[[Table], Table]) -> Table:
        """Implement `coord.metrics.names.Store`. Raises BlockingIOError if another process is updating the table."""
        table = self.names()
        if change(table) == table:
            return table
        with closing(self._open(_NAMES, os.O_RDWR | os.O_CREAT)) as file:
            file.lock()
            table = change(file.read())
            file.write(dict(table))
        return table

    def is_scraped(self) -> bool:
        """Return whether a process holds a `ScrapeMark` on the directory, or whether that is unknown."""
        descriptors = Descriptors()
        try:
            fd = descriptors.open(self.path, os.O_RDONLY)
            try:
                file_locks.lock(fd)
                file_locks.unlock(fd)  # a child that C code has just forked shares the lock
            finally:
                descriptors.close(fd)
        except OSError:
            return True
        return False

    def _open(self, name: str, flags: int) -> MetricsFile:
        if flags & os.O_CREAT:
            # A member refuses a directory that has files but no identity, so add none to one that was wiped.
            os.stat(os.path.join(self.path, IDENTITY))
        return MetricsFile(os.path.join(self.path, name), flags, self._seed)


class TemporaryMetricsDirectory(MetricsDirectory):
    """The metrics files in a directory with a predictable name, which another user could have created."""

    def _open(self, name: str, flags: int) -> MetricsFile:
        file = MetricsFile(os.path.join(own_directory(self.path), name), flags, self._seed)
        if not file.is_own():
            file.close()
            raise PermissionError(f"{file.path} is not a private file of this user")
        return file


def is_stale(path: str) -> bool:
    """Return whether a file is missing, or has not been modified for `STALE_SECONDS`. May raise OSError."""
    with suppress(FileNotFoundError):
        return time.time() - os.stat(path).st_mtime > STALE_SECONDS
    return True


class ScrapeMark:
    """Shows the member that this process serves scrapes, until the object is dropped. May raise OSError.

    The mark is a shared lock on the directory, because a scrape must not write to a disk that may be stalled. Windows
    cannot lock a directory, so a member there always behaves as if it were scraped.
    """

    def __init__(self, path: str) -> None:
        self.since = clock()
        self._path, self._pid, descriptors = path, os.getpid(), Descriptors()
        self._fd = descriptors.open(path, os.O_RDONLY)
        weakref.finalize(self, descriptors.close, self._fd).atexit = False
        file_locks.lock(self._fd, shared=True)

    def is_valid(self) -> bool:
        """Return False in a forked child, and if the directory has been replaced."""
        return self._pid == os.getpid() and os.path.samestat(os.fstat(self._fd), os.stat(self._path))


class MetricsFile:
    """An open metrics file, which stores one dict.

    Forked children close the file, so that its lock is released when the owning process exits.
    """

    def __init__(self, path: str, flags: int, seed: int) -> None:
        self.path, self._seed = path, seed
        self._descriptors = Descriptors()
        self._serial = 0
        flags |= NO_FOLLOW | NO_BLOCK
        try:
            # Updating the access time would make a scrape wait for a stalled disk.
            self._fd = self._descriptors.open(path, flags | NO_ATIME)
        except PermissionError:  # only a file's owner may use O_NOATIME
            self._fd = self._descriptors.open(path, flags)
        if flags & os.O_CREAT:
            keep_owner(path, self._fd)

    def lock(self, *, shared: bool = False) -> None:
        """Lock the file until `close`. Raises BlockingIOError if another process holds a conflicting lock."""
        file_locks.lock(self._fd, shared=shared)

    def has_writer(self) -> bool:
        """Return whether the process that claimed this file is alive."""
        try:
            self.lock(shared=True)
        except BlockingIOError:
            return True
        return False

    def is_deleted(self) -> bool:
        return os.fstat(self._fd).st_nlink == 0

    def is_at_path(self) -> bool:
        """Return False if the file has been deleted, or if it or its directory has been moved."""
        with suppress(FileNotFoundError):
            return os.path.samestat(os.fstat(self._fd), os.stat(self.path))
        return False

    def is_own(self) -> bool:
        return is_own_file(self._fd)

    def read(self) -> dict[Any, Any]:
        """Return the newer of the file's two copies of the data. Damaged copies are ignored.

        Return an empty dict if neither copy is intact.
        """
        data = memoryview(read_at(self._fd, 2 * _COPY_BYTES, 0))
        self._serial, body = max(self._parse(data[:_COPY_BYTES]), self._parse(data[_COPY_BYTES:]))
        content: dict[Any, Any] = msgpack.unpackb(body, use_list=False, strict_map_key=False) if body else {}
        return content

    def write(self, content: dict[Any, Any]) -> None:
        """Overwrite the older of the file's two copies with `content`. Call `read` once before the first write."""
        body = msgpack.packb(content)
        data = _HEADER.pack(self._serial + 1, len(body)) + body
        data = _CRC.pack(zlib.crc32(data, self._seed)) + data
        if len(data) > _COPY_BYTES:
            raise OSError(errno.EFBIG, os.strerror(errno.EFBIG), self.path)
        if write_at(self._fd, data, self._serial % 2 * _COPY_BYTES) < len(data):
            raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC), self.path)
        self._serial += 1

    def close(self) -> None:
        self._descriptors.close(self._fd)

    def _parse(self, copy: memoryview) -> tuple[int, bytes]:
        start = _CRC.size + _HEADER.size
        if len(copy) >= start:
            serial, length = _HEADER.unpack_from(copy, _CRC.size)
            if _CRC.unpack_from(copy)[0] == zlib.crc32(copy[_CRC.size : start + length], self._seed):
                return serial, bytes(copy[start : start + length])
        return 0, b""
