"""Starts Python programs by forking a server process that has already imported coord.

Importing coord takes most of the CPU time of a short program. A forked program is still a real process, with its own
arguments, environment, working directory and standard streams, and it exits through the normal interpreter shutdown.
Use `subprocess` for a program that needs interpreter options, or that must act before coord is imported.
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
from collections.abc import Mapping, Sequence
from contextlib import ExitStack
from functools import cache
from pathlib import Path
from typing import IO, Any

from support.checkout import TESTS, search_path
from support.pausing import pause
from support.waiting import LONG_WAIT, until

#: Prefixes of the variables that take effect before the fork. Each set of values gets its own server.
_READ_AT_STARTUP = ("PYTHON", "PROMETHEUS_")
_starting = threading.Lock()


class ForkedProcess:
    """Runs `python ARGUMENTS`, where the arguments start with a script, `-c CODE` or `-m MODULE`.

    It has the parts of the `subprocess.Popen` interface that tests use. Each standard stream is a file or
    `subprocess.PIPE`. The server imports the module `preload` before it forks.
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
        preload: str = "coord._entry_points.opening",
    ) -> None:
        environment = dict(env or {**os.environ, "PYTHONPATH": search_path()})
        early = frozenset(pair for pair in environment.items() if pair[0].startswith(_READ_AT_STARTUP))
        with _starting:
            self._server = _server(preload, early)
        self._code: int | None = None
        self._lock = threading.Lock()
        pipes: list[Any] = []
        theirs: list[int] = []
        with ExitStack() as stack:
            for stream, mode in ((stdin, "w"), (stdout, "r"), (stderr, "r")):
                if stream == subprocess.PIPE:
                    own, other = os.pipe() if mode == "r" else reversed(os.pipe())
                    stack.callback(os.close, other)
                    pipes.append(os.fdopen(own, mode if text else f"{mode}b"))
                    theirs.append(other)
                else:
                    pipes.append(None)
                    theirs.append(stream.fileno())
            request = [*map(str, arguments)], environment, str(cwd or os.getcwd())
            self.pid: int = self._server.call("start", *request, descriptors=theirs)
        self.stdin, self.stdout, self.stderr = pipes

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
            process.send_signal(signal.SIGKILL)
        return subprocess.CompletedProcess(arguments, code, _contents(out), _contents(err))


def _contents(file: IO[str]) -> str:
    file.seek(0)
    return file.read()


class _Server:
    """The client side of a server process, which runs until this process exits. Thread-safe."""

    def __init__(self, preload: str, early: frozenset[tuple[str, str]]) -> None:
        others = {name: value for name, value in os.environ.items() if not name.startswith(_READ_AT_STARTUP)}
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
            return _receive(self._socket)[0]

    def _close(self, owner: int) -> None:
        if os.getpid() == owner:
            self._socket.shutdown(socket.SHUT_RDWR)
            self._socket.close()
            _, errors = self._process.communicate()
            assert self._process.returncode == 0, errors


_server = cache(_Server)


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
                case ["start", arguments, environment, cwd]:
                    if not (response := os.fork()):
                        _set_up_child(environment, cwd, descriptors)
                        return list(arguments)
                case ["poll", pid]:
                    exited, status = os.waitpid(pid, os.WNOHANG)
                    response = os.waitstatus_to_exitcode(status) if exited else None
                case ["pause", pid]:
                    pause(pid)
                    response = None
            for descriptor in descriptors:
                os.close(descriptor)
            _send(connection, response)


def _set_up_child(environment: dict[str, str], cwd: str, streams: list[int]) -> None:
    for number, descriptor in enumerate(streams):
        os.dup2(descriptor, number)
        os.close(descriptor)
    os.chdir(cwd)
    os.environ.clear()
    os.environ.update(environment)


def main() -> None:
    """Run the server, and in each child the requested program."""
    importlib.import_module(sys.argv[1])
    gc.freeze()  # a garbage collection in a child would copy all memory pages
    namespace = vars(sys.modules["__main__"])
    match _serve():
        case ["-m", module, *rest]:
            sys.argv[1:] = rest
            runpy.run_module(module, run_name="__main__", alter_sys=True)
        case ["-c", code, *rest]:
            sys.argv[1:] = rest
            exec(compile(code, "<string>", "exec", dont_inherit=True), namespace)
        case [script, *rest]:
            sys.argv[:], sys.path[0], namespace["__file__"] = [script, *rest], os.path.dirname(script), script
            exec(compile(Path(script).read_text(), script, "exec", dont_inherit=True), namespace)
