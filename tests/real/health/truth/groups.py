"""The deployments of the drill. In each, host "c" starts as the elected leader, and host "a" as the Raft leader."""

import json
import signal
import subprocess
import tempfile
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from pathlib import Path
from urllib.parse import urlsplit

import pytest

from real.health.hosts import get
from real.health.truth import machine
from real.postgres.campaign_servers import SmallDiskPostgres
from support import databases
from support.command_line import environment
from support.etcd_servers import Etcd
from support.fork_server import ForkedProcess
from support.harness import SECRET
from support.namespaces import Namespaces, why_no_namespaces
from support.ports import free_port
from support.waiting import until

#: Otherwise `coord doctor` would object even without a fault.
_DURABLE = {"fsync": "on"}


class Group(ExitStack):
    names = "bc"
    workers_per_host = 2
    has_members = False
    #: The tools that list problems on this backend.
    lists = "status", "page", "metric", "log", "doctor"

    def __init__(self, package):
        """package: the directory from which the hosts import coord."""
        super().__init__()
        # pytest's directories are too long for the paths of Unix sockets.
        self.directory = Path(self.enter_context(tempfile.TemporaryDirectory(prefix="coord")))
        self._package = package
        self._variables = {}
        self.workers = {}
        #: The hosts whose member has an injected fault, and those with a blocked link.
        self.damaged = set()
        self.cut = set()
        self.spares = set()
        self.store_refuses_writes = False
        self.push(self._show_logs)

    def _show_logs(self, failure, *details):
        for host in self._variables if failure else ():
            print(f"the log of {host} ends with:", self.path(host, "log").read_text()[-3000:], sep="\n")

    def create(self):
        """Create the network or the store."""
        raise NotImplementedError

    def settings(self, host):
        raise NotImplementedError

    def arrange(self):
        """Bring a working group into the state from which the faults start."""

    def namespace(self, host):
        return ""

    def path(self, host, name=""):
        (self.directory / host).mkdir(exist_ok=True)
        return self.directory / host / name

    def mark(self, hosts, marker):
        for host in hosts:
            self.path(host, marker).touch()

    def boot(self, host, **changes):
        own = {"TMPDIR": str(self.path(host)), "COORD_METRICS": str(free_port()), "PYTHONPATH": str(self._package)}
        variables = self._variables.get(host, own | self.settings(host)) | changes
        self._variables[host] = {name: value for name, value in variables.items() if value is not None}
        with self.path(host, "log").open("w") as log:
            self.workers[host] = [self._spawn(host, ["worker"], log, log) for _ in range(self.workers_per_host)]

    def send_signal(self, hosts, number):
        for host in hosts:
            for worker in self.workers[host]:
                worker.send_signal(number)

    def stop(self, hosts, number=signal.SIGKILL):
        self.send_signal(hosts, number)
        for host in hosts:
            for worker in self.workers.pop(host):
                worker.wait()

    def command(self, host, *arguments):
        """Run `coord` on `host`, with the application's variables."""
        with tempfile.TemporaryFile("w+") as out, tempfile.TemporaryFile("w+") as errors:
            code = self._spawn(host, arguments, out, errors).wait()
            out.seek(0)
            errors.seek(0)
            return subprocess.CompletedProcess(arguments, code, out.read(), errors.read())

    def status(self, host):
        return json.loads(self.command(host, "status", "-o", "json").stdout or "{}")

    def get(self, host, path):
        with ThreadPoolExecutor(1, initializer=machine.enter_network, initargs=[self.namespace(host)]) as thread:
            return thread.submit(get, self._variables[host]["COORD_METRICS"], path).result()

    def _spawn(self, host, arguments, stdout, stderr):
        process = ForkedProcess(
            *(machine.__file__, self.namespace(host), *arguments),
            stdout=stdout,
            stderr=stderr,
            env=environment(**self._variables[host]),
            cwd=self.path(host),
            preload="time" if self.path(host, "ahead").exists() else "coord.cli.commands",
        )
        process.stdin.close()
        self.callback(process.wait)
        self.callback(process.send_signal, signal.SIGKILL)
        return process


def _require_namespaces():
    if reason := why_no_namespaces():
        pytest.skip(reason)


class _Members(Group):
    has_members = True

    def create(self):
        _require_namespaces()
        self.network = Namespaces(self.names + "x")  # "x" is free for a clone
        self.callback(self.network.close)

    def namespace(self, host):
        return self.network.prefix(host)[-1].removeprefix("--net=")

    def member_name(self, host):
        return self._variables[host]["COORD_NAME"]

    def settings(self, host):
        return {
            "COORD_NAME": host,
            "COORD_DATA_DIR": str(self.path(host, "data")),
            "COORD_BIND": "tcp://0.0.0.0:7400",
            "COORD_SECRET": SECRET,
            "COORD_MODE": "thread",  # a helper process would lack the faults of machine.py
        }


class Fixed(_Members):
    names = "abc"

    def settings(self, host):
        peers = ",".join(f"{name}={self.network.bind(name)}" for name in self.names)
        return super().settings(host) | {"COORD_PEERS": peers}

    def arrange(self):
        until(lambda: all(member["incarnation"] for member in self.status("a")["members"]), "all members")
        self.transfer("a")

    def transfer(self, host):
        def leads():
            leader = self.status(host).get("leader")
            if leader not in (None, host):
                self.command(leader, "transfer", host)
            return leader == host

        until(leads, f"{host} as the Raft leader")


class SmallQuota(Fixed):
    def settings(self, host):
        return super().settings(host) | {"COORD_OPTIONS": f"max_state_bytes={2**20}"}


class Elastic(_Members):
    """Any host may be the Raft leader."""

    names = "abcde"
    workers_per_host = 1

    def create(self):
        super().create()
        for host in self.names:
            self.dns_record(host).touch()

    def dns_record(self, host) -> Path:
        return self.path("dns", urlsplit(self.network.bind(host)).hostname)

    def settings(self, host):
        return super().settings(host) | {"COORD_VOTERS": "3", "COORD_SEEDS": f"dns+tcp://{machine.DNS_NAME}:7400"}

    def arrange(self):
        def is_complete():
            members = max((self.status(host).get("members", []) for host in "ab"), key=len)
            self.voters = [member["name"] for member in members if member["voter"]]
            self.spares = set(self.names) - {member["name"] for member in members}
            return len(self.voters) == 3 and len(members) == min(len(self.names), 7)

        until(is_complete, "all members", interval=0.5)


class WithSpare(Elastic):
    names = "abcdefgh"


class OnPostgres(Group):
    def create(self):
        if databases.INITDB is None:
            pytest.skip(databases.MISSING)
        self.server = self._start_server()

    def _start_server(self):
        return self.enter_context(databases.Postgres(template=databases.template(), **_DURABLE))

    def settings(self, host):
        return {"COORD_ENDPOINTS": f"postgresql://app@127.0.0.1:{self.server.port}/one"}


class OnSmallPostgres(OnPostgres):
    def _start_server(self):
        _require_namespaces()
        # Only this thread enters the server's mount namespace.
        self.disk_thread = self.enter_context(ThreadPoolExecutor(1))
        server = self.disk_thread.submit(
            SmallDiskPostgres(template=databases.template(), **_DURABLE).__enter__
        ).result()
        self.callback(lambda: self.disk_thread.submit(server.__exit__).result())
        return server


class OnEtcd(Group):
    # As documented, its processes neither log problems nor export `coord_problem`.
    lists = "status", "page", "doctor"

    def create(self):
        self.etcd = self.enter_context(Etcd(1, f"--quota-backend-bytes={8 * 2**20}"))

    def settings(self, host):
        return {"COORD_ENDPOINTS": self.etcd.address}
