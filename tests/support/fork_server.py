"""Starts Python programs by forking a server process that has already imported coord.

Importing coord takes most of the CPU time of a short program. A forked program is still a real process, with its own
arguments, environment, working directory and standard streams, and it exits through the normal interpreter shutdown.
CONTRIBUTING.md lists the programs that need a new interpreter instead.
"""

import atexit
import gc
import importlib
import json
import os
import runpy
import signal
import socket
import subprocess
import sys
import tempfile
import threading
import time
from collections.abc import Mapping, Sequence
from contextlib import ExitStack, suppress
from pathlib import Path
from typing import IO, Any, Self

from support.checkout import TESTS, search_path
from support.pausing import pause
from support.waiting import LONG_WAIT, until

#: The modules that a server imports in advance. Each xdist worker starts a server for each module that its tests use.
WITH_COORD, WITH_COMMANDS, WITH_DJANGO = "coord._entry_points.opening", "coord.cli.commands", "support.with_django"
#: Prefixes of the variables that take effect before the fork. Each set of values gets its own server.
_READ_AT_STARTUP = ("PYTHON", "PROMETHEUS_")
_starting = threading.Lock()
_servers: dict[tuple[str, frozenset[tuple[str, str]]], _Server] = {}


class ForkedProcess:
    """Runs `python ARGUMENTS`, where the arguments start with a script, `-c CODE` or `-m MODULE`.

    It has the parts of the `subprocess.Popen` interface that tests use. Each standard stream is a file,
    `subprocess.PIPE`, or None for that of this process. The server imports the module `preload` before it forks.
    """

    def __init__(
        self,
        *arguments: str | Path,
        stdin: Any = subprocess.PIPE,
        stdout: Any = subprocess.PIPE,
        stderr: Any = subprocess.PIPE,
        text: bool = False,
        env: Mapping[str, str] | None = None,
        cwd: str | Path | None = None,
        start_new_session: bool = False,
        preload: str = WITH_COORD,
    ) -> None:
        environment = dict(env or {**os.environ, "PYTHONPATH": search_path()})
        early = frozenset(pair for pair in environment.items() if pair[0].startswith(_READ_AT_STARTUP))
        with _starting:
            if (preload, early) not in _servers:
                _servers[preload, early] = _Server(preload, early)
            self._server = _servers[preload, early]
        self._code: int | None = None
        self._lock = threading.Lock()
        pipes: list[Any] = []
        theirs: list[int] = []
        with ExitStack() as stack:
            for number, (stream, mode) in enumerate(((stdin, "w"), (stdout, "r"), (stderr, "r"))):
                if stream == subprocess.PIPE:
                    own, other = os.pipe() if mode == "r" else reversed(os.pipe())
                    stack.callback(os.close, other)
                    pipes.append(os.fdopen(own, mode if text else f"{mode}b"))
                    theirs.append(other)
                else:
                    pipes.append(None)
                    theirs.append(number if stream is None else stream.fileno())
            request = [*map(str, arguments)], environment, os.path.abspath(cwd or os.curdir), start_new_session
            self.pid: int = self._server.call("start", *request, descriptors=theirs)
        self.stdin, self.stdout, self.stderr = pipes

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *exception: object) -> None:
        for pipe in filter(None, (self.stdout, self.stderr, self.stdin)):
            with suppress(BrokenPipeError):
                pipe.close()
        self.wait()

    def poll(self) -> int | None:
        with self._lock:
            if self._code is None:
                self._code = self._server.call("poll", self.pid)
            return self._code

    def wait(self, timeout: float = LONG_WAIT) -> int:
        until(lambda: self.poll() is not None, f"process {self.pid} exits", timeout)
        assert self._code is not None
        return self._code

    def send_signal(self, number: int) -> None:
        if self.poll() is None:
            os.kill(self.pid, number)

    def kill(self) -> None:
        self.send_signal(signal.SIGKILL)

    def pause(self) -> None:
        """Send SIGSTOP, and return once all threads have stopped."""
        self._server.call("pause", self.pid)


def run_forked(*arguments: str | Path, timeout: float = LONG_WAIT, **options: Any) -> subprocess.CompletedProcess[str]:
    """Run a `ForkedProcess` without input until it exits, and return its exit code and output."""
    with open(os.devnull) as nothing, tempfile.TemporaryFile("a+") as out, tempfile.TemporaryFile("a+") as err:
        process = ForkedProcess(*arguments, stdin=nothing, stdout=out, stderr=err, **options)
        try:
            code = process.wait(timeout)
        finally:
            process.kill()
        return subprocess.CompletedProcess(arguments, code, _contents(out), _contents(err))


def cpu_seconds() -> float:
    """Return the CPU time of this process, its fork servers, and the children that any of them has reaped."""
    return _own_cpu_seconds() + sum(server.cpu_seconds for server in list(_servers.values()))


def _own_cpu_seconds() -> float:
    times = os.times()
    return times.user + times.system + times.children_user + times.children_system


def _contents(file: IO[str]) -> str:
    file.seek(0)
    return file.read()


class _Server:
    """The client side of a server process, which runs until this process exits. Thread-safe."""

    def __init__(self, preload: str, early: frozenset[tuple[str, str]]) -> None:
        others = {name: value for name, value in os.environ.items() if not name.startswith(_READ_AT_STARTUP)}
        #: The CPU time of the server and its reaped children, as of its last response.
        self.cpu_seconds = 0.0
        self._socket, theirs = socket.socketpair()
        self._lock = threading.Lock()
        program = f"__import__('sys').path.append({str(TESTS)!r}); __import__('support.fork_server').fork_server.main()"
        with theirs:
            # The programs inherit the server's `sys.stdout` and `sys.stderr`, so these must be set up for pipes.
            self._process = subprocess.Popen(
                [sys.executable, "-c", program, preload],
                stdin=theirs,
                stdout=subprocess.PIPE,
                stderr=subprocess.PIPE,
                env={**others, **dict(early)},
                cwd="/",
            )
        atexit.register(self._close, os.getpid())

    def call(self, *request: object, descriptors: Sequence[int] = ()) -> Any:
        """Send a request, and return the response. `_serve` lists the requests."""
        with self._lock:
            _send(self._socket, request, descriptors)
            (response, self.cpu_seconds), _ = _receive(self._socket)
            return response

    def _close(self, owner: int) -> None:
        if os.getpid() == owner:
            self._socket.shutdown(socket.SHUT_RDWR)
            self._socket.close()
            _, errors = self._process.communicate()
            assert self._process.returncode == 0, errors


def _send(connection: socket.socket, message: object, descriptors: Sequence[int] = ()) -> None:
    data = json.dumps(message).encode() + b"\n"
    sent = socket.send_fds(connection, [data], descriptors) if descriptors else 0
    if sent < len(data):
        connection.sendall(data[sent:])


def _receive(connection: socket.socket) -> tuple[Any, list[int]]:
    data, descriptors = b"", []
    while not data.endswith(b"\n"):
        part, more, _, _ = socket.recv_fds(connection, 65536, 3)
        if not part:
            raise EOFError("the connection to the fork server is closed")
        data, descriptors = data + part, descriptors + more
    return json.loads(data), descriptors


def _serve() -> list[str]:
    """Answer requests until the client disconnects. Returns only in a forked child, with the arguments to run."""
    with socket.socket(fileno=os.dup(0)) as connection:
        while True:
            try:
                request, descriptors = _receive(connection)
            except EOFError:
                sys.exit()
            match request:
                case ["start", arguments, environment, cwd, start_new_session]:
                    seconds = _own_cpu_seconds()
                    if not os.fork():
                        if start_new_session:
                            os.setsid()
                        # The child responds, so that its process group exists before the client can signal it.
                        _send(connection, (os.getpid(), seconds))
                        _set_up_child(environment, cwd, descriptors)
                        return list(arguments)
                    for descriptor in descriptors:
                        os.close(descriptor)
                    continue
                case ["poll", pid]:
                    exited, status = os.waitpid(pid, os.WNOHANG)
                    response = os.waitstatus_to_exitcode(status) if exited else None
                case ["pause", pid]:
                    pause(pid)
                    response = None
            _send(connection, (response, _own_cpu_seconds()))


def _set_up_child(environment: dict[str, str], cwd: str, streams: list[int]) -> None:
    for number, descriptor in enumerate(streams):
        os.dup2(descriptor, number)
        os.close(descriptor)
    os.chdir(cwd)
    os.environ.clear()
    os.environ.update(environment)
    time.tzset()


def main() -> None:
    """Run the server, and in each child the requested program."""
    importlib.import_module(sys.argv[1])
    gc.freeze()  # a garbage collection in a child would copy all memory pages
    namespace = vars(sys.modules["__main__"])
    match _serve():
        case ["-m", module, *rest]:
            sys.argv[1:], sys.path[0] = rest, os.getcwd()
            runpy.run_module(module, run_name="__main__", alter_sys=True)
        case ["-c", code, *rest]:
            sys.argv[1:] = rest
            exec(compile(code, "<string>", "exec", dont_inherit=True), namespace)
        case [script, *rest]:
            path = os.path.abspath(script)
            sys.argv[:], sys.path[0], namespace["__file__"] = [script, *rest], os.path.dirname(path), path
            exec(compile(Path(path).read_bytes(), path, "exec", dont_inherit=True), namespace)
