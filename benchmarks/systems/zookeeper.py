"""Benchmark adapter for ZooKeeper, with Debian's server package and the kazoo client."""

import contextlib
import importlib.util
import shutil
import socket
from collections.abc import Callable
from functools import cached_property
from pathlib import Path
from typing import Any

from benchmarks.processes import Ports, Process
from benchmarks.systems import Client, Served, Terms

JAR = Path("/usr/share/java/zookeeper.jar")
#: The timeout in seconds for ZooKeeper's four-letter admin commands.
ASK_SECONDS = 5.0


def four_letter_word(address: str, word: bytes) -> str:
    """Send a four-letter admin command, and return the response, or "" if the server does not respond."""
    host, port = address.split(":")
    try:
        with socket.create_connection((host, int(port)), ASK_SECONDS) as link:
            link.sendall(word)
            return b"".join(iter(lambda: link.recv(65_536), b"")).decode()
    except OSError:
        return ""


class ZooKeeperClient(Client):
    def __init__(self, addresses: dict[str, str], at: str, timeout: float) -> None:
        self._addresses, self._at, self._timeout = addresses, at, timeout

    @cached_property
    def _client(self) -> Any:
        """The kazoo client. It connects on first use, because servers reject clients until there is a leader."""
        from kazoo.client import KazooClient

        client = KazooClient(self._addresses[self._at])
        client.start()
        return client

    def put(self, key: str, value: bytes) -> object:
        return self.put_async(key, value)()

    def put_async(self, key: str, value: bytes) -> Callable[[], object]:
        answer = self._client.set_async(f"/{key}", value)

        from kazoo.exceptions import NoNodeError

        def wait() -> object:
            try:
                return answer.get(timeout=self._timeout)
            except NoNodeError:
                return self._client.create(f"/{key}", value)

        return wait

    def read(self, key: str) -> object:
        client = self._client
        client.sync_async(f"/{key}")
        return client.get_async(f"/{key}").get(timeout=self._timeout)

    def read_local(self, key: str) -> object:
        return self._client.get_async(f"/{key}").get(timeout=self._timeout)

    def lock(self, name: str) -> contextlib.AbstractContextManager[object]:
        lock: contextlib.AbstractContextManager[object] = self._client.Lock(f"/{name}")
        return lock

    def watch(self, key: str, callback: Callable[[bytes], object]) -> Callable[[], object]:
        open_ = True
        first = True

        def changed(value: bytes, _: object) -> bool:
            nonlocal first
            if open_ and not first:
                callback(value)
            first = False
            return open_

        def close() -> None:
            nonlocal open_
            open_ = False

        self.put(key, b"")
        self._client.DataWatch(f"/{key}", changed)
        return close

    def leader(self) -> str | None:
        for member, address in self._addresses.items():
            if "Mode: leader" in four_letter_word(address, b"srvr"):
                return member
        return None

    def syncs(self) -> int:
        stats = dict(line.split("\t") for line in four_letter_word(self._addresses[self._at], b"mntr").splitlines())
        return int(float(stats["zk_cnt_fsynctime"]))


def connect(settings: dict[str, Any], at: str) -> Client:
    return ZooKeeperClient(settings["addresses"], at, settings["patience"])


class ZooKeeper(Served):
    name, module, lane = "ZooKeeper", "zookeeper", "D"
    note = "kazoo"

    def __init__(self, directory: Path, ports: Ports, terms: Terms) -> None:
        super().__init__(directory, ports, terms)
        self._peers = [f"127.0.0.1:{ports.take()}:{ports.take()}" for _ in self.members]

    @classmethod
    def missing(cls) -> str:
        if not (JAR.exists() and shutil.which("java")):
            return "apt-get install zookeeper"
        return "" if importlib.util.find_spec("kazoo") else "pip install kazoo"

    def launch(self, member: str) -> Process:
        directory = self.directory / member
        directory.mkdir(exist_ok=True)
        (directory / "myid").write_text(f"{self.members.index(member) + 1}\n")
        host, port = self.addresses[member].split(":")
        settings = [
            *("tickTime=2000", "initLimit=10", "syncLimit=5", f"dataDir={directory}"),
            *(f"clientPort={port}", f"clientPortAddress={host}", "maxClientCnxns=0"),
            *("4lw.commands.whitelist=srvr,mntr", "admin.enableServer=false"),
            *(f"server.{number}={peer}" for number, peer in enumerate(self._peers, 1)),
            f"snapCount={1 << 30 if self.terms.whole_log else 100_000}",
        ]
        (directory / "zoo.cfg").write_text("\n".join([*settings, ""]))
        main = "org.apache.zookeeper.server.quorum.QuorumPeerMain"
        command = ["java", "-Xmx2g", "-cp", str(JAR), main, str(directory / "zoo.cfg")]
        return Process(command, self.directory / f"{member}.log")
