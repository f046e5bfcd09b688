"""Counts executed Python lines, as a measure of work that does not depend on the machine or its load."""

from __future__ import annotations

import gc
import sys
from collections.abc import Callable
from contextlib import contextmanager
from types import FrameType
from typing import Any


@contextmanager
def without_collections():
    """Pause the cyclic collector. A trace function would also see its callbacks and the finalizers of other tests."""
    was_enabled = gc.isenabled()
    gc.disable()
    try:
        yield
    finally:
        if was_enabled:
            gc.enable()


@without_collections()
def events(work: Callable[[], object], modules: tuple[str, ...] = ()) -> int:
    """Return the number of trace events (lines, calls and returns) while `work` runs.

    modules: count only in the modules whose names start with one of these.
    """
    count = 0

    def trace(frame: FrameType, event: str, argument: Any) -> Any:
        nonlocal count
        if modules and not frame.f_globals.get("__name__", "").startswith(modules):
            return None
        count += 1
        return trace

    before = sys.gettrace()
    sys.settrace(trace)
    try:
        work()
    finally:
        sys.settrace(before)
    return count
