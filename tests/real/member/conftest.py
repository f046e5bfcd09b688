"""A fixture for raw clients, which send protocol messages directly. Each is closed at the end of its test."""

from collections.abc import Callable, Iterator
from typing import Any

import pytest

from support.node_group import Group
from support.raw_client import RawClient


@pytest.fixture
def make_client(three: Group) -> Iterator[Callable[..., RawClient]]:
    """Makes raw clients that can reach all members of the group `three`."""
    made: list[RawClient] = []

    def make(name: str = "raw", **arguments: Any) -> RawClient:
        made.append(RawClient(three.peers, name, **arguments))
        return made[-1]

    yield make
    for client in made:
        client.close()
