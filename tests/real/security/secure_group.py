"""A group with keys, in this process, over real sockets."""

from pathlib import Path

import coord
from coord._consensus.security.keys import generate
from support.node_group import STEADY
from support.ports import free_port
from support.waiting import until


class SecureGroup:
    """Three members and the clients "worker-*". Each has its own key, and all share one list of allowed keys."""

    def __init__(self, directory: Path) -> None:
        self.directory = directory
        self.allowed = directory / "allowed"
        ports = [free_port() for _ in range(3)]
        self.peers = {name: f"tcp://127.0.0.1:{port}" for name, port in zip("abc", ports, strict=True)}
        self.nodes: dict[str, coord.Node] = {}
        self.lines = [f"member {name} {self.make_key(name)}" for name in self.peers]
        self.lines += [f"client worker-* {self.make_key('worker')}", "# and nobody else"]
        self.write_list()

    def make_key(self, name: str) -> str:
        """Write a new key to the file of that name, and return its public key."""
        return generate(str(self.directory / f"{name}.key"))

    def keys(self, name: str) -> coord.Keys:
        return coord.Keys.load(self.directory / f"{name}.key", self.allowed)

    def write_list(self) -> None:
        """Replace the list atomically, so that no member reads half of it."""
        fresh = self.directory / "allowed.new"
        fresh.write_text("\n".join(self.lines) + "\n")
        fresh.replace(self.allowed)

    def start(self, name: str, key: str | None = None) -> coord.Node:
        """Start the member, with its own key or the one named."""
        node = self.nodes[name] = coord.Node(
            name,
            bind=self.peers[name],
            peers=self.peers,
            group="locked",
            data_dir=self.directory / name,
            keys=self.keys(key or name),
            options=STEADY,
            registry=None,
        )
        return node.start()

    def dropped(self, name: str, reason: str) -> int:
        """Return how many frames or connections the member's transport has dropped for `reason`."""
        loop = self.nodes[name]._caller.loop
        assert loop is not None
        return loop.transport.dropped()[reason]

    def wait_dropped(self, name: str, reason: str) -> None:
        until(lambda: self.dropped(name, reason), f"{name} drops something for {reason}")

    def close(self) -> None:
        for node in self.nodes.values():
            node.stop()
