"""Benchmark adapter for coord, which runs in the processes of its callers."""

import secrets
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any, ClassVar

import coord
import coord.aio
from benchmarks.calls import CoordTarget
from benchmarks.processes import Ports
from benchmarks.systems import Client, Embedded, MemberClient, Terms


class CoordClient(CoordTarget, MemberClient):
    def __init__(self, node: coord.Coordinator) -> None:
        CoordTarget.__init__(self, node)
        MemberClient.__init__(self)
        self._node = node

    def cached_lock(self, name: str) -> coord.Lock:
        return self._node.lock(name, cached=True)

    @asynccontextmanager
    async def async_locks(self, names: list[str]) -> AsyncIterator[list[Any]]:
        here = coord.aio.Coordinator(self._node)
        yield [here.lock(name, fenced=True) for name in names]

    def leader(self) -> str | None:
        return self._node.status().leader

    def hand_over(self) -> None:
        self._node.cluster.transfer_leadership()


def connect(settings: dict[str, Any], at: str) -> Client:
    options = coord.Options(**settings["options"])
    if settings.get("workers"):
        keys = coord.Keys(settings["secret"]) if settings["secret"] else None
        return CoordClient(coord.open(at, **settings["node"], keys=keys, options=options))
    node = coord.Node(at, **settings["node"], metrics=settings.get("metrics"), options=options)
    return CoordClient(node.start())


class Coord(Embedded):
    name, module, lane = "coord", "embedded_coord", "D"
    note = "in its callers' processes"
    #: Room for the workloads with a million keys.
    options: ClassVar[dict[str, Any]] = {"max_keys": 10_000_000, "max_state_bytes": 4 << 30}

    def __init__(self, directory: Path, ports: Ports, terms: Terms) -> None:
        super().__init__(directory, ports, terms)
        self._peers = {member: f"tcp://127.0.0.1:{port}" for member, port in self.advertised_ports.items()}
        self._secret = secrets.token_hex(32) if terms.encrypted else None

    @classmethod
    def missing(cls) -> str:
        return ""

    def settings(self, member: str) -> dict[str, Any]:
        options = {**self.options, "default_timeout": self.terms.patience}
        if self.terms.whole_log:
            options["snapshot_entries"] = 1 << 30
            options["snapshot_bytes"] = 1 << 40
        node = {
            "bind": f"tcp://127.0.0.1:{self.listen_ports[member]}",
            "advertise": self._peers[member],
            "peers": self._peers,
            "data_dir": str(self.directory / member),
        }
        return {"at": member, "node": node, "options": options, "workers": self.terms.workers, "secret": self._secret}

    def script(self) -> str:
        data_dir = str(self.directory / "script")
        return f"import coord\nwith coord.open(data_dir={data_dir!r}) as here, here.lock('script'): pass"


class CoordWithLeases(Coord):
    name = "coord, lease reads"
    note = "Options(lease_reads=True): a leader reads without asking the others"
    options: ClassVar[dict[str, Any]] = {**Coord.options, "lease_reads": True}
    only = ("read-leader-1", "read-leader-64", "mixed")
