"""Limits on the time and memory that one input may cost. Exceeding them harms the application and the group."""

import resource
import sys
import time
from collections.abc import Callable

#: The limits: seconds of this thread's CPU time, and bytes by which the process may grow.
SECONDS = 0.1
GROWTH_BYTES = 64 << 20
_UNIT = 1 if sys.platform == "darwin" else 1024
#: An input must be slow in every attempt, because a garbage collection or a page fault can delay a single one.
_ATTEMPTS = 3

Target = Callable[[bytes], None]


class TooMuch(AssertionError):
    """An input that took too long, or too much memory."""


def peak_bytes() -> int:
    return resource.getrusage(resource.RUSAGE_SELF).ru_maxrss * _UNIT


def bounded(target: Target, seconds: float = SECONDS) -> Target:
    """Wrap `target` so that it raises `TooMuch` if an input exceeds the time or memory limit."""
    peak = peak_bytes()

    def run(data: bytes) -> None:
        nonlocal peak
        spent = _seconds(target, data)
        if spent > seconds:
            spent = min(_seconds(target, data) for _ in range(_ATTEMPTS))
            if spent > seconds:
                raise TooMuch(f"{len(data)} bytes took {spent:.3f} s")
        before, peak = peak, peak_bytes()
        if peak - before > GROWTH_BYTES:
            raise TooMuch(f"{len(data)} bytes took {(peak - before) >> 20} MiB")

    return run


def _seconds(target: Target, data: bytes) -> float:
    began = time.thread_time()
    target(data)
    return time.thread_time() - began
