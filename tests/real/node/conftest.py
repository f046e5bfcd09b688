"""Groups for the tests of the public API. Each ends with its test, whatever the test did."""

from __future__ import annotations

import tempfile
from collections.abc import Callable, Iterator
from typing import Any

import pytest

import coord
from support.node_group import STEADY, Group, LabNode


@pytest.fixture
def directory() -> Iterator[str]:
    """A directory with a short path: an ipc address has about a hundred bytes."""
    with tempfile.TemporaryDirectory(prefix="coord") as path:
        yield path


@pytest.fixture
def alone() -> Iterator[coord.Node]:
    """A volatile group of one."""
    with coord.Node(options=STEADY, registry=None) as node:
        yield node


@pytest.fixture
def make_group(directory: str) -> Iterator[Callable[..., Group]]:
    """Makes groups of three, not started. Arguments: `durable`, and fields of Options."""
    made: list[Group] = []

    def make(**arguments: Any) -> Group:
        made.append(Group(directory, **arguments))
        return made[-1]

    yield make
    for group in made:
        group.close()


@pytest.fixture
def three(request: pytest.FixtureRequest, make_group: Callable[..., Group]) -> Group:
    """A volatile group of three, started. Who falls silent is missed only if the test asks for `QUICK` options."""
    group = make_group(options=getattr(request, "param", STEADY))
    group.start()
    return group


@pytest.fixture
def leader(three: Group) -> LabNode:
    return three.leader()
