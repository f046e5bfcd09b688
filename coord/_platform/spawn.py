"""Starts another Python process that runs the same release of coord, isolated from the application.

The process shares one socket with this one, and no other file descriptor. It skips `site`, so no sitecustomize module
or .pth file runs there, and it finds the standard library before any of the application's modules.
"""

import hashlib
import os
import re
import socket
import subprocess
import sys
from contextlib import suppress
from typing import Any

from coord._platform import forks
from coord._platform.children import why_noticeable
from coord._platform.interrupts import ignoring, reraise_interrupt
from coord._platform.platforms import HAS_HELPER_PROCESSES
from coord._platform.posix import signal
from coord._platform.sigpipe import NO_SIGNAL

if sys.platform == "win32":
    fcntl: Any
else:
    import fcntl

#: Where this package was imported from. Links are resolved now: a deployment may point them at another release.
_ROOT = os.path.realpath(os.path.dirname(os.path.dirname(os.path.dirname(__file__))))
_PACKAGE = os.path.join(_ROOT, "coord")
#: The new process imports these libraries from where this process imported them.
_LIBRARIES = ("zmq", "msgpack", "prometheus_client", "cronsim")
#: The program of the new process. It first sends a zero byte, or else the reason why it cannot run.
#: It ends with `os._exit`, so that no thread or exit hook can keep it alive.
_PROGRAM = """\
import sys
channel, fingerprint = int(sys.argv[1]), sys.argv[2]
sys.path[:] = [*filter(None, sys.path), *sys.argv[3:]]
import os
try:
    from {module} import main
    from coord._platform.spawn import check_release
    check_release(fingerprint)
except Exception as error:
    os.write(channel, ascii(error).encode())
    os._exit(1)
os.write(channel, bytes(1))
os._exit(main(channel))
"""
#: Starts a command in the background, prints its pid, and exits.
_DETACH = ("/bin/sh", "-c", '"$@" >/dev/null & echo $!', "sh")
#: Seconds to wait for a process that is about to exit.
_EXIT_SECONDS = 2.0
#: Delays forks during a start: their children would keep both sockets open, and `os.wait` could reap the shell.
_spawning = forks.ForkGuard()


class SpawnError(Exception):
    """A process running this release could not be started. The message gives the reason."""


class Noticeable(SpawnError):
    """A detached process was not started, because starting it could have had side effects on the application."""


class PythonProcess:
    """A process that calls `main(fd)` of a module, where `fd` is the other end of `channel`."""

    def __init__(self, module: str, *, detached: bool) -> None:
        """Start the process, or raise SpawnError.

        A `detached` process is not a child of the current process. It is started only if that has no side effects on
        the application.
        """
        command = [_interpreter(), "-S", "-X", f"utf8={sys.flags.utf8_mode}", "-c", _PROGRAM.format(module=module)]
        self._owner = os.getpid()
        self._child: subprocess.Popen[bytes] | None = None
        forks.install_hooks()
        with _spawning.lock:
            if detached and (reason := why_noticeable()):
                raise Noticeable(reason)
            try:
                self.channel, theirs = _socket_pair()
            except OSError as error:
                reraise_interrupt(error)
                raise SpawnError(f"could not create a socket: {error}") from error
            with theirs:
                try:
                    self.pid = self._run(command, theirs.fileno(), detached)
                except (OSError, ValueError, subprocess.SubprocessError) as error:
                    self.channel.close()
                    reraise_interrupt(error)
                    raise SpawnError(f"{command[0]} could not be started: {error}") from error
            forks.register(self)

    def _run(self, command: list[str], channel: int, detached: bool) -> int:
        environment = {name: value for name, value in os.environ.items() if name != "PYTHONPATH"}
        process = subprocess.Popen(
            [*(_DETACH if detached else ()), *command, str(channel), _FINGERPRINT, *_search_path()],
            stdin=subprocess.DEVNULL,
            stdout=subprocess.PIPE if detached else subprocess.DEVNULL,
            stderr=subprocess.DEVNULL,
            pass_fds=[channel],
            env={**environment, "PYTHONSAFEPATH": "1"},
        )
        if detached:
            process.wait()  # first, to keep the shell's time as a child short
            return int(process.communicate()[0])
        self._child = process
        return process.pid

    def wait_imported(self, timeout: float) -> None:
        """Block until the process has imported the module. Raise SpawnError on failure, or TimeoutError on timeout."""
        try:
            self.channel.settimeout(max(timeout, 0.001))
            first = self.channel.recv(1)
            if first != bytes(1):
                reason = (first + self.channel.recv(4096)).decode(errors="replace") or "it exited"
                raise SpawnError(f"the new interpreter could not load this release of coord: {reason}")
            self.channel.settimeout(None)
        except ConnectionError as error:
            raise SpawnError(f"the connection to the new interpreter failed: {error}") from error

    def write(self, data: bytes) -> None:
        """Send `data`. Raises OSError if the process has ended, and never causes a SIGPIPE."""
        self.channel.sendall(data, NO_SIGNAL)

    def close(self, *, kill: bool) -> None:
        """Reap the process and close the socket. Pass `kill=True` only if EOF has not been read from the socket. After
        EOF, the pid of a detached process may have been reused."""
        if os.getpid() != self._owner or self.channel.fileno() < 0:
            return
        if self._child is not None:
            if kill:
                self._child.kill()
            with suppress(subprocess.TimeoutExpired):
                self._child.wait(_EXIT_SECONDS)
        elif kill:
            with suppress(ProcessLookupError, PermissionError):
                os.kill(self.pid, signal.SIGKILL)
        with ignoring(OSError):
            self.channel.shutdown(socket.SHUT_RDWR)  # wakes a thread that is reading
        self.channel.close()
        forks.unregister(self)

    def _release_in_child(self) -> None:
        self.channel.close()


def _interpreter() -> str:
    """Return the path of a Python interpreter that matches the running one.

    The result is never the executable of a program that embeds Python, such as uWSGI.
    """
    if not HAS_HELPER_PROCESSES:
        raise SpawnError("helper processes are not supported on Windows")
    if getattr(sys, "frozen", False):
        raise SpawnError("this is a frozen application, which has no Python interpreter to start")
    # A program that embeds Python, such as uWSGI, reports itself as `sys.executable`.
    is_python = re.fullmatch(r"(python|pypy)[\d.]*[a-z]?", os.path.basename(sys.executable or ""), re.IGNORECASE)
    names = (f"python{sys.version_info[0]}.{sys.version_info[1]}", "python3", "python")
    candidates = [sys.executable] if is_python else []
    candidates += [
        os.path.join(root, "bin", name) for root in (sys.exec_prefix, sys.base_exec_prefix) for name in names
    ]
    for path in candidates:
        if os.access(path, os.X_OK):
            return path
    raise SpawnError(f"no Python interpreter was found for {sys.executable!r} in {sys.exec_prefix!r}")


def _search_path() -> list[str]:
    """Return the directories to search for modules after the standard library.

    Relative paths are excluded, because they depend on the working directory.
    """
    files = [getattr(sys.modules.get(name), "__file__", None) for name in _LIBRARIES]
    libraries = [os.path.dirname(os.path.dirname(file)) for file in files if file]
    paths = [_ROOT, *libraries, *sys.path]
    return list(dict.fromkeys(path for path in paths if isinstance(path, str) and os.path.isabs(path)))


def _socket_pair() -> tuple[socket.socket, socket.socket]:
    """Return a pair of blocking sockets that avoid file descriptors 0 to 2, even if the application closed stdio."""
    first, second = socket.socketpair()
    with first, second:
        ours, theirs = (socket.socket(fileno=fcntl.fcntl(end, fcntl.F_DUPFD_CLOEXEC, 3)) for end in (first, second))
    ours.settimeout(None)  # the application may have set a default timeout
    return ours, theirs


def _fingerprint() -> str:
    """Hash the sizes and modification times of this package's files. Different builds can share a version number."""
    paths = [_ROOT] if os.path.isfile(_ROOT) else []  # a zip archive
    for directory, directories, files in os.walk(_PACKAGE, followlinks=True):
        directories[:] = [name for name in directories if name != "__pycache__"]
        paths += [os.path.join(directory, name) for name in files if name.endswith((".py", ".pyc"))]
    digest = hashlib.sha256()
    for path in sorted(paths):
        with suppress(OSError):
            status = os.stat(path)
            digest.update(ascii((path, status.st_size, status.st_mtime_ns)).encode())
    return digest.hexdigest()


_FINGERPRINT = _fingerprint() if HAS_HELPER_PROCESSES else ""


def check_release(fingerprint: str) -> None:
    """Raise ImportError if the package's files have changed since the parent process imported them.

    The new process runs this check after its own imports. In a busy parent, each of the many system calls would have to
    wait for the GIL.
    """
    if _fingerprint() != fingerprint:
        raise ImportError(f"the files in {_PACKAGE} have changed since the application imported them")
