"""What holds for a node holds for one whose member runs in a process of its own: the same tests, given that instead."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path

import pytest

import coord
from clients_side.test_as_a_node import LEFT_OUT, borrowed
from node import test_lock, test_lock_misuse
from node.group import QUICK


@pytest.fixture(scope="module")
def data(tmp_path_factory: pytest.TempPathFactory) -> Path:
    return tmp_path_factory.mktemp("a")


@pytest.fixture(scope="module")
def first(data: Path) -> Iterator[coord.Node]:
    """One whose member serves all the others: to start one takes longer than most of the tests."""
    with coord.Node(data_dir=data, mode="process", options=QUICK, registry=None) as node:
        yield node


@pytest.fixture
def alone(first: coord.Node, data: Path) -> Iterator[coord.Node]:
    """What the tests of a node get a node for."""
    with coord.Node(data_dir=data, mode="process", options=QUICK, registry=None) as node:
        yield node
    for key in first.config:
        # Ephemeral ones may go by themselves meanwhile.
        first.config.delete(key)


@pytest.fixture
def cfg(alone: coord.Node) -> coord.ConfigMap:
    """Its config map."""
    return alone.config


#: By name, and why.
ALSO_LEFT_OUT = {}
for _module in (test_lock, test_lock_misuse):
    globals().update(borrowed(_module, {**LEFT_OUT, **ALSO_LEFT_OUT}))
