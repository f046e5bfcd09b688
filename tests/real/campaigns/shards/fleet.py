"""Hosts on loopback addresses, with keys, whose forked workers call `coord.open` and share items. Linux only."""

import os
import signal
import sys
from collections import Counter
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Any

from coord._consensus.wire.owner_names import shown
from coord._platform.clock import clock
from coord._records.shard_layout import worker_prefix
from real.campaigns.shards import journal
from real.campaigns.shards.application import JOURNAL, NAME
from real.elastic.fleet import DEADLINE, Pod
from real.elastic.loopback import LoopbackFleet

#: The master is `real.campaigns.shards.master` or gunicorn. With "preload", it opens the coordinator before it forks.
SERVERS = "fork", "fork-preload", "gunicorn", "gunicorn-preload"
_MASTER = "import real.elastic.pod_system as s; s.install(); import real.campaigns.shards.master as m; m.main()"


class ShardedFleet(LoopbackFleet):
    def __init__(
        self,
        directory: Path,
        *,
        count: int,
        workers: Sequence[int],
        servers: Sequence[str],
        elastic: bool = False,
        fenced: bool = False,
        options: Mapping[str, Any] | None = None,
        **shards: Any,
    ) -> None:
        """workers: the number on each host. servers: used in rotation. elastic: `voters=3` and DNS instead of fixed
        peers, so that hosts can be replaced. fenced: owners write through a `FenceGuard`. shards: for `shards()`."""
        super().__init__(directory, options=options)
        self._sizes, self._servers, self._elastic = workers, servers, elastic
        #: The number of workers that `start_all` starts.
        self.size = sum(workers)
        self.settings.update(fenced=fenced, shards={"count": count, **shards})
        self.journal = journal.Journal(directory / JOURNAL)
        #: The workers that were killed, terminated or paused one by one.
        self._absent: set[int] = set()

    def start(self, **arguments: Any) -> Pod:
        number = len(self.pods)
        self.settings["workers"] = self._sizes[number % len(self._sizes)]
        if not self._elastic:
            peers = {f"pod-{each}": f"tcp://127.1.0.{each + 1}:{self.port}" for each in range(len(self._sizes))}
            arguments.update(name=f"pod-{number}", peers=peers, voters=None, seeds=None)
        mode = "preload" if self.server(f"pod-{number}").endswith("preload") else "thread"
        return super().start(**{"mode": mode, "timeout": 120.0, **arguments})

    def server(self, host: str) -> str:
        return self._servers[int(host.removeprefix("pod-")) % len(self._servers)]

    def command(self, name: str) -> list[str]:
        if self.server(name).startswith("gunicorn"):
            return [sys.executable, "-m", "gunicorn", "--config=python:real.campaigns.shards.gunicorn_config"]
        return [sys.executable, "-c", _MASTER]

    # -- Actions

    def start_all(self) -> None:
        """Start all hosts. Does not wait."""
        for _ in self._sizes:
            self.start()

    def add_worker(self, pod: Pod) -> int:
        """Have a master fork one more worker. Returns its process id, once it has registered itself."""
        before = set(self.workers())
        os.kill(pod.main_pid, signal.SIGTTIN)
        (pid,) = self.wait(lambda: set(self.workers()) - before, "a new worker")
        with self.connect() as client:

            def joined() -> bool:
                keys = client.config.keys(worker_prefix(NAME), timeout=DEADLINE)
                return any(pid_of(shown(key)) == pid for key in keys)

            self.wait(joined, "the new worker to join")
        return pid

    def signal_worker(self, pid: int, number: signal.Signals) -> None:
        """Send SIGKILL, SIGTERM, SIGSTOP or SIGCONT. Waits for the exit after the first two."""
        sent = clock()
        os.kill(pid, number)
        if number == signal.SIGCONT:
            self._absent.remove(pid)
            return
        self._absent.add(pid)
        if number != signal.SIGSTOP:
            self.wait(lambda: not _is_alive(pid), f"worker {pid} to exit")
        if number == signal.SIGKILL:
            self.journal.record_kill(pid, sent)

    def kill(self, *pods: Pod) -> None:
        victims = {pid: self.host_of(pid) for pid in self.workers() if self.host_of(pid) in pods}
        super().kill(*pods)
        for pid, pod in victims.items():
            self.wait(lambda pid=pid: not _is_alive(pid), f"worker {pid} to exit")
            self.journal.record_kill(pid, pod.signalled_at)

    def finish(self) -> None:
        """Stop all hosts cleanly, and run the checkers."""
        self.terminate(*self.running)
        self.wait_exited(self.pods)
        self.journal.read()
        journal.check(self.journal.runs)
        assert not self.journal.active, f"processes exited without stopping their work: {self.journal.active}"
        for pod in self.pods:
            assert "Traceback" not in self.log(pod), self.log(pod)

    # -- Observations

    def workers(self) -> list[int]:
        """Return the process ids of the workers that should own items, oldest first."""
        self.journal.read()
        hosts = {pod.name for pod in self.running}
        started = [pid for pid, host in self.journal.hosts.items() if host in hosts and pid not in self._absent]
        return [pid for pid in started if _is_alive(pid)]

    def host_of(self, pid: int) -> Pod:
        return next(pod for pod in self.pods if pod.name == self.journal.hosts[pid])

    def wait_workers(self, number: int) -> None:
        self.wait(lambda: len(self.workers()) == number, f"{number} workers")

    def wait_balanced(self) -> dict[int, journal.Run]:
        """Wait until the workers, and no other running process, work on even shares of all items. Returns the runs."""

        def balanced() -> dict[int, journal.Run]:
            workers, count = self.workers(), self.settings["shards"]["count"]
            runs = [run for run in self.journal.active.values() if run.pid not in self._absent]
            loads = Counter(dict.fromkeys(workers, 0))
            loads.update(run.pid for run in runs)
            complete = sorted((run.item, run.layout) for run in runs) == [(item, count) for item in range(count)]
            even = complete and len(loads) == len(workers) and max(loads.values()) - min(loads.values()) <= 1
            return {run.item: run for run in runs} if even else {}

        return self.wait(balanced, "even shares of all items")

    def _describe(self) -> str:
        loads = Counter(run.pid for run in self.journal.active.values())
        return f"Workers: {self.workers()}. Items of each process: {dict(loads)}. {super()._describe()}"


def pid_of(worker: str) -> int:
    """Return the process id with which the name of a process of `coord.open` ends."""
    return int(worker.rpartition("-")[2])


def _is_alive(pid: int) -> bool:
    try:
        return Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()[0] != "Z"
    except FileNotFoundError, ProcessLookupError:
        return False
