"""Groups on each deployment, with one worker in this process and the settings that select them for a command."""

import shlex
import signal
from functools import cached_property

from prometheus_client import CollectorRegistry

import coord
from support.command_line import Process, run, run_forked
from support.etcd_servers import Etcd
from support.harness import STORES, Harness
from support.node_group import STEADY
from support.ports import free_addresses
from support.waiting import MAX_WAIT

WITH_MEMBERS = "embedded", "client"
DEPLOYMENTS = WITH_MEMBERS + STORES


class Servers(Harness):
    """The address of a server for each of `STORES`. A server starts on first use."""

    @cached_property
    def etcd(self):
        # Unlike the harness's own etcd, this server does not sync, because no test restarts it.
        return self.enter_context(Etcd(1, "--unsafe-no-fsync")).address

    @cached_property
    def postgresql(self):
        (host,) = self.deploy("postgresql")
        return host.variables["COORD_ENDPOINTS"]


class Group:
    """A new group, whose worker `here` is named "web". `stack` ends the group and its commands."""

    def __init__(self, deployment, servers, stack, options=STEADY):
        self.deployment = deployment
        self.directory = stack.enter_context(Harness()).directory
        self.name = self.directory.name
        self.registry = CollectorRegistry()
        self._stack = stack
        data = str(self.directory / "data")
        if deployment in STORES:
            self.address = getattr(servers, deployment)
            self.here = self.connect("web", options, registry=self.registry)
        else:
            self.address = next(free_addresses())
            member = {"bind": self.address, "peers": {"a": self.address}, "group": self.name, "data_dir": data}
            worker = {"process": "web", "options": options, "registry": self.registry, "timeout": MAX_WAIT}
            self.here = stack.enter_context(coord.open("a", mode="thread", **member, **worker))
        if deployment == "embedded":
            self.flags = "--data-dir", data
            self.variables = {"COORD_DATA_DIR": data}
        else:
            self.flags = "--endpoints", self.address, "--group", self.name
            self.variables = {"COORD_ENDPOINTS": self.address, "COORD_GROUP": self.name}

    def connect(self, name, options=STEADY, **more):
        """Start another worker."""
        worker = coord.connect(self.address, group=self.name, name=name, options=options, timeout=MAX_WAIT, **more)
        return self._stack.enter_context(worker)

    def run(self, line):
        """Run a command with the application's variables. It needs its own process only if it starts a program."""
        return (run_forked if " -- " in line else run)(*shlex.split(line), **self.variables)

    def start(self, line):
        """Start a command with the application's variables."""
        process = Process(*shlex.split(line), cwd=str(self.directory), **self.variables)
        self._stack.callback(process.end, signal.SIGKILL)
        return process
