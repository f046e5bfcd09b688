"""Adapters for the systems under comparison. Each system has a module that implements two small interfaces.

`Client` makes calls to a system from the load generator. `Group` lets the benchmark driver control the system's
processes.
"""

import itertools
import os
import sys
import time
from abc import ABC, abstractmethod
from collections.abc import Callable
from contextlib import AbstractAsyncContextManager, AbstractContextManager
from dataclasses import dataclass
from pathlib import Path
from typing import Any, ClassVar

from benchmarks.calls import Target
from benchmarks.processes import LoadProcess, Ports, Process

MEMBERS = ("a", "b", "c")
#: Seconds to wait for a group to elect a leader. A JVM is slow to start.
READY_SECONDS = 60.0


class Client(Target):
    """A client of one member of a system."""

    def cached_lock(self, name: str) -> AbstractContextManager[object]:
        """Return a cached lock, or an ordinary lock if the system has no such option."""
        return self.lock(name)

    def async_locks(self, names: list[str]) -> AbstractAsyncContextManager[list[Any]]:
        """Return a context manager that yields a lock for `async with` for each name."""
        raise NotImplementedError

    def leader(self) -> str | None:
        """Return the leader according to this member, or None if it knows of no leader or does not respond."""
        raise NotImplementedError

    def hand_over(self) -> None:
        """Transfer leadership from this member to another member, and block until the transfer is complete."""
        raise NotImplementedError

    def syncs(self) -> int:
        """Return the number of disk syncs that this member reports since it started."""
        raise NotImplementedError


class MemberClient(Client):
    """A client of an embedded library. It runs in the member's process, so it can count sync calls directly."""

    def __init__(self) -> None:
        self._calls = itertools.count()
        self._looks = 0
        for name in ("fsync", "fdatasync"):
            if hasattr(os, name):
                setattr(os, name, self._counted(getattr(os, name)))

    def _counted(self, sync: Callable[[int], None]) -> Callable[[int], None]:
        def counted(descriptor: int) -> None:
            next(self._calls)
            sync(descriptor)

        return counted

    def syncs(self) -> int:
        # Reading an itertools.count also increments it, so subtract the reads.
        self._looks += 1
        return next(self._calls) - self._looks + 1


@dataclass(frozen=True)
class Terms:
    """The group settings that a workload requires."""

    #: The timeout of each call, in seconds.
    patience: float = 10.0
    #: Whether to keep the whole log instead of compacting it at snapshots.
    whole_log: bool = False
    #: Worker processes per member. Each calls the member of its own host; coord's use `coord.open`.
    workers: int = 0
    #: Whether traffic between members is encrypted.
    encrypted: bool = False
    #: Seconds that a relay adds to each round trip between members.
    delay: float = 0.0


class Group(ABC):
    """The members of a system. Each member is a process with its own directory."""

    #: The name shown in tables, and the module in `benchmarks.systems` that defines the system's `connect`.
    name: ClassVar[str]
    module: ClassVar[str]
    #: Where an acknowledged write is stored: "D" on the disks of a majority, "P" in the page cache, "M" in memory.
    lane: ClassVar[str]
    #: A note that the report shows with the results.
    note: ClassVar[str] = ""
    members: ClassVar[tuple[str, ...]] = MEMBERS
    #: The workloads that this system runs, or None for all workloads.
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
        """Return the command that installs a missing dependency, or "" if nothing is missing."""

    @abstractmethod
    def launch(self, member: str) -> Process:
        """Start a member, with its existing data if it has any."""

    @abstractmethod
    def ask(self, at: str, do: str, **order: Any) -> Any:
        """Run a `benchmarks.load` request against member `at`, and return the result."""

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
        """Return all processes of the system and its callers."""
        return list({*self.running.values(), *itertools.chain(*self.workers.values())})

    def leader(self) -> str:
        """Block until all running members agree on a leader, and return its name."""
        deadline = time.monotonic() + READY_SECONDS
        while time.monotonic() < deadline:
            for process in self.running.values():
                process.check()
            named = {self.ask(member, "leader") for member in self.running}
            if len(named) == 1 and (leader := named.pop()) is not None:
                return str(leader)
            time.sleep(0.02)
        raise next(iter(self.running.values())).died(
            f"and its peers did not agree on a leader within {READY_SECONDS:g} s"
        )

    def kill(self, member: str) -> None:
        """Kill a member with SIGKILL, so that it cannot shut down cleanly."""
        self.running.pop(member).stop()

    def restart(self, member: str) -> None:
        """Restart a killed member with its existing data."""
        self.running[member] = self.launch(member)


class Embedded(Group):
    """An embedded library. Its members run in the processes that generate the load, as in an application."""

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
    """A system with separate servers. Its callers run in Python client processes."""

    def __init__(self, directory: Path, ports: Ports, terms: Terms) -> None:
        super().__init__(directory, ports, terms)
        #: The host and port on which each member accepts clients.
        self.addresses = {member: f"127.0.0.1:{ports.take()}" for member in self.members}
        self._clients: dict[str, LoadProcess] = {}

    def start(self) -> None:
        super().start()
        settings = {"addresses": self.addresses, "patience": self.terms.patience}
        # The operator process handles status and admin requests, even while the callers are busy.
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
