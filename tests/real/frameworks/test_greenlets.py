"""gevent is supported, and eventlet is rejected."""

from __future__ import annotations

from importlib.util import find_spec
from pathlib import Path

import pytest

from frameworks.server import run


def available(library: str) -> None:
    """Skip the test if `library` is not installed. Importing it would cause a warning at each fork in later tests."""
    if find_spec(library) is None:
        pytest.skip(f"{library} is not installed")


def test_gevent(directory: Path) -> None:
    available("gevent")
    assert run("-m", "gevent.monkey", "--module", "frameworks.greenlets", str(directory / "d")).splitlines() == [
        "while it started, others ran: True",
        "while it wrote, others ran: True",
        "a greenlet waits for a lock: True",
        "greenlets excluded each other: True",
        "threads are served as well: True",
        "a greenlet watches: seen",
        "a CPU-bound greenlet causes no election: True",
        "stopped: True",
    ]


EVENTLET = """
import eventlet
eventlet.monkey_patch()
import coord
for start in (coord.Node(registry=None).start, lambda: coord.connect("tcp://127.0.0.1:1", timeout=1)):
    try:
        start()
    except coord.ConfigurationError as error:
        print(error)
"""


def test_eventlet_is_refused() -> None:
    available("eventlet")
    assert run("-W", "ignore", "-c", EVENTLET).count("eventlet has monkey-patched the threads of this process") == 2
