"""Clients of real groups over real sockets. Each is stopped at the end of its test."""

import tempfile
from collections.abc import Callable, Iterator
from typing import Any

import pytest

import coord
from real.client.group import ClientGroup
from support.node_group import STEADY


@pytest.fixture
def directory() -> Iterator[str]:
    """A directory with a short path, because an ipc address is limited to about 100 bytes."""
    with tempfile.TemporaryDirectory(prefix="coord") as path:
        yield path


@pytest.fixture
def alone(directory: str) -> Iterator[coord.Client]:
    """A client of an in-memory group of one."""
    address = f"ipc://{directory}/a"
    with (
        coord.Node("a", bind=address, peers={"a": address}, data_dir=None, options=STEADY, registry=None),
        coord.Client(address, name="node", options=STEADY) as client,
    ):
        yield client


@pytest.fixture
def cfg(alone: coord.Client) -> coord.ConfigMap:
    """The config map of the client `alone`."""
    return alone.config


@pytest.fixture
def make_clients(directory: str) -> Iterator[Callable[..., ClientGroup]]:
    """A function that starts a group of three. It takes the arguments of `support.node_group.Group`."""
    made: list[ClientGroup] = []

    def make(**arguments: Any) -> ClientGroup:
        made.append(ClientGroup(directory, **arguments))
        made[-1].start()
        return made[-1]

    yield make
    for group in made:
        group.close()


@pytest.fixture
def three(request: pytest.FixtureRequest, make_clients: Callable[..., ClientGroup]) -> ClientGroup:
    """A started in-memory group of three. Parametrize it with `QUICK` if the test needs failure detection."""
    return make_clients(options=getattr(request, "param", STEADY))
