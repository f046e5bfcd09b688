"""gunicorn on the three machines of docs/operations/fixed-machines.md, with access to each worker."""

import contextlib
import json
import os
import signal
import socket
from collections.abc import Iterator
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from typing import Any

from coord._consensus.storage.directory import LOCK, is_locked
from real.contrib.machines import Machines, unit_command, unit_variables
from real.metrics.grafana import worker
from support.harness import Harness
from support.ports import free_port
from support.server import Server
from support.waiting import MAX_WAIT, until

NODES = WEB_1, WEB_2, WEB_3 = "web-1", "web-2", "web-3"
WORKERS = 4


@dataclass(frozen=True)
class WorkerSocket:
    """The Unix socket on which one gunicorn worker takes commands."""

    node: str
    path: Path

    @property
    def pid(self) -> int:
        return int(self.path.stem)

    def call(self, *command: Any) -> Any:
        """Call a method of `worker.Commands`."""
        with socket.socket(socket.AF_UNIX) as connection:
            connection.settimeout(MAX_WAIT)
            connection.connect(str(self.path))
            with connection.makefile("rw") as stream:
                print(json.dumps(command), file=stream, flush=True)
                response = stream.read()
        assert response, f"{command} failed on {self.node}:\n{self.path.with_name('log').read_text()}"
        return json.loads(response)


class GunicornCluster:
    """Finds the workers and the member of each machine. They are children of gunicorn, so they are not `Program`s."""

    def __init__(self, harness: Harness, preload: bool) -> None:
        self.preload = preload
        self._directory = harness.directory
        self._machines = Machines(harness.directory, harness)
        self._servers: dict[str, Server] = {}
        self._application_address = f"127.0.0.1:{free_port()}"
        #: The node behind each of Prometheus's targets. web-1 is scraped twice: also through the application.
        self.targets = {self._machines.metrics_address(_number(node)): node for node in NODES}
        self.targets[self._application_address] = WEB_1

    def start(self, node: str) -> None:
        command = [part for part in unit_command() if self.preload or part != "--preload"]
        command += ["--config", f"python:{worker.__name__}"]
        if node == WEB_1:
            command += ["--bind", self._application_address]
        self._servers[node] = self._machines.start(_number(node), command, unit_variables(node))

    def request(self, node: str) -> int:
        """Send a request to the application, and return its count of requests."""
        return self._servers[node].get()

    def workers(self, node: str) -> list[WorkerSocket]:
        """Return the workers of a machine, once all are ready. One that runs the member comes first."""
        directory = self.data_dir(node).parent
        until(lambda: len(list(directory.glob("*.worker"))) == WORKERS, f"the workers of {node}")
        member = self.member_pid(node)
        workers = [WorkerSocket(node, path) for path in directory.glob("*.worker")]
        return sorted(workers, key=lambda one: (one.pid != member, one.pid))

    def data_dir(self, node: str) -> Path:
        return self._directory / str(_number(node)) / "state"

    def log_bytes(self, node: str) -> int:
        return sum(path.stat().st_size for path in self.data_dir(node).glob("wal-*"))

    def member_pid(self, node: str) -> int:
        return int(until((self.data_dir(node) / LOCK).read_text, f"the member of {node}"))

    def status(self) -> dict[str, Any]:
        """Return the Raft leader and term, as seen by web-2, whose member is never killed."""
        return self.workers(WEB_2)[0].call("status")

    @contextlib.contextmanager
    def paused_members(self, *nodes: str) -> Iterator[None]:
        with contextlib.ExitStack() as resume:
            for pid in map(self.member_pid, nodes):
                os.kill(pid, signal.SIGSTOP)
                resume.callback(os.kill, pid, signal.SIGCONT)
                until(partial(_is_stopped, pid), "SIGSTOP")
            yield

    def kill_worker(self, victim: WorkerSocket) -> None:
        """Kill a worker, and wait until gunicorn has replaced it."""
        victim.path.unlink()
        os.kill(victim.pid, signal.SIGKILL)
        self.workers(victim.node)

    def kill_member(self, node: str) -> None:
        """Kill the process that runs the member, and wait until the machine has all its workers again."""
        workers, master = self.workers(node), self._servers[node].process
        assert self.member_pid(node) == (master.pid if self.preload else workers[0].pid)
        if not self.preload:
            self.kill_worker(workers[0])
            return
        # With KillMode=mixed and Restart=always, systemd kills the remaining processes and starts the unit again.
        master.kill()
        os.killpg(master.pid, signal.SIGKILL)
        master.wait()
        until(lambda: not is_locked(str(self.data_dir(node))), "the end of the killed processes")
        for one in workers:
            one.path.unlink()
        self.start(node)
        self.workers(node)


def _is_stopped(pid: int) -> bool:
    """Return whether all threads have stopped. On a busy machine they continue for a while after the signal."""
    with contextlib.suppress(FileNotFoundError, ProcessLookupError):  # a thread has ended meanwhile
        return all("State:\tT" in path.read_text() for path in Path(f"/proc/{pid}/task").glob("*/status"))
    return False


def _number(node: str) -> int:
    return NODES.index(node) + 1
