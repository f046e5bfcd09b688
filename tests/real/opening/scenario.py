"""Shared by the scenarios that fork. `fork_scenarios.py` runs each in a process and a directory of its own."""

import os
import signal
import traceback
from collections.abc import Callable
from typing import Any

import coord
from coord._platform import forks
from support.waiting import MAX_WAIT

SCENARIOS: dict[str, Callable[[], None]] = {}


def scenario(function: Callable[[], None]) -> Callable[[], None]:
    SCENARIOS[function.__name__] = function
    return function


def open_here(*, attach_after: float = 600.0, options: dict[str, Any] | None = None, **arguments: Any) -> coord.Client:
    """attach_after: seconds until a child attaches in the background."""
    forks.SETTLE_SECONDS = attach_after
    small = coord.Options(wal_segment_bytes=64 << 10, session_ttl=300.0, default_timeout=60.0, **(options or {}))
    return coord.open(data_dir="data", options=small, registry=None, **{"on_fork": "attach", **arguments})


def in_child(check: Callable[[], object], first_in_parent: Callable[[], object] = lambda: None) -> None:
    """Fork, call `first_in_parent`, then call `check` in the child. Fail if the child does."""
    reader, writer = os.pipe()
    if not (pid := os.fork()):
        try:
            signal.alarm(3 * int(MAX_WAIT))
            os.close(writer)
            os.read(reader, 1)
            check()
        except BaseException:
            traceback.print_exc()
            os._exit(1)
        os._exit(0)
    try:
        first_in_parent()
    finally:
        os.close(writer)
    assert os.waitpid(pid, 0)[1] == 0
