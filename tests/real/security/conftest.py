"""Keys and groups that use them."""

import tempfile
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import pytest

import coord
from real.security.restricted import restricted_client  # noqa: F401
from real.security.secure_group import SecureGroup


@pytest.fixture
def directory() -> Iterator[Path]:
    with tempfile.TemporaryDirectory(prefix="coord") as path:
        yield Path(path)


@pytest.fixture
def locked(directory: Path) -> Iterator[SecureGroup]:
    """A group of three with a key for each, started."""
    group = SecureGroup(directory)
    try:
        for name in group.peers:
            group.start(name)
        yield group
    finally:
        group.close()


@pytest.fixture
def connect() -> Iterator[Callable[..., coord.Client]]:
    """Like `coord.connect`, but stops each client at the end of the test."""
    clients: list[coord.Client] = []

    def make(*arguments: Any, **settings: Any) -> coord.Client:
        clients.append(coord.connect(*arguments, **settings))
        return clients[-1]

    yield make
    for client in clients:
        client.stop()
