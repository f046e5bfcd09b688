"""Starts `coord` commands by forking a process that has already imported them.

Importing coord takes most of the CPU time of a short command. A forked command is still a real process, with its own
arguments, environment, working directory and standard streams, and it exits through the normal interpreter shutdown.
"""

from __future__ import annotations

import gc
import json
import os
import signal
import socket
import subprocess
import sys
import threading
from collections.abc import Mapping, Sequence
from typing import Any


class ForkServer:
    """The client side of the server process. Thread-safe."""

    def __init__(self, environment: Mapping[str, str]) -> None:
        self._socket, theirs = socket.socketpair()
        self._lock = threading.Lock()
        with theirs:
            # The commands inherit the server's `sys.stdout` and `sys.stderr`, so these must be set up for pipes.
            self.process = subprocess.Popen(
                [sys.executable, __file__],
                stdin=theirs,
                stdout=subprocess.PIPE,
                stderr=subprocess.PIPE,
                env=environment,
            )

    def call(self, *request: object, descriptors: Sequence[int] = ()) -> Any:
        """Send a request, and return the response. `_serve` lists the requests."""
        with self._lock:
            _send(self._socket, request, descriptors)
            return _receive(self._socket)[0]

    def close(self) -> None:
        self._socket.shutdown(socket.SHUT_RDWR)
        self._socket.close()
        _, errors = self.process.communicate()
        assert self.process.returncode == 0, errors


class ForkedProcess:
    """A command that a `ForkServer` started. It has the parts of the `subprocess.Popen` interface that tests use."""

    def __init__(self, server: ForkServer, arguments: Sequence[str], environment: Mapping[str, str], cwd: str) -> None:
        self._server = server
        self._code: int | None = None
        self._lock = threading.Lock()
        (out, their_out), (err, their_err) = os.pipe(), os.pipe()
        self.stdout, self.stderr = os.fdopen(out), os.fdopen(err)
        try:
            self.pid: int = server.call("start", arguments, environment, cwd, descriptors=[their_out, their_err])
        finally:
            os.close(their_out)
            os.close(their_err)

    def poll(self) -> int | None:
        with self._lock:
            if self._code is None:
                self._code = self._server.call("poll", self.pid)
            return self._code

    def send_signal(self, number: int) -> None:
        if self.poll() is None:
            os.kill(self.pid, number)

    def pause(self) -> None:
        """Send SIGSTOP, and return once all threads have stopped."""
        self._server.call("pause", self.pid)


def _send(connection: socket.socket, message: object, descriptors: Sequence[int] = ()) -> None:
    data = json.dumps(message).encode() + b"\n"
    sent = socket.send_fds(connection, [data], descriptors) if descriptors else 0
    if sent < len(data):
        connection.sendall(data[sent:])


def _receive(connection: socket.socket) -> tuple[Any, list[int]]:
    data, descriptors = b"", []
    while not data.endswith(b"\n"):
        part, more, _, _ = socket.recv_fds(connection, 65536, 2)
        if not part:
            raise EOFError("the connection to the fork server is closed")
        data, descriptors = data + part, descriptors + more
    return json.loads(data), descriptors


def _serve() -> None:
    """Answer requests until the client disconnects. Returns only in a forked child, which then runs the command."""
    with socket.socket(fileno=os.dup(0)) as connection:
        while True:
            try:
                request, descriptors = _receive(connection)
            except EOFError:
                sys.exit()
            match request:
                case ["start", arguments, environment, cwd]:
                    if not (response := os.fork()):
                        return _set_up_child(arguments, environment, cwd, descriptors)
                case ["poll", pid]:
                    exited, status = os.waitpid(pid, os.WNOHANG)
                    response = os.waitstatus_to_exitcode(status) if exited else None
                case ["pause", pid]:
                    os.kill(pid, signal.SIGSTOP)
                    response = os.waitid(os.P_PID, pid, os.WSTOPPED | os.WEXITED | os.WNOWAIT)
            for descriptor in descriptors:
                os.close(descriptor)
            _send(connection, response)


def _set_up_child(arguments: list[str], environment: dict[str, str], cwd: str, outputs: list[int]) -> None:
    for number, descriptor in enumerate([os.open(os.devnull, os.O_RDONLY), *outputs]):
        os.dup2(descriptor, number)
        os.close(descriptor)
    os.chdir(cwd)
    os.environ.clear()
    os.environ.update(environment)
    sys.argv[1:] = arguments


if __name__ == "__main__":
    import coord.cli.commands  # noqa: F401  # `main` would import it in each child
    from coord.cli.main import main

    gc.freeze()  # a garbage collection in a child would copy all memory pages
    _serve()
    sys.exit(main())
