"""The one clock that measures leases, elections and callers' deadlines. No other may be read for them.

It counts seconds from some fixed moment. Unlike a wall clock, it is never set (architecture 2, principle 6).
"""

from __future__ import annotations

import time
from collections.abc import Callable
from functools import partial

#: Linux has one that runs while the machine sleeps; on macOS CLOCK_MONOTONIC does, and `time.monotonic` does not.
_CLOCK: int | None = getattr(time, "CLOCK_BOOTTIME", getattr(time, "CLOCK_MONOTONIC", None))

#: Seconds since some fixed moment. It runs while the machine sleeps, where the system offers that: a lease must not
#: outlive a suspend. Only differences mean something, and only on one machine. No Python function: each turn reads it.
clock: Callable[[], float] = time.monotonic if _CLOCK is None else partial(time.clock_gettime, _CLOCK)
