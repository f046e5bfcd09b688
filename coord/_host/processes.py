"""Detects when a process on this machine exits, so that its locks and keys are released immediately.

An unresponsive client on another machine may just be slow, so the group waits for its session to expire. For a local
process there can be proof: its process id is vacant, or belongs to a later process. That requires knowing that the id
is valid here. On Linux, /proc gives the boot and the pid namespace. Without /proc, a `ProcessLock` shows it.

Exits are polled. Where Python has `os.pidfd_open`, a member is also woken by them.
"""

import errno
import os
import random
import sys
from collections.abc import Callable, Container, Iterable, Iterator
from typing import NamedTuple

from coord._host import process_locks
from coord._host.ownership import keep_owner
from coord._host.process_locks import ProcessLock
from coord._logs.logs import Log
from coord._platform import files
from coord._platform.clock import clock
from coord._platform.interrupts import ignoring, reraise_interrupt

if sys.platform == "win32":
    from coord._platform.windows_processes import is_vacant
else:

    def is_vacant(pid: int) -> bool:
        """Return whether definitely no running process has this id."""
        try:
            os.getpgid(pid)
        except (OSError, OverflowError) as error:
            reraise_interrupt(error)
            return isinstance(error, ProcessLookupError)
        return False


_log = Log("coord.session")

#: Seconds between two polls. A loop polls when it wakes for other work, but no more often than this.
POLL_SECONDS_MIN = 0.1
#: While a polled process uses a lock, the loop wakes after this many seconds. Default renewals wake it sooner.
POLL_SECONDS_MAX = 1.25
#: Seconds that one poll may spend on reading the status of processes whose id is in use.
_READING_SECONDS = 0.003
#: Maximum number of file descriptors that one member uses to watch processes. It polls any further processes.
WATCHED_MAX = 256
#: The number of stale rows that triggers a rewrite of the registry file, and the maximum number of bytes read from it.
_ROWS_MORE = 256
_FILE_BYTES_MAX = 1 << 20
#: Indexes in /proc/PID/stat, counted after the parenthesized name. The start time is in clock ticks since boot.
_STATE = 0
_GROUP = 2
_FLAGS = 6
_THREADS = 17
_STARTED = 19
#: The flag of a process that has not called exec since its fork. `ps` shows it as 1 in the column F.
_FORKED_WITHOUT_EXEC = 0x40
#: The `host` of a process without /proc.
_BY_LOCK = "lock"


class ProcessIdentity(NamedTuple):
    """Uniquely identifies a process, even across reboots and pid reuse."""

    #: The boot id and the pid namespace. Each container has its own namespace. Without /proc, it is `_BY_LOCK`.
    host: str
    pid: int
    #: The start time, which distinguishes processes that reuse a pid. Without /proc, it is the number of a lock.
    started: int


def this_process() -> ProcessIdentity | None:
    """Return the identity of the current process, or None if the system does not provide it."""
    with ignoring(OSError, ValueError, IndexError):
        return ProcessIdentity(_host(), os.getpid(), _started(os.getpid()))
    return None


def is_fork() -> bool:
    """Return whether /proc shows that this process is a fork of its program, even from before coord was imported."""
    with ignoring(OSError, ValueError, IndexError):
        _host()  # fails unless /proc shows this pid namespace
        return bool(int(_status(os.getpid())[_FLAGS]) & _FORKED_WITHOUT_EXEC)
    return False


def publish(number: int) -> tuple[ProcessIdentity, ProcessLock]:
    """Return an identity for this process, which `look_up(number)` finds on this machine until the lock is released.

    `number` must be random, and below 2**63.
    """
    process = this_process() or ProcessIdentity(_BY_LOCK, os.getpid(), number)
    return process, ProcessLock(str(number), " ".join(map(str, process)))


def look_up(number: int) -> ProcessIdentity | None:
    """Return the running or dead process that called `publish(number)` on this machine, if any."""
    if (record := process_locks.read(str(number))) is not None:
        with ignoring(ValueError):
            host, pid, started = record.content.split()
            return ProcessIdentity(host, int(pid), int(started))
    return None


def is_abandoned(number: int) -> bool:
    """Return whether the lock of `publish(number)` has become free without a call of `release`."""
    record = process_locks.read(str(number))
    return record is not None and not record.is_held


def is_local(process: ProcessIdentity) -> bool:
    """Return whether `has_exited` can ever be true for the process."""
    if process.host == _BY_LOCK:
        record = _lock_of(process)
        return record is not None and record.is_of_this_boot
    with ignoring(OSError, ValueError):
        return process.host == _host()
    return False


def is_running(process: ProcessIdentity) -> bool:
    """Return whether the process is definitely running on this system now."""
    if process.host == _BY_LOCK:
        record = _lock_of(process)
        return record is not None and record.is_held
    with ignoring(OSError, ValueError, IndexError):
        return process.host == _host() and _started(process.pid) == process.started
    return False


def has_exited(process: ProcessIdentity) -> bool:
    """Return whether the process, which must have been running on this machine, has definitely exited."""
    if process.host == _BY_LOCK:
        # The id of a live process is vacant in another pid namespace, and its lock is free if it closed the file.
        return is_vacant(process.pid) and is_local(process) and is_abandoned(process.started)
    with ignoring(OSError, ValueError, IndexError):
        return (is_vacant(process.pid) or _is_replaced_or_zombie(process)) and is_local(process)
    return False


def poll_exits(processes: Iterable[ProcessIdentity], *, is_urgent: bool = True) -> set[ProcessIdentity]:
    """Return the processes that have exited. Finding a zombie or a reused id may take several calls.

    Those two need a read of /proc, which releases the GIL several times. Beside a CPU-bound thread, one read for every
    worker would stall the loop, so each call reads only a random sample. Without `is_urgent`, it reads one process.
    """
    shuffled = list(processes)
    random.Random(clock()).shuffle(shuffled)
    exited = set()
    deadline = clock() + (_READING_SECONDS if is_urgent else 0.0)
    for index, process in enumerate(shuffled):
        if (index == 0 or clock() < deadline or is_vacant(process.pid)) and has_exited(process):
            exited.add(process)
    return exited


def _lock_of(process: ProcessIdentity) -> process_locks.Record | None:
    record = process_locks.read(str(process.started))
    return record if record is not None and record.content == " ".join(map(str, process)) else None


def _is_replaced_or_zombie(process: ProcessIdentity) -> bool:
    fields = _status(process.pid)
    return int(fields[_STARTED]) != process.started or _is_zombie(fields)


def _is_zombie(fields: list[bytes]) -> bool:
    # A process also shows as a zombie if only its main thread has exited.
    return fields[_STATE] == b"Z" and int(fields[_THREADS]) <= 1


def open_process(process: ProcessIdentity) -> int:
    """Return a file descriptor that becomes readable once all threads of the process have exited.

    Raises ProcessLookupError if the process has already exited, or another OSError if it cannot be watched from here.
    If /proc hides other users' processes, the descriptor may refer to a later process with the same pid. That is safe,
    because the original process is certainly dead when the later one exits.
    """
    if process.host != _host() or not hasattr(os, "pidfd_open"):
        raise PermissionError(errno.EPERM, "The process is on another system, or pidfd_open is unavailable")
    fd: int = os.pidfd_open(process.pid)
    try:
        started = _started(process.pid)
    except OSError, ValueError, IndexError:
        return fd
    if started != process.started:
        os.close(fd)
        raise ProcessLookupError(errno.ESRCH, "The pid now belongs to another process")
    return fd


def has_only_zombies(group: int) -> bool:
    """Return whether /proc shows that a process group has ended, although its processes have not been reaped."""
    members = []
    with ignoring(OSError):
        _host()  # fails unless /proc shows this pid namespace
        for name in filter(str.isdecimal, os.listdir("/proc")):
            with ignoring(OSError, IndexError):
                fields = _status(int(name))
                if int(fields[_GROUP]) == group:
                    members.append(fields)
    return bool(members) and all(map(_is_zombie, members))


def can_inspect_processes() -> bool:
    """Return whether /proc describes our processes. Under Wine, and in some pid namespaces, it uses other ids."""
    with ignoring(OSError):
        return os.readlink("/proc/self") == str(os.getpid())
    return False


def is_paused(pid: int) -> bool:
    """Return whether a signal such as SIGSTOP has definitely paused the process, so that SIGCONT resumes it."""
    with ignoring(OSError, IndexError):
        return can_inspect_processes() and _status(pid)[_STATE] == b"T"
    return False


def open_files(pid: int) -> Iterator[os.stat_result]:
    """Yield the status of each file that /proc shows as open in the process."""
    names = []
    with ignoring(OSError):
        names = os.listdir(f"/proc/{pid}/fd")
    for name in names:
        with ignoring(OSError):  # closed meanwhile
            yield os.stat(f"/proc/{pid}/fd/{name}")


def _host() -> str:
    if not can_inspect_processes():
        raise PermissionError(errno.EPERM, "/proc shows another pid namespace")
    boot = files.read_bytes("/proc/sys/kernel/random/boot_id").decode("ascii").strip()
    return f"{boot}/{os.stat('/proc/self/ns/pid').st_ino}"


def _started(pid: int) -> int:
    return int(_status(pid)[_STARTED])


def _status(pid: int) -> list[bytes]:
    return files.read_bytes(f"/proc/{pid}/stat").rpartition(b")")[2].split()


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
        """Load the records left by the member's previous lifetime, and return the client processes listed in them."""
        self._rows = attached(self._path) if self._path is not None else {}
        self._write("w", self._rows)
        return set(self._rows.values())

    def of(self, process: ProcessIdentity) -> list[str]:
        """Return the names of the session owners that run in `process`."""
        return [owner for owner, other in self._rows.items() if other == process]

    def owners_in(self, processes: Container[ProcessIdentity]) -> list[str]:
        """Return the names of the session owners that run in any of `processes`."""
        return [owner for owner, process in self._rows.items() if process in processes]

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
        flags = os.O_WRONLY | os.O_CREAT | files.NO_FOLLOW | (os.O_TRUNC if mode == "w" else os.O_APPEND)
        try:
            with files.open_stream(self._path, flags, mode, encoding="utf-8", newline="") as file:
                keep_owner(self._path, file.fileno())
                file.write("".join(lines))
        except OSError as error:
            _log.info("Cannot record the attached clients in %s: %s", self._path, error)


def attached(path: str) -> dict[str, ProcessIdentity]:
    """Read the file of attached clients, and return the process of each session owner.

    Malformed lines are ignored, because the last line may be truncated.
    """
    try:
        text = files.read_bytes(path, _FILE_BYTES_MAX).decode(errors="replace")
    except OSError:
        return {}
    rows = [line.split() for line in text.splitlines()]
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
        #: The watched processes whose exit only `poll` detects.
        self.polled: set[ProcessIdentity] = set()

    def is_running(self, process: ProcessIdentity) -> bool:
        """Return whether the process is definitely running on this system now.

        Only a process that was seen alive may later be declared dead. Virtual machines cloned from a running image
        share their boot id and pid namespace, so a process on one clone can appear dead on the other.
        """
        return is_running(process)

    def watch(self, process: ProcessIdentity) -> None:
        """Watch a process, and report when it exits. Idempotent.

        A member on this machine must have seen the process alive.
        """
        if process in self._watched or process in self.polled or process.pid == os.getpid():
            return
        if has_exited(process):
            self._died(process)
            return
        if len(self._watched) < WATCHED_MAX:
            with ignoring(OSError, ValueError, OverflowError):
                self._watched[process] = open_process(process)
        if process in self._watched:
            self._watch(self._watched[process], lambda: self._end(process))
        else:
            self.polled.add(process)

    def poll(self) -> None:
        """Report the exits of the processes in `polled`."""
        for process in poll_exits(self.polled):
            if process in self.polled:
                self._end(process)

    def _end(self, process: ProcessIdentity) -> None:
        self.unwatch(process)
        self._died(process)

    def unwatch(self, process: ProcessIdentity) -> None:
        """Stop watching the process. Idempotent."""
        self.polled.discard(process)
        fd = self._watched.pop(process, -1)
        if fd >= 0:
            self._forget(fd)
            os.close(fd)

    def close(self) -> None:
        for process in list(self._watched):
            self.unwatch(process)
