"""Starts workers that declare one schedule, and reads their journal. The benchmark and the campaign use it too."""

import fcntl
import io
import itertools
import json
import os
import signal
import time
from collections import Counter
from contextlib import contextmanager, redirect_stdout, suppress
from typing import NamedTuple

import coord
from coord._consensus.security.keys import generate
from coord._extensions.jobs.once import records
from support.harness import Harness
from support.ports import free_port
from support.server_options import UVICORN_OPTIONS
from support.waiting import MAX_WAIT, until

_WSGI = "real.jobs.schedules.wsgi:application"
_ASGI = "real.jobs.schedules.asgi:application"
_GUNICORN = "gunicorn", "--bind=unix:http"
#: The command of each kind of server. The other kinds, "processes" and "etcd", start each worker as a separate program.
_SERVERS = {
    "uvicorn": ("uvicorn", _ASGI, "--uds=http", *UVICORN_OPTIONS),
    "gunicorn": (*_GUNICORN, _WSGI),
    "gunicorn-preload": (*_GUNICORN, _WSGI, "--preload"),
    "gunicorn-asgi": (*_GUNICORN, _ASGI, "-k", "uvicorn.workers.UvicornWorker"),
}


@contextmanager
def command_harness(directory=None):
    """Yield a harness for use outside pytest, which prints the output of its programs only after an error.

    directory: a place for the hosts' files, which is not deleted. Use this function only in the main thread.
    """
    with Harness() as harness:
        harness.directory = directory or harness.directory
        yield harness
        with redirect_stdout(io.StringIO()):
            harness.close()


class Event(NamedTuple):
    """A line of the journal."""

    #: "ready", "start", "prolonged", "end" or "blocked" from a worker, or a fault that the driver has recorded.
    kind: str
    due: float
    time: float
    pid: int


class ScheduleDriver:
    """Workers on simulated machines. Each machine has its own data directory and member, and the group uses keys."""

    def __init__(
        self,
        harness,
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
    ):
        """machines: the number of workers on each machine. options: for `coord.Options`. schedule: keywords for
        `schedule`. overdue: the job has one missed due time, instead of one every `period` seconds. clock_offset:
        seconds that the workers add to their wall clock. mode: for `coord.open`. releases: the directory of an earlier
        release, by the number of the machine that runs it."""
        self.kind = kind
        self.machines = machines
        self.period = period
        self.releases = releases or {}
        self._directory = harness.directory
        # The harness's own journal has no order between kinds of events, and the driver cannot write to it.
        self._journal = self._directory / "events"
        fcntl.flock(harness.enter_context(self._journal.open("w")), fcntl.LOCK_EX)
        generate(str(self._directory / "key"))
        self._peers = {f"m{number}": f"tcp://127.0.0.1:{free_port()}" for number in range(len(machines))}
        if kind == "etcd":
            self._hosts = harness.deploy("etcd", clients=len(machines))
        else:
            self._hosts = [harness.host(name) for name in self._peers]
        self._settings = {
            "directory": str(self._directory),
            "secret": (self._directory / "key").read_text().split()[-1],
            "options": options or {},
            "schedule": schedule or {},
            "overdue": overdue,
            "clock_offset": clock_offset,
            "period": period,
            "mode": mode,
        }

    def start(self):
        """Start all workers, and wait until each has declared the schedule. After `stop`, they keep their data."""
        expected = len(self.events("ready")) + sum(self.machines)
        if self.kind == "gunicorn-preload":
            expected += len(self.machines)
        started = []
        for number, (host, name, workers) in enumerate(zip(self._hosts, self._peers, self.machines, strict=True)):
            member = {"name": name, "bind": self._peers[name], "peers": self._peers}
            settings = {
                "release": self.releases.get(number),
                "SCHEDULING": json.dumps({**self._settings, "member": member}),
                "DATA": host.data_dir,
            }
            if self.kind in _SERVERS:
                started.append(host.start("-m", *_SERVERS[self.kind], f"--workers={workers}", forked=False, **settings))
            else:
                started += [host.start("-m", "real.jobs.schedules.plain", **settings) for _ in range(workers)]

        def is_ready():
            assert all(program.is_running for program in started), "a server has exited"
            return len(self.events("ready")) >= expected

        until(is_ready, "all workers to start")

    @property
    def programs(self):
        """The processes that were started directly, such as the masters of gunicorn."""
        return [program for host in self._hosts for program in host.programs]

    def stop(self):
        """Stop all workers gracefully, and at the same time."""
        for program in self.programs:
            program.send_signal(signal.SIGTERM)
        until(lambda: not any(program.is_running for program in self.programs), "all workers to exit")

    def prolong_next_run(self, seconds):
        """Make the next run take `seconds`, in whichever worker it starts."""
        (self._directory / "new").write_text(str(seconds))
        (self._directory / "new").rename(self._directory / "prolong")

    def start_and_kill_first_run(self):
        """Start all workers, and send SIGKILL to the one that is in the first run. Return that run's due time."""
        self.prolong_next_run(3600)
        self.start()
        (run,) = until(lambda: self.events("prolonged"), "the first run")
        os.kill(run.pid, signal.SIGKILL)
        return run.due

    def events(self, *kinds):
        """Return the events of these kinds, in the order in which they happened."""
        rows = map(str.split, self._journal.read_text().split("\n")[:-1])
        return [Event(kind, float(due), float(time), int(pid)) for kind, due, time, pid in rows if kind in kinds]

    def record(self, kind, pid):
        """Add an event of the driver to the journal, and return it."""
        event = Event(kind, 0.0, time.time(), pid)
        with self._journal.open("a") as journal:
            journal.write(" ".join(map(str, event)) + "\n")
        return event

    def block_event_loop(self, pid):
        """Make a callback block the event loop of an ASGI worker, until `unblock_event_loop`."""
        earlier = len(self.events("blocked"))
        (self._directory / "block").touch()
        os.kill(pid, signal.SIGURG)
        until(lambda: len(self.events("blocked")) > earlier, "the event loop to block")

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
            (record,) = until(lambda: [one for one in records(client.config) if one.state == state], state)
        return record

    def runs_earlier_release(self, pid):
        """Return whether `pid` is a live worker of an earlier release."""
        with suppress(ProcessLookupError):
            return os.getpgid(pid) in {one.pid for number in self.releases for one in self._hosts[number].programs}
        return False

    def log(self):
        return "".join(program.output + program.errors for program in self.programs)
