"""Fixtures for nodes, terminals and temporary directories, whose paths are short enough for Unix sockets."""

import signal
import tempfile
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from real.cli.terminal import StartTerminal, Terminal
from support.command_line import Process, StartNode


@pytest.fixture(scope="module")
def shared_workdir() -> Iterator[Path]:
    with tempfile.TemporaryDirectory(prefix="coord-", dir="/tmp") as workdir:
        yield Path(workdir)


@pytest.fixture
def workdir() -> Iterator[Path]:
    with tempfile.TemporaryDirectory(prefix="coord-", dir="/tmp") as path:
        yield Path(path)


@pytest.fixture
def start_node() -> Iterator[StartNode]:
    """Start `coord node`, and wait until it runs. Nodes that are still running after the test are killed."""
    yield from _start_nodes()


@pytest.fixture(scope="module")
def start_shared_node() -> Iterator[StartNode]:
    """Like `start_node`, for nodes that all tests of a module share."""
    yield from _start_nodes()


def _start_nodes() -> Iterator[StartNode]:
    started: list[Process] = []

    def start(*arguments: str, **environment: str) -> Process:
        process = Process("node", *arguments, **environment)
        started.append(process)
        process.wait_for(" runs: ")
        return process

    yield start
    for process in started:
        process.end(signal.SIGKILL)


@pytest.fixture
def terminal() -> Iterator[StartTerminal]:
    """Start a command on a terminal. The command is killed after the test."""
    started: list[Terminal] = []

    def start(*arguments: str, **more: Any) -> Terminal:
        started.append(Terminal(*arguments, **more))
        return started[-1]

    yield start
    for each in started:
        each.end()
