"""Deploys workers on a backend, exposes their metrics in one of the guide's ways, and scrapes them with Prometheus."""

import time
import urllib.request
from contextlib import closing, suppress
from pathlib import Path
from typing import NamedTuple

from coord.metrics.alerts import ALERTS, render
from real.metrics.prometheus import Prometheus
from support.harness import SECRET
from support.ports import free_port
from support.tcp_proxy import TcpProxy
from support.waiting import MAX_WAIT, until

#: With these timeouts, no session expires on a busy machine.
STEADY = "session_ttl=60 election_timeout=[5,10]"
#: The alert fires for a hold of over 3 s. Its window for waiters is then just longer than the scrape interval.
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
    def __init__(self, host):
        self.port = free_port()
        self.program = host.start(Path(__file__).with_name("setup_worker.py"), self.port, forked=True)

    def request(self, path):
        urllib.request.urlopen(f"http://127.0.0.1:{self.port}/{path}", timeout=MAX_WAIT).close()

    def wait_until_started(self):
        def responds():
            assert self.program.is_running, str(self.program)
            with suppress(OSError):
                self.request("")
                return True

        until(responds, "the worker starts", interval=0.1)


class Host:
    def __init__(self, stack, setup, host):
        self._host = host
        self.programs = host.programs
        self.workers = []
        #: These proxies replace a server's shared socket, so that the test decides which worker gets a scrape.
        self._proxies = []
        if setup.exposure == "port":
            self.targets = [f"127.0.0.1:{free_port()}"]
            host.variables["COORD_METRICS"] = self.targets[0]
            return
        if setup.exposure == "multiprocess":
            # With a relative path, all hosts can use the same fork server.
            host.variables["PROMETHEUS_MULTIPROC_DIR"] = "."
        for _ in range(setup.workers if setup.exposure == "each_process" else 1):
            self._proxies.append(stack.enter_context(closing(TcpProxy(None, free_port()))))
        self.targets = [f"127.0.0.1:{proxy.port}" for proxy in self._proxies]

    def add_worker(self):
        self.workers.append(Worker(self._host))
        return self.workers[-1]

    def route_to(self, index):
        for number, proxy in enumerate(self._proxies, index):
            proxy.target = self.workers[number % len(self.workers)].port


class Deployment:
    """The processes of one setup, which `harness` ends. options: the value of `COORD_OPTIONS`."""

    def __init__(self, harness, setup, options=STEADY):
        self.setup = setup
        self.hosts = [Host(harness, setup, host) for host in self._deploy(harness, {"COORD_OPTIONS": options})]
        targets = [target for host in self.hosts for target in host.targets]
        self.prometheus = harness.enter_context(Prometheus(harness.directory, targets, _RULES))
        # One worker at a time on each host, so that the first one runs the member.
        for _ in range(setup.workers):
            for worker in [host.add_worker() for host in self.hosts]:
                worker.wait_until_started()

    def _deploy(self, harness, variables):
        if self.setup.backend == "clients":
            address = f"tcp://127.0.0.1:{free_port()}"
            member = {"COORD_NAME": "a", "COORD_BIND": address, "COORD_PEERS": f"a={address}", "COORD_SERVE": "0"}
            server = Worker(harness.host("member", **member, COORD_MODE="thread", COORD_OPTIONS=STEADY))
            server.wait_until_started()
            self._stop_server = server.program.kill
            return [harness.host("a", COORD_ENDPOINTS=address, **variables)]
        if self.setup.has_data_directory:
            # Under load, the default mode may move the member out of the process that `start_outage` pauses.
            variables["COORD_MODE"] = "thread"
        if self.setup.backend == "three_hosts":
            variables["COORD_SECRET"] = SECRET
        hosts = harness.deploy(self.setup.backend, **variables)
        if harness.store:
            self._stop_server = harness.store.stop if self.setup.backend == "postgresql" else harness.store.kill
        return hosts

    @property
    def workers(self):
        return [worker for host in self.hosts for worker in host.workers]

    def log_lines(self):
        """Return the output of all workers, including those that have stopped."""
        logs = [program.output + program.errors for host in self.hosts for program in host.programs]
        return [line for log in logs for line in log.splitlines()]

    def start_outage(self):
        """Make the group unavailable. Afterwards, `hosts` and `workers` have only the survivors."""
        if self.setup.backend == "one_machine":
            # If the member's process were killed, another worker would take over.
            self.hosts[0].workers.pop(0).program.pause()
        elif self.setup.backend == "three_hosts":
            while len(self.hosts) > 1:
                for worker in reversed(self.hosts.pop().workers):
                    worker.program.kill()
        else:
            self._stop_server()

    def routes(self):
        """Route the scrapes to one worker after the other. For each, yield a query that has a result once the latest
        scrapes of all hosts have taken that route and succeeded."""
        targets = [target for host in self.hosts for target in host.targets]
        up = f'up{{instance=~"{"|".join(targets)}"}}'
        has_shared_socket = self.setup.exposure in ("registry", "multiprocess")
        for index in range(len(self.hosts[0].workers) if has_shared_socket else 1):
            for host in self.hosts:
                host.route_to(index)
            yield f"count(timestamp({up}) > {time.time()} and {up} == 1) == {len(targets)}"
