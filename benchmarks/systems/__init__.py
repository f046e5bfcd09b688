"""The systems that are compared, a module for each, behind two small interfaces.

`Client` is one system as callers see it, in the process that makes the load; `Group` is its processes, as the driver of
the run sees them. What must not live here: what is measured (`benchmarks.workloads`).
"""

from __future__ import annotations

import itertools
import os
import sys
import time
from abc import ABC, abstractmethod
from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path
from typing import Any, ClassVar

from benchmarks.processes import LoadProcess, Ports, Process
from coord.cli.load import LoadTarget

MEMBERS = ("a", "b", "c")
#: Seconds for a group to elect a leader; a JVM takes its time.
READY_SECONDS = 60.0


class Client(LoadTarget):
    """Asks one member of a system."""

    def leader(self) -> str | None:
        """The member that leads, as far as the asked one knows; None also when it does not answer."""
        raise NotImplementedError

    def hand_over(self) -> None:
        """Have the asked member, which leads, hand over to another. Returns once it has."""
        raise NotImplementedError

    def syncs(self) -> int:
        """How many times the asked member has synced to disk since it was started, by its own account."""
        raise NotImplementedError


class MemberClient(Client):
    """Of a library: in the process of the member it asks, so its syncs can be counted as they are called."""

    def __init__(self) -> None:
        self._calls = itertools.count()
        self._looks = 0
        for name in ("fsync", "fdatasync"):
            if hasattr(os, name):
                setattr(os, name, self._counted(getattr(os, name)))
        if hasattr(os, "RWF_DSYNC"):
            os.pwritev = self._counted_if_synced(os.pwritev)

    def _counted(self, sync: Callable[[int], None]) -> Callable[[int], None]:
        def counted(descriptor: int) -> None:
            next(self._calls)
            sync(descriptor)

        return counted

    def _counted_if_synced(self, write: Callable[..., int]) -> Callable[..., int]:
        def counted(descriptor: int, buffers: Any, offset: int, flags: int = 0) -> int:
            if flags & os.RWF_DSYNC:
                next(self._calls)
            return write(descriptor, buffers, offset, flags)

        return counted

    def syncs(self) -> int:
        # To look at such a counter is to count, so the looks are taken off again.
        self._looks += 1
        return next(self._calls) - self._looks + 1


@dataclass(frozen=True)
class Terms:
    """What a workload needs of a group that is not as it comes."""

    #: Seconds a call waits for its answer.
    patience: float = 10.0
    #: Whether the log is kept whole, rather than cut off at snapshots.
    whole_log: bool = False
    #: Worker processes per member. Each calls the member of its own host; coord's use `coord.open`.
    workers: int = 0
    #: Whether traffic between members is encrypted.
    encrypted: bool = False
    #: Seconds that a relay adds to each round trip between members.
    delay: float = 0.0


class Group(ABC):
    """The members of a system, each a process with a directory of its own."""

    #: In the tables, and of the module below `benchmarks.systems` that has its `connect`.
    name: ClassVar[str]
    module: ClassVar[str]
    #: What a write that was answered has reached: "D" the disks of a majority, "P" the page cache, "M" memory.
    lane: ClassVar[str]
    #: What a reader of the figures has to know.
    note: ClassVar[str] = ""
    members: ClassVar[tuple[str, ...]] = MEMBERS
    #: The workloads it is there for; None: all.
    only: ClassVar[tuple[str, ...] | None] = None

    def __init__(self, directory: Path, ports: Ports, terms: Terms) -> None:
        self.directory = directory
        self.terms = terms
        self.running: dict[str, Process] = {}
        #: The worker processes of each member, if the terms ask for any.
        self.workers: dict[str, list[LoadProcess]] = {}
        #: The port on which each member listens for the others, and the port that they connect to.
        self.listen_ports = {member: ports.take() for member in self.members}
        self.advertised_ports = {member: ports.take() for member in self.members} if terms.delay else self.listen_ports
        self._relay: Process | None = None

    @classmethod
    @abstractmethod
    def missing(cls) -> str:
        """How to install what is not there; "" if all is."""

    @abstractmethod
    def launch(self, member: str) -> Process:
        """Start a member, for the first time or on what it left."""

    @abstractmethod
    def ask(self, at: str, do: str, **order: Any) -> Any:
        """Have load made on member `at`, or something else of `benchmarks.load`."""

    def script(self) -> str:
        """Return the source of a program that starts, takes a lock and stops."""
        raise NotImplementedError

    def start(self) -> None:
        if self.terms.delay:
            routes = [f"{self.advertised_ports[member]}:{self.listen_ports[member]}" for member in self.members]
            command = [sys.executable, "-m", "benchmarks.relay", str(self.terms.delay / 2), *routes]
            self._relay = Process(command, self.directory / "relay.log")
        for member in self.members:
            self.running[member] = self.launch(member)

    def stop(self) -> None:
        for worker in itertools.chain(*self.workers.values()):
            worker.stop()
        for member in list(self.running):
            self.kill(member)
        if self._relay is not None:
            self._relay.stop()

    def processes(self) -> list[Process]:
        """All that the system and its callers run in."""
        return list({*self.running.values(), *itertools.chain(*self.workers.values())})

    def leader(self) -> str:
        """Who leads, once all members that run say the same."""
        deadline = time.monotonic() + READY_SECONDS
        while time.monotonic() < deadline:
            for process in self.running.values():
                process.check()
            named = {self.ask(member, "leader") for member in self.running}
            if len(named) == 1 and (leader := named.pop()) is not None:
                return str(leader)
            time.sleep(0.02)
        raise next(iter(self.running.values())).died(f"and the others had no leader for {READY_SECONDS:g} s")

    def kill(self, member: str) -> None:
        """As SIGKILL does: it has no time for a last word."""
        self.running.pop(member).stop()

    def restart(self, member: str) -> None:
        """Start one that was killed on what it left."""
        self.running[member] = self.launch(member)


class Embedded(Group):
    """A library: its members are in the processes that make the load, as in an application."""

    def settings(self, member: str) -> dict[str, Any]:
        raise NotImplementedError

    def launch(self, member: str) -> LoadProcess:
        return LoadProcess(self.module, self.settings(member), self.directory / f"{member}.log")

    def start(self) -> None:
        super().start()
        if self.terms.workers:
            # The first worker of each host must run the member before the others start, because it reports the syncs.
            self.leader()
            for member, first in self.running.items():
                assert isinstance(first, LoadProcess)
                self.workers[member] = [first, *(self.launch(member) for _ in range(self.terms.workers - 1))]

    def ask(self, at: str, do: str, **order: Any) -> Any:
        process = self.running[at]
        assert isinstance(process, LoadProcess)
        return process.ask(do, at=at, **order)


class Served(Group):
    """Servers, and one Python process with all that call them."""

    def __init__(self, directory: Path, ports: Ports, terms: Terms) -> None:
        super().__init__(directory, ports, terms)
        #: Where each member takes callers: host and port.
        self.addresses = {member: f"127.0.0.1:{ports.take()}" for member in self.members}
        self._clients: dict[str, LoadProcess] = {}

    def start(self) -> None:
        super().start()
        settings = {"addresses": self.addresses, "patience": self.terms.patience}
        # The operator asks what is no load, also while the callers are busy.
        for name in ("callers", "operator"):
            self._clients[name] = LoadProcess(self.module, settings, self.directory / f"{name}.log")
        for member in self.members:
            log = self.directory / f"workers-{member}.log"
            self.workers[member] = [LoadProcess(self.module, settings, log) for _ in range(self.terms.workers)]

    def stop(self) -> None:
        super().stop()
        for client in self._clients.values():
            client.stop()

    def processes(self) -> list[Process]:
        return [*super().processes(), self._clients["callers"]]

    def ask(self, at: str, do: str, **order: Any) -> Any:
        callers = self.workers[at][0] if self.terms.workers else self._clients["callers"]
        return (callers if order else self._clients["operator"]).ask(do, at=at, **order)
