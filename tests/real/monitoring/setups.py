"""Deploys workers on a backend, exposes their metrics in one of the guide's ways, and scrapes them with Prometheus."""

from __future__ import annotations

import os
import signal
import tempfile
import time
import urllib.request
from contextlib import closing, suppress
from pathlib import Path
from typing import NamedTuple

from coord.metrics.alerts import ALERTS, render
from monitoring.prometheus import Prometheus
from support.checkout import search_path
from support.etcd_servers import Etcd
from support.fork_server import ForkedProcess
from support.ports import free_port
from support.tcp_proxy import TcpProxy
from support.waiting import MAX_WAIT, until
from transactions.databases import Postgres, template

#: No session expires on a busy machine.
STEADY = "session_ttl=60 election_timeout=[5,10]"
#: A hold is too long after 3 s. The rule's window for waiters is then just longer than the scrape interval.
_RULES = render(tuple(alert for alert in ALERTS if alert.name == "CoordLockHeldTooLong"), faster=100)


class Setup(NamedTuple):
    #: "one_machine", "three_hosts", "clients" (of a member that is not scraped), "postgresql" or "etcd".
    backend: str
    #: "port" is `COORD_METRICS`. "registry" and "multiprocess" are the application's page, which any worker of a host
    #: may serve. "each_process" is the default registry with one target for each worker.
    exposure: str
    #: On each host.
    workers: int = 2

    def __str__(self):
        return "-".join(map(str, self))

    @property
    def has_data_directory(self):
        return self.backend in ("one_machine", "three_hosts")


class Worker:
    def __init__(self, stack, directory, variables):
        self.port = free_port()
        self.log = directory / f"{self.port}.log"
        environment = {**os.environ, "PYTHONPATH": search_path(), "TMPDIR": str(directory), **variables}
        script = Path(__file__).with_name("setup_worker.py")
        with self.log.open("w") as log:
            self.process = ForkedProcess(script, str(self.port), stdout=log, stderr=log, env=environment, cwd=directory)
        stack.callback(self.kill)

    def request(self, path):
        urllib.request.urlopen(f"http://127.0.0.1:{self.port}/{path}", timeout=MAX_WAIT).close()

    def wait_until_started(self):
        def responds():
            assert self.process.poll() is None, self.log.read_text()
            with suppress(OSError):
                self.request("")
                return True

        until(responds, "the worker starts", interval=0.1)

    def stop(self):
        self.process.stdin.close()
        assert self.process.wait() == 0, self.log.read_text()

    def kill(self):
        self.process.send_signal(signal.SIGKILL)
        self.process.wait()
        self.process.stdin.close()


class Host:
    def __init__(self, stack, setup, directory, variables):
        directory.mkdir()
        self._stack = stack
        self._directory = directory
        self._variables = dict(variables)
        self.workers = []
        #: They replace a server's shared socket, so that the test decides which worker gets a scrape.
        self._proxies = []
        if setup.exposure == "port":
            self.targets = [f"127.0.0.1:{free_port()}"]
            self._variables["COORD_METRICS"] = self.targets[0]
            return
        if setup.exposure == "multiprocess":
            # With a relative path, all hosts can use the same fork server.
            self._variables["PROMETHEUS_MULTIPROC_DIR"] = "."
        for _ in range(setup.workers if setup.exposure == "each_process" else 1):
            self._proxies.append(stack.enter_context(closing(TcpProxy(None, free_port()))))
        self.targets = [f"127.0.0.1:{proxy.port}" for proxy in self._proxies]

    def add_worker(self):
        self.workers.append(Worker(self._stack, self._directory, self._variables))
        return self.workers[-1]

    def route_to(self, index):
        for number, proxy in enumerate(self._proxies, index):
            proxy.target = self.workers[number % len(self.workers)].port


class Deployment:
    """The processes of one setup, which `stack` ends. options: the value of `COORD_OPTIONS`."""

    def __init__(self, stack, setup, options=STEADY):
        self.setup = setup
        # pytest's directories are too long for the paths of Unix sockets.
        self._directory = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="coord")))
        self.hosts = [
            Host(stack, setup, self._directory / str(number), {**variables, "COORD_OPTIONS": options})
            for number, variables in enumerate(self._start_backend(stack))
        ]
        targets = [target for host in self.hosts for target in host.targets]
        self.prometheus = stack.enter_context(Prometheus(self._directory, targets, _RULES))
        # One worker at a time on each host, so that the first one runs the member.
        for _ in range(setup.workers):
            for worker in [host.add_worker() for host in self.hosts]:
                worker.wait_until_started()

    def _start_backend(self, stack):
        """Start the server, if there is one, and return the variables of each host."""
        match self.setup.backend:
            case "one_machine":
                # Under load, the default mode may move the member out of the process that `start_outage` pauses.
                return [{"COORD_MODE": "thread"}]
            case "three_hosts":
                binds = {name: f"tcp://127.0.0.1:{free_port()}" for name in "abc"}
                peers = ",".join(map("=".join, binds.items()))
                common = {"COORD_PEERS": peers, "COORD_SECRET": os.urandom(32).hex(), "COORD_MODE": "thread"}
                return [{**common, "COORD_NAME": name, "COORD_BIND": bind} for name, bind in binds.items()]
            case "clients":
                address = f"tcp://127.0.0.1:{free_port()}"
                variables = {"COORD_NAME": "a", "COORD_BIND": address, "COORD_PEERS": f"a={address}"}
                variables |= {"COORD_SERVE": "0", "COORD_MODE": "thread", "COORD_OPTIONS": STEADY}
                member = Worker(stack, self._directory, variables)
                member.wait_until_started()
                self._stop_server = member.kill
            case "etcd":
                server = stack.enter_context(Etcd()).servers[0]
                address = server.address
                self._stop_server = server.kill
            case "postgresql":
                server = stack.enter_context(Postgres(template=template()))
                address = f"postgresql://app@127.0.0.1:{server.port}/one"
                self._stop_server = server.stop
        return [{"COORD_ENDPOINTS": address}]

    @property
    def workers(self):
        return [worker for host in self.hosts for worker in host.workers]

    def log_lines(self):
        """Return the output of all workers, including those that have stopped."""
        return [line for log in self._directory.glob("*/*.log") for line in log.read_text().splitlines()]

    def start_outage(self):
        """Make the group unavailable. Afterwards, `hosts` and `workers` have only the survivors."""
        if self.setup.backend == "one_machine":
            # If the member's process were killed, another worker would take over.
            self.hosts[0].workers.pop(0).process.pause()
        elif self.setup.backend == "three_hosts":
            while len(self.hosts) > 1:
                for worker in reversed(self.hosts.pop().workers):
                    worker.kill()
        else:
            self._stop_server()

    def routes(self):
        """Send the scrapes to each worker in turn. Yield a query that has a result if the latest scrapes of all hosts
        took that route and succeeded."""
        targets = [target for host in self.hosts for target in host.targets]
        up = f'up{{instance=~"{"|".join(targets)}"}}'
        has_shared_socket = self.setup.exposure in ("registry", "multiprocess")
        for index in range(len(self.hosts[0].workers) if has_shared_socket else 1):
            for host in self.hosts:
                host.route_to(index)
            yield f"count(timestamp({up}) > {time.time()} and {up} == 1) == {len(targets)}"
