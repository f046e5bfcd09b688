"""A disk that fails on demand, and a simulated power cut.

`FaultyDisk` wraps a member's real files. It keeps a journal of writes and syncs outside the data directory. After the
process was killed, `cut_power` discards unsynced data, which the page cache would otherwise preserve.
"""

import contextlib
import errno
import json
import os
import random
import subprocess
import sys
import tempfile
import threading
import time
from collections.abc import Sequence
from dataclasses import dataclass, field
from pathlib import Path

from coord._consensus.storage.files import OsFiles
from support.namespaces import why_not_installed

#: "well": healthy. "full": writes fail with ENOSPC. "torn": a write fails halfway. "rotten": a sync fails. "slow": a
#: sync takes longer. "hanging": a sync blocks until the mode changes.
MODES = ("well", "full", "torn", "rotten", "slow", "hanging")


class FaultyDisk(OsFiles):
    """The real disk, with a mode that any thread may change."""

    def __init__(self, journal: str) -> None:
        super().__init__()
        self._journal = os.open(journal, os.O_WRONLY | os.O_CREAT | os.O_APPEND | os.O_CLOEXEC, 0o600)
        self._mode = "well"
        self._seconds = 0.0
        self._changed = threading.Condition()
        #: The handles on which a sync has failed, and the number of later syncs on them, which must stay 0.
        self._failed: set[int] = set()
        self.syncs_after_failure = 0
        self.faults = 0

    def be(self, mode: str, seconds: float = 0.0) -> None:
        assert mode in MODES
        with self._changed:
            self._mode, self._seconds = mode, seconds
            self._changed.notify_all()

    def create(self, path: str, size: int) -> int:
        if size:
            self._fail_if("full", errno.ENOSPC)
        handle = super().create(path, size)
        self._failed.discard(handle)
        self._note("create", handle)
        return handle

    def write(self, handle: int, offset: int, buffers: Sequence[bytes | memoryview]) -> None:
        self._fail_if("full", errno.ENOSPC)
        self._note("write", handle, offset, sum(map(len, buffers)))
        if self._mode == "torn":
            data = b"".join(buffers)
            super().write(handle, offset, [data[: len(data) // 2]])
            self._fail_if("torn", errno.EIO)
        super().write(handle, offset, buffers)

    def write_synced(self, handle: int, offset: int, buffers: Sequence[bytes | memoryview]) -> None:
        self.write(handle, offset, buffers)
        self.sync(handle)

    def sync(self, handle: int) -> None:
        self.syncs_after_failure += handle in self._failed
        if self._mode == "rotten":
            self._failed.add(handle)
        self._fail_if("rotten", errno.EIO)
        if self._mode == "slow":
            self.faults += 1
            time.sleep(self._seconds)
        with self._changed:
            self.faults += self._mode == "hanging"
            self._changed.wait_for(lambda: self._mode != "hanging")
        super().sync(handle)
        self._note("sync", handle)

    def _fail_if(self, mode: str, number: int) -> None:
        if self._mode == mode:
            self.faults += 1
            raise OSError(number, os.strerror(number))

    def _note(self, what: str, handle: int, *numbers: int) -> None:
        line = [what, os.fstat(handle).st_ino, *numbers]
        os.write(self._journal, b"\n" + json.dumps(line).encode())


@dataclass(slots=True)
class _Unsynced:
    """The offsets and lengths of the writes to one file since its last sync, in order."""

    writes: list[tuple[int, int]] = field(default_factory=list)


def cut_power(directory: Path, journal: Path, rng: random.Random) -> int:
    """Discard the data that was unsynced when the process was killed, and return the number of bytes lost.

    A random prefix of each file's unsynced writes survives, as if the disk had been writing them. Log files are
    preallocated with zeros, so lost data reads as zeros.
    """
    files: dict[int, _Unsynced] = {}
    for text in journal.read_bytes().splitlines():
        if not text.endswith(b"]"):
            continue  # a kill can end a write at a page boundary, and the next process appends to it
        what, inode, *numbers = json.loads(text)
        if what == "write":
            files.setdefault(inode, _Unsynced()).writes.append((numbers[0], numbers[1]))
        else:
            files[inode] = _Unsynced()
    journal.write_bytes(b"")
    lost = 0
    for path in filter(Path.is_file, directory.iterdir()):
        writes = files.get(path.stat().st_ino, _Unsynced()).writes
        left = rng.choice([0, rng.randrange(1 + sum(length for _, length in writes))])
        size = path.stat().st_size
        with path.open("r+b") as file:
            for offset, length in writes:
                kept = min(left, length)
                left -= kept
                file.seek(offset + kept)
                file.write(bytes(max(0, min(offset + length, size) - offset - kept)))
                lost += length - kept
    return lost


def flip_byte(path: Path, offset: int) -> None:
    """Corrupt the byte at `offset`."""
    with path.open("r+b") as file:
        file.seek(offset)
        byte = file.read(1)
        file.seek(offset)
        file.write(bytes([byte[0] ^ 0x40]))


def written_bytes(path: Path) -> int:
    """Return how much of a preallocated log file is in use: its length without trailing zeros."""
    return len(path.read_bytes().rstrip(b"\0"))


class SmallDisk:
    """A small tmpfs that is visible only to processes started with `prefix`.

    The mount belongs to a process that exits when its input closes, so it disappears even if the test crashes.
    """

    def __init__(self, directory: Path, size: str) -> None:
        directory.mkdir(parents=True, exist_ok=True)
        self._path = directory
        mount = f'mount -t tmpfs -o size={size} tmpfs "$0" && echo up && exec cat'
        self._holder = subprocess.Popen(
            ["unshare", "--mount", "sh", "-c", mount, str(directory)],
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
        )
        assert self._holder.stdout is not None
        if self._holder.stdout.readline() != b"up\n":
            self.close()
            raise PermissionError("mounting is not allowed here")
        self.prefix = ["nsenter", f"--mount=/proc/{self._holder.pid}/ns/mnt"]

    @property
    def path(self) -> Path:
        """The path of the file system from outside its mount namespace."""
        return Path(f"/proc/{self._holder.pid}/root{self._path}")

    def fill(self) -> None:
        """Fill the file system completely."""
        with (self.path / "ballast").open("wb", buffering=0) as ballast, contextlib.suppress(OSError):
            for size in (1 << 16, 1 << 12, 1):
                with contextlib.suppress(OSError):
                    while ballast.write(bytes(size)):
                        pass

    def empty(self) -> None:
        """Free the space that `fill` used."""
        (self.path / "ballast").unlink(missing_ok=True)

    def close(self) -> None:
        assert self._holder.stdin is not None
        assert self._holder.stdout is not None
        self._holder.stdin.close()
        self._holder.stdout.close()
        self._holder.wait()


def why_no_small_disk() -> str:
    """Return the reason to skip a scenario that needs a `SmallDisk`, or "" if this machine can mount one."""
    if sys.platform != "linux" or os.geteuid() != 0:
        return "platform: mounting needs root on Linux"
    if reason := why_not_installed("unshare", "nsenter", "mount"):
        return reason
    with tempfile.TemporaryDirectory(prefix="coord") as directory:
        try:
            SmallDisk(Path(directory), "64k").close()
        except PermissionError as error:
            return f"platform: {error}"
    return ""
