"""Cluster time: the only time the replicated state knows.

Leaders stamp it into the log, so it is equal on every member at a log index. It never falls, and stands still while
there is no leader. It is no wall clock: only differences mean anything.
"""

from __future__ import annotations

#: Nanoseconds in a second. The replicated state and the wire count time in nanoseconds, and the API in seconds.
NANOSECONDS = 1_000_000_000
#: The latest cluster time (292 years). Later stamps count as this, so that every time fits a signed 64-bit integer.
TIME_MAX = (1 << 63) - 1


class ClusterClock:
    """Invariant: `now` never falls, whatever leaders stamp: a new leader may begin below its predecessor's time."""

    __slots__ = ("now",)

    def __init__(self, now: int = 0) -> None:
        #: Nanoseconds.
        self.now = now

    def advance(self, stamp: int) -> None:
        """Take the stamp of the entry being applied."""
        if stamp > self.now:
            self.now = stamp if stamp < TIME_MAX else TIME_MAX

    def after(self, duration: int) -> int:
        """The time `duration` nanoseconds from now."""
        return min(self.now + duration, TIME_MAX)
