"""Starts web servers as users do, and sends requests to them over a Unix socket."""

import http.client
import json
import os
import signal
import socket
import subprocess
import sys
import threading
from collections.abc import Mapping
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

import coord
from coord._platform.clock import clock
from support.checkout import search_path
from support.fork_server import WITH_COORD, run_forked
from support.programs import Program
from support.waiting import MAX_WAIT

_pause = threading.Event()


def environment(**variables: str) -> dict[str, str]:
    """Return the environment for a process that imports `coord` and the test helpers."""
    return {**os.environ, "PYTHONPATH": search_path(Path(coord.__file__).parent.parent), **variables}


def run(*arguments: str, directory: Path | None = None, forked: bool | str = True, **variables: str) -> str:
    """Run a Python program, check that it succeeds, and return its output. forked: as for `Program`."""
    options: dict[str, Any] = {"env": environment(**variables), "cwd": directory, "timeout": 2 * MAX_WAIT}
    if forked:
        done = run_forked(*arguments, preload=WITH_COORD if forked is True else forked, **options)
    else:
        done = subprocess.run([sys.executable, *arguments], capture_output=True, text=True, check=False, **options)
    assert done.returncode == 0, done.stdout + done.stderr
    return done.stdout


class Server:
    """A process group, which is killed at the end of the `with` block.

    It gets a new interpreter, because a server decides which of its processes import the application and coord.
    """

    def __init__(
        self,
        directory: Path,
        *command: str,
        data: Path | None = None,
        variables: Mapping[str, str] | None = None,
        cwd: Path | None = None,
    ) -> None:
        """command: a Python module and its arguments, in which "{socket}" stands for the path to listen on.
        data: coord's data directory, by default in `directory`. variables: additional environment variables."""
        self.socket, self.data = directory / "http", data or directory / "data"
        #: The errors of requests that were sent but got no response. The application may still have handled them.
        self.lost: list[Exception] = []
        arguments = ["-m", *(part.replace("{socket}", str(self.socket)) for part in command)]
        variables = environment(DATA=str(self.data), **{"XDG_RUNTIME_DIR": str(directory), **(variables or {})})
        options = {"forked": False, "cwd": cwd or Path.cwd(), "log": directory / "log"}
        self._program = Program(directory, arguments, variables, **options)
        self._program.close_input()
        self.process = self._program.process

    def __enter__(self) -> Server:
        return self

    def __exit__(self, *exception: object) -> None:
        self._program.kill()

    def get(self, path: str = "/") -> Any:
        """Return the decoded response, retrying until a worker is available."""
        deadline = clock() + MAX_WAIT
        while True:
            connection, sent = _Connection(str(self.socket)), False
            try:
                connection.request("GET", path)
                sent = True
                response = connection.getresponse()
                body = response.read()
                assert response.status == 200, self.log()
                return json.loads(body)
            except (OSError, http.client.HTTPException) as error:
                if sent:
                    self.lost.append(error)
                if clock() > deadline or self.process.poll() is not None:
                    raise AssertionError(self.log()) from error
                _pause.wait(0.02)
            finally:
                connection.close()

    def ask_all(self, workers: int, seen: set[int] | None = None) -> tuple[set[int], int]:
        """Send concurrent requests until `workers` workers that are not in `seen` have responded.

        Returns the process ids of all that responded, and the number of responses. Checks that each request was counted
        once. A lost request may or may not have been counted.
        """
        found: set[int] = set()
        counts: list[int] = []
        with ThreadPoolExecutor(2 * workers) as callers:
            while len(found - (seen or set())) < workers:
                answers = list(callers.map(self.get, ["/"] * 2 * workers))
                found |= {answer["pid"] for answer in answers}
                counts += [answer["count"] for answer in answers]
        assert len(set(counts)) == len(counts), "two requests got the same count"
        assert max(counts) - min(counts) < len(counts) + len(self.lost), "a request was counted twice"
        return found, len(counts)

    def stop(self, number: int = signal.SIGTERM) -> int:
        """Send the signal, and return the exit code."""
        self.process.send_signal(number)
        return self.process.wait(MAX_WAIT)

    def log(self) -> str:
        return self._program.output


class _Connection(http.client.HTTPConnection):
    def __init__(self, path: str) -> None:
        super().__init__("localhost", timeout=MAX_WAIT)
        self._path = path

    def connect(self) -> None:
        self.sock = socket.socket(socket.AF_UNIX)
        self.sock.settimeout(MAX_WAIT)
        self.sock.connect(self._path)
