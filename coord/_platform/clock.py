"""The clock for leases, elections and caller deadlines. Do not use any other clock for them.

It counts seconds from an arbitrary fixed point. Unlike a wall clock, it is monotonic. `timestamp` reads the wall clock.
"""

import sys
import time
from collections.abc import Callable
from functools import partial

#: Return the seconds since an arbitrary fixed point. Where the system supports it, the clock advances during a suspend,
#: because a lease must not outlive one. Only differences between readings on the same machine are meaningful. This is
#: not a Python function, for speed, because every loop iteration calls it.
clock: Callable[[], float]
if sys.platform == "win32":
    clock = time.monotonic
else:
    # CLOCK_BOOTTIME on Linux and CLOCK_MONOTONIC on macOS advance during a suspend. `time.monotonic` does not.
    clock = partial(time.clock_gettime, getattr(time, "CLOCK_BOOTTIME", time.CLOCK_MONOTONIC))

#: A clock whose rate NTP does not adjust, to compare `clock` with. None if the system has no such second clock.
raw_clock: Callable[[], float] | None = None
if sys.platform != "win32" and hasattr(time, "CLOCK_MONOTONIC_RAW"):
    raw_clock = partial(time.clock_gettime, time.CLOCK_MONOTONIC_RAW)


def timestamp() -> float:
    """Return the current Unix timestamp, for commands and reports. A coordinator uses `Loop.wall_clock` instead."""
    return time.time()
