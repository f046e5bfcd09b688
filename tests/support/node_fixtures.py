"""Fixtures that create nodes in this process from arbitrary arguments, and stop them after the test."""

import tempfile
from collections.abc import Iterator
from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest

import coord
from support.node_group import STEADY
from support.ports import free_addresses

OPTIONS = replace(STEADY, wal_segment_bytes=1 << 20)


class Nodes:
    """Creates members a, b and c of one group, each with its own address and directory."""

    def __init__(self, directory: Path) -> None:
        self.directory = directory
        self.peers = dict(zip("abc", free_addresses(), strict=False))
        self._made: list[coord.Node] = []

    def make(self, name: str, **changes: Any) -> coord.Node:
        settings: dict[str, Any] = {
            "bind": self.peers[name],
            "peers": self.peers,
            "data_dir": self.directory / name,
            "options": OPTIONS,
            "registry": None,
            **changes,
        }
        node = coord.Node(name, **settings)
        self._made.append(node)
        return node

    def start(self, *names: str, **changes: Any) -> list[coord.Node]:
        return [self.make(name, **changes).start() for name in names]

    def close(self) -> None:
        for node in self._made:
            node.stop(0.0)


@pytest.fixture
def nodes() -> Iterator[Nodes]:
    with tempfile.TemporaryDirectory(prefix="coord-") as directory:
        nodes = Nodes(Path(directory))
        try:
            yield nodes
        finally:
            nodes.close()


@pytest.fixture
def node() -> Iterator[coord.Node]:
    """A running single-member group."""
    with coord.Node(registry=None) as node:
        yield node
