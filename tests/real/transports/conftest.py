"""Fixtures for each kind of transport, and for members in subprocesses."""

from collections.abc import Callable, Iterator
from pathlib import Path

import pytest

from support.transport_harness import OtherProcess, TransportHarness


@pytest.fixture(params=["tcp", "ipc", "tcp direct", "ipc direct", "memory"])
def harness(request: pytest.FixtureRequest, tmp_path: Path) -> Iterator[TransportHarness]:
    made = TransportHarness(request.param, tmp_path)
    yield made
    made.close()


@pytest.fixture(params=["tcp", "ipc", "tcp direct", "ipc direct"])
def socket_harness(request: pytest.FixtureRequest, tmp_path: Path) -> Iterator[TransportHarness]:
    made = TransportHarness(request.param, tmp_path)
    yield made
    made.close()


@pytest.fixture
def tcp_harness(tmp_path: Path) -> Iterator[TransportHarness]:
    made = TransportHarness("tcp", tmp_path)
    yield made
    made.close()


@pytest.fixture
def other_process() -> Iterator[Callable[..., OtherProcess]]:
    started: list[OtherProcess] = []

    def start(script: str, *arguments: str) -> OtherProcess:
        started.append(OtherProcess(script, *arguments))
        return started[-1]

    yield start
    for process in started:
        process.end()
