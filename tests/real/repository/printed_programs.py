"""The manual's long-running programs, and stores that a test can stop for all of them at the same time.

The programs run unchanged. Environment variables select the deployment, and each program has its own group.
"""

import os
import shlex
import signal
import subprocess
import sys
import tempfile
from contextlib import ExitStack, suppress
from dataclasses import dataclass
from pathlib import Path

import coord
from real.health import daemon_programs as daemon
from real.repository import deployment_commands as deployment
from support.pages import ROOT, blocks, read, shell_variables
from support.ports import free_port
from support.server import environment
from support.waiting import LONG_WAIT, until


@dataclass
class Program:
    files: dict[str, str]
    command: str = "python main.py"
    #: Strings that the program prints, and keys that it writes, whenever it works.
    prints: tuple[str, ...] = ()
    writes: tuple[str, ...] = ()
    #: A job that is due too rarely to wait for, so the test triggers it.
    job: str | None = None
    #: The exit status after SIGTERM.
    status: int = 0


def script(code, status=-signal.SIGTERM, **arguments):
    return Program({"main.py": code}, status=status, **arguments)


def last_line(block):
    return block.splitlines()[-1]


README = blocks((ROOT / "README.md").read_text(encoding="utf-8"))[0]
(WORKER,) = blocks(read("tutorial"))
LEADER, SECOND_LOOP, *_ = blocks(read("elections"))
(NIGHTLY,) = blocks(read("schedules"))
*_, WEBHOOKS = blocks(read("operating-jobs"))
# A lock during the start makes an outage harder to survive, so the programs that can have one do.
FASTAPI = deployment.MIGRATING_FASTAPI
WSGI = deployment.MIGRATING_WSGI
FACTORY = deployment.MIGRATING_FACTORY
DJANGO_JOBS = deployment.DJANGO_JOBS
FLASK = deployment.FLASK
TASKS = deployment.TASKS
REPORT = ("reports/last",)
ALERTS = ("sends the alerts",)
BIND = " --bind unix:http"
PROGRAMS = {
    "readme": Program({"app.py": README}, "gunicorn app:app --workers 3" + BIND, prints=("polls for orders",)),
    "tutorial": script(WORKER, prints=("wrote invoice",), status=143),
    "elections": script(
        LEADER.replace("here.wait()", f"{SECOND_LOOP}here.wait()"), writes=("poller", "refunds/poller")
    ),
    "nightly": script(NIGHTLY, writes=REPORT, job="reports/nightly"),
    "webhooks": script(WEBHOOKS, writes=("webhooks/sent",), job="webhooks"),
    "daemon": script(daemon.PROGRAMS["plain"], prints=ALERTS, status=143),
    "daemon-handler": script(daemon.PROGRAMS["handler"], prints=ALERTS, status=0),
    "daemon-asyncio": script(daemon.PROGRAMS["asyncio"], prints=ALERTS, status=0),
    "fastapi": Program(
        {"main.py": FASTAPI}, last_line(deployment.UVICORN) + " --uds http", prints=("polls for orders",), writes=REPORT
    ),
    "django": Program(
        {"settings.py": deployment.SETTINGS, "shop/jobs.py": DJANGO_JOBS, "wsgi.py": WSGI},
        "gunicorn wsgi" + BIND,
        writes=("sessions/deleted",),
        job="sessions/clear",
    ),
    "flask": Program({"app.py": FLASK}, last_line(deployment.GUNICORN) + BIND, writes=REPORT, job="report"),
    "factory": Program({"shop.py": FACTORY}, "gunicorn shop:create_app()" + BIND, writes=REPORT, job="report"),
    "dedicated-worker": Program({"shop.py": FACTORY}, deployment.FACTORY_WORKER, writes=REPORT, job="report"),
    "celery": Program(
        {"tasks.py": TASKS}, "celery -A tasks --broker memory:// worker --concurrency 1", writes=REPORT, job="report"
    ),
}

#: One host's member of each group. A process for each member would overload a small machine.
HOST = """
import signal, sys
import coord
name, *groups = sys.argv[1:]
nodes = []
for group, text in map(str.split, groups):
    peers = dict(peer.split("=") for peer in text.split(","))
    member = {"group": group, "bind": peers[name], "peers": peers, "expect": 2, "data_dir": f"{name}-{group}"}
    node = coord.Node(name, **member, mode="thread", registry=None)
    nodes.append(node.start())
signal.pause()
"""


class ThreeHosts:
    """The programs run on host a, which has no majority while b and c are down."""

    def __init__(self, directory):
        self._directory = directory
        self._hosts = []
        self._addresses = {group: {host: f"tcp://127.0.0.1:{free_port()}" for host in "abc"} for group in PROGRAMS}

    def variables(self, group):
        return {"COORD_NAME": "a", "COORD_BIND": self._addresses[group]["a"], "COORD_PEERS": self._peers(group)}

    def endpoint(self, group):
        return self._addresses[group]["b"]

    def start(self):
        groups = [f"{group} {self._peers(group)}" for group in self._addresses]
        for host in "bc":
            command = [sys.executable, "-c", HOST, host, *groups]
            # Linux divides the CPU among sessions, and each program has its own.
            process = subprocess.Popen(command, cwd=self._directory, env=environment(), start_new_session=True)
            self._hosts.append(process)

    def stop(self):
        while self._hosts:
            with self._hosts.pop() as host:
                host.kill()

    def _peers(self, group):
        return ",".join(f"{host}={address}" for host, address in self._addresses[group].items())


class Database:
    def __init__(self, server):
        self._port = server.port
        self.start = server.start
        self.stop = server.stop

    def variables(self, group):
        return {"COORD_ENDPOINTS": self.endpoint(group)}

    def endpoint(self, group):
        return f"postgresql://app@127.0.0.1:{self._port}/one"


class Running(ExitStack):
    """A started program. The end of the `with` block kills it and its workers."""

    def __init__(self, name, program, store, **variables):
        super().__init__()
        self.name = name
        self._program = program
        self._endpoint = store.endpoint(name)
        # Not tmp_path, which is too long for Unix sockets.
        self._directory = Path(self.enter_context(tempfile.TemporaryDirectory(prefix="coord")))
        for path, code in program.files.items():
            (self._directory / path).parent.mkdir(exist_ok=True)
            (self._directory / path).write_text(code)
        self._variables = {
            **shell_variables(self._directory),
            **store.variables(name),
            "COORD_GROUP": name,
            "COORD_METRICS": str(free_port()),
            "PYTHONUNBUFFERED": "1",
            # gunicorn creates its control socket in one of these directories.
            **dict.fromkeys(["HOME", "XDG_RUNTIME_DIR"], str(self._directory)),
            **variables,
        }
        self.callback(lambda: print(f"--- {name}\n{self.output()}"))  # pytest shows this after a failure
        command = shlex.split(program.command)
        arguments = command[1:] if command[0] == "python" else ["-m", *command]
        with (self._directory / "log").open("w") as log:
            self.process = subprocess.Popen(
                [sys.executable, *arguments],
                cwd=self._directory,
                env=self._variables,
                stdin=subprocess.DEVNULL,
                stdout=log,
                stderr=log,
                start_new_session=True,
            )
        self.callback(self._kill)

    def output(self):
        return (self._directory / "log").read_text()

    def await_output(self, text, offset=0):
        self._await(lambda: text in self.output()[offset:], f"the program prints {text!r}")

    def check_works(self):
        """Wait for work that the program does after this call."""
        offset = len(self.output())
        for text in self._program.prints:
            self.await_output(text, offset)
        options = coord.Options(default_timeout=LONG_WAIT)
        with coord.connect(self._endpoint, group=self.name, timeout=LONG_WAIT, options=options, registry=None) as here:
            for key in self._program.writes:
                here.config.delete(key)
            if self._program.job:
                self._await(self._trigger, "the program runs its job", interval=3)
            self._await(lambda: all(key in here.config for key in self._program.writes), "the program writes its keys")
            if any("@here.on_leader" in code for code in self._program.files.values()):
                self._await(here.election("leader").leader, "the program leads")
            if self.name == "tutorial":
                here.config["flags/offset"] = offset
                self.await_output(f"sees flags/offset = {offset}")

    def check_exits(self):
        """Send SIGTERM, check the exit status, and return the output since the signal."""
        self._check_alive()
        offset = len(self.output())
        self.process.terminate()
        until(lambda: self.process.poll() is not None, "the program exits", LONG_WAIT, 0.1)
        assert self.process.returncode == self._program.status, (
            f"SIGTERM ended the program with status {self.process.returncode}"
        )
        return self.output()[offset:]

    def _trigger(self):
        command = ["coord", "job", "run", self._program.job, "--again", "--timeout", "30"]
        command += ["--endpoints", self._endpoint, "--group", self.name]
        return subprocess.run(command, env=shell_variables(self._directory), check=False).returncode == 0

    def _await(self, condition, what, interval=0.1):
        until(lambda: self._check_alive() or condition(), what, LONG_WAIT, interval)

    def _check_alive(self):
        assert self.process.poll() is None, f"the program has exited with status {self.process.returncode}"

    def _kill(self):
        with suppress(ProcessLookupError):
            os.killpg(self.process.pid, signal.SIGKILL)
        self.process.wait()
