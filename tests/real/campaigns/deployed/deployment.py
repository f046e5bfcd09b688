"""Three hosts that share a key, and a fourth with clients only, each in a network namespace of its own.

The hosts run their member in the three ways that `coord.open` offers. They share the machine's clock, which makes
their histories comparable, and its process ids.
"""

import contextlib
import json
import os
import secrets
import signal
import subprocess
import sys
import time
from collections.abc import Callable
from pathlib import Path
from typing import Any

import coord
from coord._consensus.storage.directory import LOCK
from coord._platform.clock import clock
from real.campaigns.deployed import progress, service
from real.campaigns.deployed.progress import Statuses
from real.campaigns.faults.clients import PREFIX
from support.checkout import search_path
from support.namespaces import Namespaces
from support.waiting import MAX_WAIT

#: The member runs in the master (as with `gunicorn --preload`), in a worker, and in a worker's helper process.
PRELOADED, THREAD, HELPER = MEMBERS = "abc"
CLIENTS = "x"
HOSTS = MEMBERS + CLIENTS
_OPEN = {PRELOADED: {"on_fork": "attach"}, THREAD: {"mode": "thread"}, HELPER: {"mode": "process"}}
#: The `cache=` of the worker in each slot. A slot's name starts with that of its host. Every cache covers all keys that
#: are read, because only then are reads ordered across keys.
SLOTS: dict[str, list[str]] = {
    **{"a1": [], "a2": [], "a3": []},
    **{"b1": [], "b2": [], "b3": [PREFIX]},
    **{"c1": [], "c2": [], "c3": [PREFIX]},
    **{"x1": [PREFIX], "x2": ["", PREFIX]},
}


class Deployment:
    """A context manager. On exit, all processes are killed and the namespaces disappear with them."""

    def __init__(self, directory: Path, seed: int) -> None:
        self.directory = directory
        self.network = Namespaces(HOSTS)
        self._seed = seed
        self._secret = secrets.token_hex(32)
        self._masters: dict[str, subprocess.Popen[bytes]] = {}
        #: The process last seen in each slot, and the processes that were killed on purpose.
        self._workers: dict[str, int] = {}
        self._killed: set[int] = set()
        #: The process that runs each host's member; forgotten when a process of that host is killed.
        self._members: dict[str, int] = {}
        (directory / service.EXITS).touch()

    def __enter__(self) -> Deployment:
        return self

    def __exit__(self, *error: object) -> None:
        with contextlib.ExitStack() as stack:
            stack.callback(self.network.close)
            for host in self._masters:
                stack.callback(self._kill_group, host)

    # -- Processes

    def start(self, host: str) -> None:
        """Start the service of a host. Does not wait for it."""
        settings: dict[str, Any] = {"directory": str(self.directory), "seed": self._seed, "parent": os.getpid()}
        settings["workers"] = {slot: cache for slot, cache in SLOTS.items() if slot[0] == host}
        peers = {name: self.network.addresses[name] for name in MEMBERS}
        if host == CLIENTS:
            settings["connect"] = list(peers.values())
        else:
            own = {"name": host, "data_dir": str(self.directory / host), **_OPEN[host]}
            settings["open"] = {"peers": peers, "bind": "tcp://0.0.0.0:7400", "metrics": "0.0.0.0:9464", **own}
        environment = {**os.environ, "COORD_SECRET": self._secret}
        environment["PYTHONPATH"] = search_path(Path(coord.__file__).parent.parent)
        if environment.pop("PYTHONDONTWRITEBYTECODE", ""):
            # Otherwise each new helper process would spend seconds compiling coord.
            environment["PYTHONPYCACHEPREFIX"] = str(self.directory / "pycache")
        with open(self.directory / f"{host}.log", "ab") as log:
            self._masters[host] = subprocess.Popen(
                [*self.network.prefix(host), sys.executable, "-m", service.__name__, json.dumps(settings)],
                env=environment,
                cwd=self.directory,
                stdin=subprocess.DEVNULL,
                stdout=log,
                stderr=log,
                start_new_session=True,
            )

    def kill_service(self, host: str) -> None:
        """Kill the master of a host and all its workers."""
        self._killed.update(pid for slot, pid in self._workers.items() if slot[0] == host)
        self._kill_group(host)
        del self._masters[host]
        self._members.pop(host, None)

    def kill(self, host: str, pid: int) -> None:
        self._members.pop(host, None)
        self._killed.add(pid)
        os.kill(pid, signal.SIGKILL)

    def _kill_group(self, host: str) -> None:
        with contextlib.suppress(ProcessLookupError):
            os.killpg(self._masters[host].pid, signal.SIGKILL)
        self._masters[host].wait()

    def worker(self, slot: str) -> int:
        return self._workers[slot]

    def member(self, host: str) -> int:
        """Return the id of the process that runs the member of a host, once there is one."""

        def holder() -> int:
            with contextlib.suppress(ValueError, ProcessLookupError):
                pid = int((self.directory / host / LOCK).read_text())
                if pid not in self._killed and os.getpgid(pid) == self._masters[host].pid:
                    return pid
            return 0

        self._wait(lambda _: [] if holder() else [f"no process runs the member of {host}"])
        pid = holder()
        assert self._members.setdefault(host, pid) == pid, f"the member of {host} moved without a kill. See {host}.log."
        return pid

    def leader(self) -> str:
        """Return the leader's name, once all workers agree on it."""

        def disagreement(statuses: Statuses) -> list[str]:
            leaders = {slot: status.get("leader") for slot, status in statuses.items()}
            return [] if len(set(leaders.values())) == 1 and all(leaders.values()) else [f"no agreed leader: {leaders}"]

        return str(self._wait(disagreement)["a1"]["leader"])

    # -- Progress

    def wait_for_progress(self, *, promptly: bool = False) -> None:
        """Wait until every worker has completed each kind of call that starts after now, has watched the writes, and is
        attached to the member of its own host. `promptly`: also apply `progress.require_prompt_writes`."""
        since, before = clock(), self._statuses()

        def missing(statuses: Statuses) -> list[str]:
            if promptly:
                progress.require_prompt_writes(before, statuses, since)
            return progress.stalled(statuses, since) + progress.attached_elsewhere(statuses, MEMBERS)

        written = max(status["written"] for status in self._wait(missing).values())
        self._wait(lambda statuses: progress.watches_behind(statuses, written))
        for host in MEMBERS:
            self.member(host)  # fails if the member has crashed

    def finish(self) -> list[dict[str, list[Any]]]:
        """Stop the load. Returns the config map as each worker reads it after the last write."""
        (self.directory / service.REST).touch()
        statuses = self._wait(lambda statuses: progress.lacking(statuses, "rested"))
        last = max(status["rested"] for status in statuses.values())
        service.write_json(self.directory / service.FINAL, last)
        self._wait(lambda statuses: progress.lacking(statuses, "final") + progress.watches_behind(statuses, last))
        return [json.loads((self.directory / f"{slot}.final").read_text()) for slot in SLOTS]

    def _wait(self, missing: Callable[[Statuses], list[str]]) -> Statuses:
        """Poll the workers' statuses until `missing` returns an empty list. Returns these statuses."""
        deadline = clock() + MAX_WAIT
        while problems := missing(statuses := self._statuses()):
            assert clock() < deadline, f"no progress for {MAX_WAIT:g} s without a fault: {'; '.join(problems)}"
            time.sleep(0.1)
        return statuses

    def _statuses(self) -> Statuses:
        """Read the status of each slot, which is empty until a live worker has written one."""
        for host, master in self._masters.items():
            assert master.poll() is None, f"the master of {host} exited by itself. See {host}.log."
        crashed = set(map(int, (self.directory / service.EXITS).read_text().split())) - self._killed
        assert not crashed, f"the workers {sorted(crashed)} exited by themselves. See the logs."
        statuses: Statuses = {slot: {} for slot in SLOTS}
        for slot in SLOTS:
            with contextlib.suppress(FileNotFoundError):
                status = json.loads((self.directory / f"{slot}.status").read_text())
                self._workers[slot] = status["pid"]
                if status["pid"] not in self._killed:
                    statuses[slot] = status
        return statuses
