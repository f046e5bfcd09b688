"""The clock for leases, elections and caller deadlines. Do not use any other clock for them.

It counts seconds from an arbitrary fixed point. Unlike a wall clock, it is monotonic.
"""

from __future__ import annotations

import time
from collections.abc import Callable
from functools import partial

#: CLOCK_BOOTTIME on Linux and CLOCK_MONOTONIC on macOS advance during a suspend. `time.monotonic` does not.
_CLOCK: int | None = getattr(time, "CLOCK_BOOTTIME", getattr(time, "CLOCK_MONOTONIC", None))

#: Return the seconds since an arbitrary fixed point. Where the system supports it, the clock advances during a suspend,
#: because a lease must not outlive one. Only differences between readings on the same machine are meaningful. This is
#: not a Python function, for speed, because every loop iteration calls it.
clock: Callable[[], float] = time.monotonic if _CLOCK is None else partial(time.clock_gettime, _CLOCK)
