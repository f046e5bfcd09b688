"""Reduces how long coord's threads wait for the GIL while another thread is CPU-bound.

Python lets a CPU-bound thread hold the GIL for 5 ms at a time, and a write has to acquire the GIL up to ten times.
While a caller is waiting for a request, coord therefore lowers the switch interval to a tenth of that. The default
applies at other times, because every thread switch slows CPU-bound threads slightly. If the application has set its own
interval, coord does not change it.

Long-running Python code on any of coord's threads should yield the GIL often by calling `yield_gil`.
"""

import sys
import time

from coord._platform.sleeping import sleep

#: This build of Python can run without the GIL.
IS_OPTIONAL = "free-threading" in sys.version
#: Python's default switch interval, in seconds.
_DEFAULT_INTERVAL = 0.005
#: The lowered interval. The odd value identifies it as coord's, even if the application saves it and sets it again
#: later, so an application's own 0.0005 is never reset. It survives Python's truncation to microseconds; 501 does not.
_LOW_INTERVAL = 0.000499
#: Seconds that long-running work sleeps, about a thousand times a second. This lets a waiting thread take the GIL.
_YIELD_SECONDS = 50e-6
#: Seconds that a probe for CPU-bound threads sleeps. On a busy machine, such a thread needs several milliseconds to be
#: scheduled before it can take the GIL.
_PAUSE = 0.005
#: Seconds by which a probe must oversleep to count as late, and the number of probes.
_LATE, _PAUSES = _LOW_INTERVAL * 0.8, 9
#: The minimum share of a core that a CPU-bound thread is assumed to get, even when several threads compete for it.
_SHARE = 0.25
#: With more waiters than this, they compete with each other and a lower interval costs more than it gains.
FEW_WAITERS = 4

#: The current waiters. Each update is one atomic call, because taking a lock in a signal handler could deadlock.
_waiters: set[object] = set()


def lower_switch_interval(who: object) -> None:
    """Register a waiter, and lower the GIL switch interval unless there are already many waiters. Idempotent."""
    if who not in _waiters:
        _waiters.add(who)
        _update_interval()


def restore_switch_interval(who: object) -> None:
    """Record that `who` has stopped waiting, and restore the GIL switch interval if no waiters remain. Idempotent."""
    _waiters.discard(who)
    _update_interval()


def yield_gil() -> None:
    """Yield the GIL briefly during long-running work. This has to sleep, because a thread that is waiting for the GIL
    cannot signal an event."""
    sleep(_YIELD_SECONDS)


class ContentionDetector:
    """Detects CPU-bound threads in this process that hold the GIL."""

    def __init__(self) -> None:
        self._checked_at, self._used = time.perf_counter(), time.process_time()

    def is_contended(self) -> bool:
        """Return whether other threads are keeping the CPU busy, both since the last call and right now.

        This requires both that the process used a significant share of a core and that most short sleeps wake up late.
        Neither sign is enough alone, because C code may release the GIL, and all sleeps run late on a busy machine.
        """
        now, used = time.perf_counter(), time.process_time()
        share = (used - self._used) / max(now - self._checked_at, 1e-9)
        self._checked_at, self._used = now, used
        return share > _SHARE and sum(_lateness() > _LATE for _ in range(_PAUSES)) > _PAUSES / 2


def _lateness() -> float:
    """Sleep briefly, and return how many seconds late the sleep ended."""
    started = time.perf_counter()
    sleep(_PAUSE)
    return time.perf_counter() - started - _PAUSE


def forget_all() -> None:
    """Clear all waiters. Called in a forked child, where the waiting threads do not exist."""
    _waiters.clear()
    _update_interval()


def _update_interval() -> None:
    while True:
        count = len(_waiters)
        if 0 < count <= FEW_WAITERS:
            if sys.getswitchinterval() == _DEFAULT_INTERVAL:
                sys.setswitchinterval(_LOW_INTERVAL)
        elif sys.getswitchinterval() == _LOW_INTERVAL:
            sys.setswitchinterval(_DEFAULT_INTERVAL)
        # Another thread may have been added or removed in the meantime.
        if len(_waiters) == count:
            return
