"""Runs a command while a lock or leadership is held.

The command is killed before the lease expires, even if this process dies.

The command runs in its own Unix session and process group. Our signals therefore reach all of its descendants, and
signals from the terminal reach only this process. Two mechanisms work even after this process dies. A watchdog process
(`_Watchdog`) kills the process group at the deadline, or when this process exits. On Linux, the kernel also kills the
command, but not its descendants, as soon as this process exits.

`coord.cli.locks.supervisor` decides when a command may run.
"""

import contextlib
import errno
import math
import shutil
import struct
import subprocess
import warnings
from collections.abc import Callable, Iterator, Mapping, Sequence
from types import FrameType, TracebackType

from coord._backends.control.errors import CommandError
from coord._host.processes import has_only_zombies
from coord._platform.child_exit import has_ended, parent_exit_hook
from coord._platform.clock import clock
from coord._platform.platforms import require_posix
from coord._platform.posix import os, signal
from coord._platform.signals import available
from coord.cli.output import Interrupted
from coord.transports.poller import wait_readable

#: Exit codes that shells use for a command that does not exist, and for one that cannot be run.
NOT_FOUND, NOT_RUNNABLE = 127, 126
#: Termination signals. A signal that is ignored at startup, as under nohup or in a background job, stays ignored.
_ENDING = available("SIGTERM", "SIGINT", "SIGHUP")
#: A message to the watchdog: the deadline, and the process group to kill.
_DEADLINE_MESSAGE = struct.Struct("<dq")


class Signals:
    """A context manager that catches signals and exposes them through a file descriptor. Use it in the main thread."""

    _read: int
    _write: int

    def __init__(self) -> None:
        #: The number of termination signals received, and the most recent signal.
        self.received = 0
        self.number = 0
        self._interrupts = False
        self._before: dict[int, Callable[[int, FrameType | None], object] | int | None] = {}

    def __enter__(self) -> Signals:
        self._read, self._write = os.pipe()
        os.set_blocking(self._read, False)
        os.set_blocking(self._write, False)
        self._wakeup_before = signal.set_wakeup_fd(self._write, warn_on_full_buffer=False)
        for number in _ENDING:
            if signal.getsignal(number) is not signal.SIG_IGN:
                self._before[number] = signal.signal(number, self._on_signal)
        # SIGCHLD only needs to wake this process. SIGTSTP must not suspend it, because the command would keep running
        # while its lease runs out.
        for number in (signal.SIGCHLD, signal.SIGTSTP):
            self._before[number] = signal.signal(number, _do_nothing)
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        for number, handler in self._before.items():
            signal.signal(number, handler)
        signal.set_wakeup_fd(self._wakeup_before)
        os.close(self._read)
        os.close(self._write)

    @contextlib.contextmanager
    def interrupting(self) -> Iterator[None]:
        """Raise Interrupted in the block on a termination signal. Use it around calls that do not poll `fileno`."""
        try:
            self._interrupts = True
            if self.received:
                raise Interrupted(self.number)
            yield
        finally:
            self._interrupts = False

    def fileno(self) -> int:
        """Return a file descriptor that becomes readable when a signal arrives."""
        return self._read

    def drain(self) -> None:
        with contextlib.suppress(BlockingIOError):
            while os.read(self._read, 512):
                pass

    def wait(self, seconds: float) -> bool:
        """Wait up to `seconds` for a termination signal, and return whether one was received."""
        deadline = clock() + seconds
        while not self.received and (left := deadline - clock()) > 0:
            wait_readable([self._read], left)
            self.drain()
        return self.received > 0

    def _on_signal(self, number: int, frame: object) -> None:
        self.received += 1
        self.number = number
        if self._interrupts:
            self._interrupts = False  # so that a second signal does not interrupt the cleanup
            raise Interrupted(number)


def _do_nothing(number: int, frame: object) -> None:
    """Ignore a signal. Python writes to the wakeup pipe only for signals that have a handler."""


def find(command: str) -> None:
    """Raise CommandError if the command is missing or not executable. Call this before waiting for a lock.

    Raises Unsupported on Windows, where the command could not be killed in time.
    """
    require_posix("Running a program under a lock", "Call lock(), once() or leader_only() from Python")
    if shutil.which(command) is None:
        if os.path.dirname(command) and os.path.exists(command):
            raise CommandError(f"{command}: cannot be run because it is a directory or is not executable", NOT_RUNNABLE)
        raise CommandError(f"{command}: command not found", NOT_FOUND)


def _spawn(
    command: Sequence[str], environment: Mapping[str, str], before_exec: Callable[[], None]
) -> subprocess.Popen[bytes]:
    """Start the command in a new session. Like execvp(3), pass a script without `#!` to the shell."""

    def start(*arguments: str) -> subprocess.Popen[bytes]:
        return subprocess.Popen(arguments, env=environment, start_new_session=True, preexec_fn=before_exec)

    try:
        return start(*command)
    except OSError as error:
        path = shutil.which(command[0])
        if error.errno != errno.ENOEXEC or path is None or _is_binary(path):
            raise
    return start("/bin/sh", "--", path, *command[1:])


def _is_binary(path: str) -> bool:
    """Return whether the file is not a script, such as a program for another architecture."""
    with open(path, "rb") as file:
        return b"\0" in file.readline(128)


class Child:
    """A running command. The constructor raises CommandError if the command cannot be started."""

    def __init__(self, command: Sequence[str], environment: Mapping[str, str], kill_at: float) -> None:
        """Start the command. `kill_at` is its first deadline, as for `set_kill_deadline`."""
        self.started_at = clock()
        #: Whether `terminate` was called.
        self.was_terminated = False
        self._was_killed = False
        self._group = 0
        self._code: int | None = None
        self._deadline = kill_at
        kill_on_parent_exit = parent_exit_hook(os.getpid())

        def before_exec() -> None:
            # The child sends the deadline itself, because this process may be paused as soon as it has forked.
            self._watchdog.set_deadline(kill_at, os.getpid())
            if kill_on_parent_exit is not None:
                kill_on_parent_exit()

        try:
            self._watchdog = _Watchdog()
            try:
                self._process = _spawn(command, {**os.environ, **environment}, before_exec)
            except OSError:
                self._watchdog.stop()
                raise
        except OSError as error:
            code = NOT_FOUND if isinstance(error, FileNotFoundError) else NOT_RUNNABLE
            raise CommandError(f"{command[0]}: cannot be run: {error.strerror}", code) from error
        self._group = self._process.pid

    def set_kill_deadline(self, at: float) -> None:
        """Set the deadline at which the command is killed, even if this process is paused.

        `at` is a time on `coord._platform.clock`. Each call replaces the previous deadline.
        """
        if at != self._deadline:
            self._watchdog.set_deadline(at, self._group)
            self._deadline = at

    def terminate(self) -> None:
        self.was_terminated = True
        self._signal(signal.SIGTERM)

    def kill(self) -> None:
        self._was_killed = True
        self._signal(signal.SIGKILL)

    def ended(self) -> int | None:
        """Return the command's exit code (128 plus the signal number if it was killed), or None if it is still running.

        After `terminate`, the command counts as running until its whole process group has exited, or until `kill`.
        Otherwise, once the command has exited, this kills any processes that remain in its process group.
        """
        if self._code is None and (self._process.returncode is not None or has_ended(self._process)):
            if self.was_terminated and not self._was_killed:
                # A zombie would count as a member of the group. The remaining processes keep the group's id reserved.
                self._process.wait()
                if self._signal(0):
                    if not has_only_zombies(self._group):  # a container's first process may never reap orphans
                        return None
                    self.kill()  # in case a process was forked during that check
            else:
                # The process group id cannot be reused until the command is reaped.
                self.kill()
            self._watchdog.stop()
            code = self._process.wait()
            self._code = 128 - code if code < 0 else code
        return self._code

    def _signal(self, number: int) -> bool:
        """Send a signal to the process group, and return whether any process received it."""
        if self._code is None:
            with contextlib.suppress(ProcessLookupError, PermissionError):
                # macOS raises PermissionError for a group whose processes have all ended.
                os.killpg(self._group, number)
                return True
        return False


class _Watchdog:
    """A watchdog process that kills a process group at a deadline, or when this process exits."""

    def __init__(self) -> None:
        read, self._write = os.pipe()
        os.set_blocking(self._write, False)
        with warnings.catch_warnings():
            # The watchdog needs no lock that another thread could hold. If warnings are errors, Python raises this
            # one after the fork.
            warnings.filterwarnings("ignore", "This process .* is multi-threaded", DeprecationWarning)
            self._pid = os.fork()
        if self._pid == 0:
            try:
                _run_watchdog(read)
            finally:
                os._exit(0)
        os.close(read)

    def set_deadline(self, at: float, group: int) -> None:
        # The watchdog may have been killed, or paused for so long that its pipe is full. That is tolerable, because it
        # is needed only if this process fails too.
        with contextlib.suppress(BrokenPipeError, BlockingIOError):
            os.write(self._write, _DEADLINE_MESSAGE.pack(at, group))

    def stop(self) -> None:
        """Stop the watchdog. Once this method returns, the watchdog can no longer kill anything."""
        os.kill(self._pid, signal.SIGKILL)
        os.waitpid(self._pid, 0)
        os.close(self._write)


def _run_watchdog(pipe: int) -> None:
    """Run the watchdog's main loop."""
    signal.set_wakeup_fd(-1)
    for number in (*_ENDING, signal.SIGQUIT, signal.SIGTSTP, signal.SIGCHLD):
        signal.signal(number, signal.SIG_IGN)
    os.setsid()
    # Close everything inherited from the parent: other processes wait for these pipes and sockets to be closed.
    try:
        end = max(map(int, os.listdir("/dev/fd"))) + 1
    except OSError:  # Linux without /proc
        end = os.sysconf("SC_OPEN_MAX")
    os.closerange(pipe + 1, end)
    for descriptor in range(pipe):
        with contextlib.suppress(OSError):
            os.close(descriptor)
    at, group = math.inf, 0
    while True:
        if wait_readable([pipe], max(0.0, at - clock())):
            data = os.read(pipe, _DEADLINE_MESSAGE.size)
            if len(data) == _DEADLINE_MESSAGE.size:
                at, group = _DEADLINE_MESSAGE.unpack(data)
                continue
        if group:
            os.killpg(group, signal.SIGKILL)
        return
