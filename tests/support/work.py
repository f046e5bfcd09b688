"""Counts executed Python lines or bytecodes, as a measure of work that does not depend on the machine or its load."""

import gc
import sys
import threading
from collections import Counter, defaultdict
from collections.abc import Callable, Collection
from contextlib import contextmanager
from types import FrameType
from typing import Any

from support.checkout import TESTS

_TESTS = str(TESTS)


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


def _omit(frame: FrameType, event: str, argument: Any) -> None:
    """The trace function that marks a frame as omitted."""


class Bytecodes:
    """Counts the bytecodes of the calling thread and of all threads that start later, except those of the tests' code.

    It traces those threads permanently, so use it in a process of its own.
    """

    def __init__(self) -> None:
        self.total = 0
        self._is_counting = False
        self._omitted: Collection[str] = ()
        self._counts: defaultdict[str, int] = defaultdict(int)
        threading.settrace(self._trace)
        sys.settrace(self._trace)

    def start(self, omitted: Collection[str] = ()) -> None:
        """Start counting, except in the functions with the names `omitted` and in all that they call."""
        self._counts.clear()
        self._omitted = omitted
        self._is_counting = True
        for frame in sys._current_frames().values():
            self._attach(frame)

    def stop(self) -> Counter[str]:
        """Return the bytecodes since `start`, by function."""
        self._is_counting = False
        return Counter(self._counts.copy())

    def _attach(self, frame: FrameType | None) -> None:
        """Trace a running frame and its callers."""
        if frame is not None:
            self._attach(frame.f_back)
            frame.f_trace = self._trace(frame, "call", None)

    def _trace(self, frame: FrameType, event: str, argument: Any) -> Any:
        if not self._is_counting:
            return None
        frame.f_trace_lines = False
        if frame.f_code.co_name in self._omitted or (frame.f_back is not None and frame.f_back.f_trace is _omit):
            return _omit
        if frame.f_code.co_filename.startswith(_TESTS):
            return None
        function = f"{frame.f_code.co_filename}:{frame.f_code.co_firstlineno} {frame.f_code.co_name}"

        def step(frame: FrameType, event: str, argument: Any) -> None:
            if event == "opcode":
                self.total += 1
                self._counts[function] += 1

        frame.f_trace = step  # Python ignores the next line unless the frame is already traced
        frame.f_trace_opcodes = True
        return step
