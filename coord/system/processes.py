"""Watches the processes of a member's clients on its own host, so that when one dies, what it held is free at once.

A silent holder on another host may only be slow, so the group waits until its session runs out. Of processes of its own
system a member can be sure: it holds a descriptor that becomes readable when the process ends, for whatever reason, and
that never means a later process with the same number.

What must not live here: what follows from a death (`coord.member.clients.dead_owners`), sockets.
"""

from __future__ import annotations

import errno
import os
from collections.abc import Callable, Iterable
from typing import NamedTuple

from coord.system.logs import Log
from coord.system.ownership import keep_owner

_log = Log("coord.session")

#: Processes that one member watches at most: each takes a descriptor of the host's process.
WATCHED_MAX = 256
#: Outdated rows in the book's file before it is written anew; and how many bytes of it are read.
_ROWS_MORE = 256
_BOOK_BYTES_MAX = 1 << 20
#: In /proc/PID/stat, after the name in brackets: clock ticks from the system's start to that of the process.
_STARTED = 19


class Process(NamedTuple):
    """Names one process, and no other that ever was or will be."""

    #: The boot of the system, and its numbering of processes: a container has its own.
    host: str
    pid: int
    #: When it started, because numbers are used again.
    started: int


def this_process() -> Process | None:
    """The process that calls this; None where the system cannot tell."""
    try:
        return Process(_host(), os.getpid(), _started(os.getpid()))
    except (OSError, ValueError, IndexError):
        return None


def open_process(process: Process) -> int:
    """A descriptor that becomes readable once the process is dead, and has no thread left. ProcessLookupError if it is
    gone already; another OSError if it cannot be watched from here.

    Where /proc hides the processes of others, the number may be a later process's. Once that ends, both are dead."""
    if process.host != _host() or not hasattr(os, "pidfd_open"):
        raise PermissionError(errno.EPERM, "it is of another system")
    fd = os.pidfd_open(process.pid)
    try:
        started = _started(process.pid)
    except (OSError, ValueError, IndexError):
        return fd
    if started != process.started:
        os.close(fd)
        raise ProcessLookupError(errno.ESRCH, "its number is another's by now")
    return fd


def may_be_alive(process: Process) -> bool:
    """Return False if the process is certainly gone. Raises OSError if this system cannot tell."""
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


class Book:
    """The attached owners and their processes, in a file beside the log. If the process that runs the member dies
    together with others, or has a session itself, the next process of the member knows whose sessions to end. Never
    synced: after a loss of power nobody could tell who is dead."""

    def __init__(self, path: str | None) -> None:
        """path: None: there is no file, and no later process to read it."""
        self._path = path
        self._rows: dict[str, Process] = {}
        self._written = 0

    def begin(self) -> set[Process]:
        """Continue the book of the member's previous process. Returns the processes that were attached to that."""
        self._rows = attached(self._path) if self._path is not None else {}
        self._write("w", self._rows)
        return set(self._rows.values())

    def of(self, process: Process) -> list[str]:
        """The owners whose sessions belong to `process`."""
        return [owner for owner, other in self._rows.items() if other == process]

    def add(self, owner: str, process: Process) -> None:
        self._rows[owner] = process
        if self._written > 2 * len(self._rows) + _ROWS_MORE:
            self._written = 0
            self._write("w", self._rows)
        else:
            self._write("a", [owner])

    def remove(self, owner: str) -> None:
        """Its row stays in the file until too many are outdated: to end a session that is over does no harm."""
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
            _log.info("who is attached cannot be noted in %s: %s", self._path, error)


def attached(path: str) -> dict[str, Process]:
    """What the file of a `Book` says, by owner. A line that makes no sense counts for nothing: the last one may have
    been cut off."""
    try:
        with open(path, encoding="utf-8", errors="replace") as file:
            rows = [line.split() for line in file.read(_BOOK_BYTES_MAX).splitlines()]
    except OSError:
        return {}
    return {
        row[3]: Process(row[0], int(row[1]), int(row[2]))
        for row in rows
        if len(row) == 4 and row[1].isdecimal() and row[2].isdecimal()
    }


class Deaths:
    """The processes one member watches. On the loop's thread."""

    def __init__(
        self,
        watch: Callable[[int, Callable[[], None]], None],
        forget: Callable[[int], None],
        died: Callable[[Process], None],
    ) -> None:
        """watch: has a function called when a descriptor becomes readable; forget: ends that. died: called once."""
        self._watch, self._forget, self._died = watch, forget, died
        self._watched: dict[Process, int] = {}
        own = this_process()
        self._host = own.host if own is not None else None

    def sees(self, process: Process) -> bool:
        """Whether the process certainly runs on this very system, now. Only one that was seen alive may be taken for
        dead later: virtual machines that were cloned while they ran share boot and numbering, so a process of one may
        seem to have died on the other."""
        try:
            return process.host == self._host and _started(process.pid) == process.started
        except (OSError, ValueError, IndexError):
            return False

    def mind(self, process: Process) -> None:
        """Watch a process that some member of this host has seen alive, and report its end. Harmless to repeat."""
        if process in self._watched or process.pid == os.getpid() or len(self._watched) >= WATCHED_MAX:
            return
        try:
            fd = open_process(process)
        except ProcessLookupError:
            self._died(process)
            return
        except (OSError, ValueError, OverflowError) as error:
            _log.info("process %d cannot be watched, so its sessions have to run out: %s", process.pid, error)
            return
        self._watched[process] = fd
        self._watch(fd, lambda: self._end(process))

    def _end(self, process: Process) -> None:
        self.let_go(process)
        self._died(process)

    def let_go(self, process: Process) -> None:
        """Stop watching the process. Harmless to repeat."""
        fd = self._watched.pop(process, -1)
        if fd >= 0:
            self._forget(fd)
            os.close(fd)

    def close(self) -> None:
        for process in list(self._watched):
            self.let_go(process)
