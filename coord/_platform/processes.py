"""Detects when a local client process exits, so that its locks and keys are released immediately.

An unresponsive client on another machine may just be slow, so the group waits for its session to expire. For a local
process, the member can be certain. It holds a pidfd, which becomes readable when the process exits for any reason, and
which never refers to a later process with the same pid. `coord._member.clients.dead_owners` handles the exit.
"""

from __future__ import annotations

import errno
import os
from collections.abc import Callable, Iterable
from typing import NamedTuple

from coord._platform.interrupts import reraise_interrupt
from coord._platform.logs import Log
from coord._platform.ownership import keep_owner

_log = Log("coord.session")

#: Maximum number of processes that one member watches. Each uses a file descriptor in the member's process.
WATCHED_MAX = 256
#: The number of stale rows that triggers a rewrite of the registry file, and the maximum number of bytes read from it.
_ROWS_MORE = 256
_FILE_BYTES_MAX = 1 << 20
#: The index of the start time (clock ticks since boot) in /proc/PID/stat, counted after the parenthesized name.
_STARTED = 19


class ProcessIdentity(NamedTuple):
    """Uniquely identifies a process, even across reboots and pid reuse."""

    #: The boot id and the pid namespace. Each container has its own namespace.
    host: str
    pid: int
    #: The start time, which distinguishes processes that reuse a pid.
    started: int


def this_process() -> ProcessIdentity | None:
    """Return the identity of the current process, or None if the system does not provide it."""
    try:
        return ProcessIdentity(_host(), os.getpid(), _started(os.getpid()))
    except (OSError, ValueError, IndexError) as error:
        reraise_interrupt(error)
        return None


def open_process(process: ProcessIdentity) -> int:
    """Return a file descriptor that becomes readable once all threads of the process have exited.

    Raises ProcessLookupError if the process has already exited, or another OSError if it cannot be watched from here.
    If /proc hides other users' processes, the descriptor may refer to a later process with the same pid. That is safe,
    because the original process is certainly dead when the later one exits.
    """
    if process.host != _host() or not hasattr(os, "pidfd_open"):
        raise PermissionError(errno.EPERM, "The process is on another system, or pidfd_open is unavailable")
    fd = os.pidfd_open(process.pid)
    try:
        started = _started(process.pid)
    except (OSError, ValueError, IndexError):
        return fd
    if started != process.started:
        os.close(fd)
        raise ProcessLookupError(errno.ESRCH, "The pid now belongs to another process")
    return fd


def may_be_alive(process: ProcessIdentity) -> bool:
    """Return False if the process has definitely exited. Raises OSError if this system cannot determine that."""
    if process.host.partition("/")[0] != _host().partition("/")[0]:
        return False  # it ran before the last reboot
    try:
        os.close(open_process(process))
    except OSError as error:
        return not isinstance(error, ProcessLookupError)
    return True


def _host() -> str:
    with open("/proc/sys/kernel/random/boot_id", encoding="ascii") as file:
        return f"{file.read().strip()}/{os.stat('/proc/self/ns/pid').st_ino}"


def _started(pid: int) -> int:
    with open(f"/proc/{pid}/stat", "rb") as file:
        return int(file.read().rpartition(b")")[2].split()[_STARTED])


class ProcessRegistry:
    """Records the attached session owners and their processes in a file next to the log.

    If the member's process dies along with its clients, or had a session itself, the member's next process uses the
    file to decide which sessions to end. The file is never fsynced, because after a power failure the member could not
    determine which processes are dead anyway.
    """

    def __init__(self, path: str | None) -> None:
        """Use the file at `path`. If `path` is None, keep the records in memory only."""
        self._path = path
        self._rows: dict[str, ProcessIdentity] = {}
        self._written = 0

    def begin(self) -> set[ProcessIdentity]:
        """Load the records left by the member's previous run, and return the client processes listed in them."""
        self._rows = attached(self._path) if self._path is not None else {}
        self._write("w", self._rows)
        return set(self._rows.values())

    def of(self, process: ProcessIdentity) -> list[str]:
        """Return the names of the session owners that run in `process`."""
        return [owner for owner, other in self._rows.items() if other == process]

    def add(self, owner: str, process: ProcessIdentity) -> None:
        self._rows[owner] = process
        if self._written > 2 * len(self._rows) + _ROWS_MORE:
            self._written = 0
            self._write("w", self._rows)
        else:
            self._write("a", [owner])

    def remove(self, owner: str) -> None:
        """Remove a session owner.

        Its row stays in the file until the next rewrite, which is harmless because ending a session is idempotent.
        """
        self._rows.pop(owner, None)

    def _write(self, mode: str, owners: Iterable[str]) -> None:
        if self._path is None:
            return
        lines = [" ".join(map(str, (*self._rows[owner], owner))) + "\n" for owner in owners]
        self._written += len(lines)
        flags = os.O_WRONLY | os.O_CREAT | os.O_NOFOLLOW | (os.O_TRUNC if mode == "w" else os.O_APPEND)
        try:
            with open(os.open(self._path, flags, 0o600), mode, encoding="utf-8") as file:
                keep_owner(self._path, file.fileno())
                file.write("".join(lines))
        except OSError as error:
            _log.info("Cannot record the attached clients in %s: %s", self._path, error)


def attached(path: str) -> dict[str, ProcessIdentity]:
    """Read the file of attached clients, and return the process of each session owner.

    Malformed lines are ignored, because the last line may be truncated.
    """
    try:
        with open(path, encoding="utf-8", errors="replace") as file:
            rows = [line.split() for line in file.read(_FILE_BYTES_MAX).splitlines()]
    except OSError:
        return {}
    return {
        row[3]: ProcessIdentity(row[0], int(row[1]), int(row[2]))
        for row in rows
        if len(row) == 4 and row[1].isdecimal() and row[2].isdecimal()
    }


class ExitWatcher:
    """Watches processes on behalf of one member. Use it only on the loop thread."""

    def __init__(
        self,
        watch: Callable[[int, Callable[[], None]], None],
        forget: Callable[[int], None],
        died: Callable[[ProcessIdentity], None],
    ) -> None:
        """Set the callbacks. `watch` registers a function to call when a file descriptor becomes readable, and `forget`
        unregisters it. `died` is called once for each process that exits."""
        self._watch, self._forget, self._died = watch, forget, died
        self._watched: dict[ProcessIdentity, int] = {}
        own = this_process()
        self._host = own.host if own is not None else None

    def is_running(self, process: ProcessIdentity) -> bool:
        """Return whether the process is definitely running on this system now.

        Only a process that was seen alive may later be declared dead. Virtual machines cloned from a running image
        share their boot id and pid namespace, so a process on one clone can appear dead on the other.
        """
        try:
            return process.host == self._host and _started(process.pid) == process.started
        except (OSError, ValueError, IndexError):
            return False

    def watch(self, process: ProcessIdentity) -> None:
        """Watch a process, and report when it exits. Idempotent.

        A member on this machine must have seen the process alive.
        """
        if process in self._watched or process.pid == os.getpid() or len(self._watched) >= WATCHED_MAX:
            return
        try:
            fd = open_process(process)
        except ProcessLookupError:
            self._died(process)
            return
        except (OSError, ValueError, OverflowError) as error:
            _log.debug(
                "Cannot watch process %d, so its sessions will expire normally if it dies: %s", process.pid, error
            )
            return
        self._watched[process] = fd
        self._watch(fd, lambda: self._end(process))

    def _end(self, process: ProcessIdentity) -> None:
        self.unwatch(process)
        self._died(process)

    def unwatch(self, process: ProcessIdentity) -> None:
        """Stop watching the process. Idempotent."""
        fd = self._watched.pop(process, -1)
        if fd >= 0:
            self._forget(fd)
            os.close(fd)

    def close(self) -> None:
        for process in list(self._watched):
            self.unwatch(process)
