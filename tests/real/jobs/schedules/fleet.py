"""Starts workers that declare one schedule, and reads their journal. The benchmark and the campaign use it too."""

from __future__ import annotations

import fcntl
import itertools
import json
import os
import signal
import tempfile
import time
from collections import Counter
from contextlib import ExitStack, suppress
from pathlib import Path
from typing import NamedTuple

import coord
from coord._consensus.security.keys import generate
from coord._features.jobs.once import records
from support.checkout import search_path
from support.etcd_servers import Etcd
from support.ports import free_port
from support.server import Server
from support.waiting import MAX_WAIT, until

_GUNICORN = "gunicorn", "real.jobs.schedules.wsgi:application", "--bind=unix:{socket}", "--timeout=0"
#: The command of each kind of server. The other kinds, "processes" and "etcd", start each worker by itself.
_SERVERS = {
    "uvicorn": ("uvicorn", "real.jobs.schedules.asgi:application", "--uds={socket}"),
    "gunicorn": _GUNICORN,
    "gunicorn-preload": (*_GUNICORN, "--preload"),
    "gunicorn-asgi": (
        "gunicorn",
        "real.jobs.schedules.asgi:application",
        *_GUNICORN[2:],
        "-k",
        "uvicorn.workers.UvicornWorker",
    ),
}


class Event(NamedTuple):
    """A line of the journal."""

    #: "ready", "start", "prolonged", "end" or "blocked" from a worker, or a fault that the driver has recorded.
    kind: str
    due: float
    time: float
    pid: int


class Fleet(ExitStack):
    """Workers on simulated machines. Each machine has its own data directory and member, and the group uses keys."""

    def __init__(
        self,
        kind,
        machines,
        *,
        options=None,
        schedule=None,
        overdue=False,
        clock_offset=0.0,
        period=1,
        mode="auto",
        releases=None,
        directory=None,
    ):
        """machines: the number of workers on each machine. options: for `coord.Options`. schedule: keywords for
        `schedule`. overdue: the job has one missed due time, instead of one every `period` seconds. clock_offset:
        seconds that the workers add to their wall clock. mode: for `coord.open`. releases: the directory of an earlier
        release, by the number of the machine that runs it."""
        super().__init__()
        self.kind, self.machines, self.period, self._servers = kind, machines, period, []
        self.releases = {f"m{number}": path for number, path in (releases or {}).items()}
        self._earlier_servers = set()
        self._directory = Path(directory or self.enter_context(tempfile.TemporaryDirectory(prefix="coord")))
        fcntl.flock(self.enter_context((self._directory / "journal").open("w")), fcntl.LOCK_EX)
        generate(str(self._directory / "key"))
        self._peers = {f"m{number}": f"tcp://127.0.0.1:{free_port()}" for number in range(len(machines))}
        self._settings = {
            "directory": str(self._directory),
            "secret": (self._directory / "key").read_text().split()[-1],
            "etcd": self.enter_context(Etcd()).address if kind == "etcd" else None,
            "options": options or {},
            "schedule": schedule or {},
            "overdue": overdue,
            "clock_offset": clock_offset,
            "period": period,
            "mode": mode,
        }

    def start(self):
        """Start all workers, and wait until each has declared the schedule. After `stop`, they keep their data."""
        earlier, expected = len(self._servers), len(self.events("ready")) + sum(self.machines)
        if self.kind == "gunicorn-preload":
            expected += len(self.machines)
        for name, workers in zip(self._peers, self.machines, strict=True):
            if self.kind in _SERVERS:
                self._launch(name, *_SERVERS[self.kind], f"--workers={workers}")
            else:
                for _ in range(workers):
                    self._launch(name, "real.jobs.schedules.plain")

        def is_ready():
            assert all(server.process.poll() is None for server in self._servers[earlier:]), "a server has exited"
            return len(self.events("ready")) >= expected

        self.wait(is_ready, "all workers to start")

    def stop(self):
        """Stop all workers gracefully."""
        for server in self._servers:
            server.process.terminate()
        for server in self._servers:
            server.process.wait(MAX_WAIT)

    def prolong_next_run(self, seconds):
        """Make the next run take `seconds`, in whichever worker it starts."""
        (self._directory / "new").write_text(str(seconds))
        (self._directory / "new").rename(self._directory / "prolong")

    def start_and_kill_first_run(self):
        """Start all workers, and send SIGKILL to the one that is in the first run. Return that run's due time."""
        self.prolong_next_run(3600)
        self.start()
        (run,) = self.wait(lambda: self.events("prolonged"), "the first run")
        os.kill(run.pid, signal.SIGKILL)
        return run.due

    def wait(self, condition, what):
        """Return the result of `condition` once it is true. A timeout shows the workers' logs."""
        try:
            return until(condition, what)
        except AssertionError as error:
            raise AssertionError(f"{error}\n{self.log()}") from None

    def events(self, *kinds):
        """Return the events of these kinds, in the order in which they happened."""
        rows = map(str.split, (self._directory / "journal").read_text().split("\n")[:-1])
        return [Event(kind, float(due), float(time), int(pid)) for kind, due, time, pid in rows if kind in kinds]

    def record(self, kind, pid):
        """Add an event of the driver to the journal, and return it."""
        event = Event(kind, 0.0, time.time(), pid)
        with (self._directory / "journal").open("a") as journal:
            journal.write(" ".join(map(str, event)) + "\n")
        return event

    def block_event_loop(self, pid):
        """Make a callback block the event loop of an ASGI worker, until `unblock_event_loop`."""
        earlier = len(self.events("blocked"))
        (self._directory / "block").touch()
        os.kill(pid, signal.SIGURG)
        self.wait(lambda: len(self.events("blocked")) > earlier, "the event loop to block")

    def unblock_event_loop(self):
        (self._directory / "block").unlink()

    def duplicates(self):
        """Return the due times that were started more than once."""
        return [due for due, count in Counter(event.due for event in self.events("start")).items() if count > 1]

    def overlaps(self):
        """Return the starts that happened during another run."""
        pairs = itertools.pairwise(self.events("start", "end"))
        return [second for first, second in pairs if first.kind == second.kind == "start"]

    def wait_for_record(self, state):
        """Return the job's only record, once it has this state."""
        keys = coord.Keys(self._settings["secret"])
        with coord.connect(list(self._peers.values()), keys=keys, timeout=MAX_WAIT) as client:
            (record,) = self.wait(lambda: [one for one in records(client.config) if one.state == state], state)
        return record

    def server_pids(self):
        """Return the process ids of what was started directly, such as the masters of gunicorn."""
        return {server.process.pid for server in self._servers}

    def runs_earlier_release(self, pid):
        """Return whether `pid` is a live worker of an earlier release."""
        with suppress(ProcessLookupError):
            return os.getpgid(pid) in self._earlier_servers
        return False

    def log(self):
        return "".join(server.log() for server in self._servers)

    def _launch(self, name, *command):
        directory = self._directory / str(len(self._servers))
        directory.mkdir()
        member = {"name": name, "bind": self._peers[name], "peers": self._peers}
        variables = {"SCHEDULING": json.dumps({**self._settings, "member": member})}
        variables["XDG_RUNTIME_DIR"] = str(directory)  # gunicorn's control socket
        if name in self.releases:
            variables["PYTHONPATH"] = search_path(self.releases[name])
        # `python -m` imports from its working directory first.
        server = Server(directory, *command, data=self._directory / name, variables=variables, cwd=directory)
        self._servers.append(self.enter_context(server))
        if name in self.releases:
            self._earlier_servers.add(server.process.pid)
