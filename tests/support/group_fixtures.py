"""Fixtures that create groups in this process, and stop them at the end of the test."""

import tempfile
from collections.abc import Callable, Iterator
from typing import Any

import pytest

import coord
from support.node_group import STEADY, Group, PartitionableNode


@pytest.fixture
def directory() -> Iterator[str]:
    """A directory with a short path, because an ipc address is limited to about 100 bytes."""
    with tempfile.TemporaryDirectory(prefix="coord") as path:
        yield path


@pytest.fixture
def alone() -> Iterator[coord.Node]:
    """A single-member group without a data directory."""
    with coord.Node(options=STEADY, registry=None) as node:
        yield node


@pytest.fixture
def make_group(directory: str) -> Iterator[Callable[..., Group]]:
    """Return a function that creates an unstarted group of three. It takes `durable` and the fields of `Options`."""
    made: list[Group] = []

    def make(**arguments: Any) -> Group:
        made.append(Group(directory, **arguments))
        return made[-1]

    yield make
    for group in made:
        group.close()


@pytest.fixture
def three(request: pytest.FixtureRequest, make_group: Callable[..., Group]) -> Group:
    """A started in-memory group of three. Parametrize it with `QUICK` if the test needs failure detection."""
    group = make_group(options=getattr(request, "param", STEADY))
    group.start()
    return group


@pytest.fixture
def leader(three: Group) -> PartitionableNode:
    return three.leader()
