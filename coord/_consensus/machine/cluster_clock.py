"""Cluster time, the only clock available to the replicated state.

Leaders record it in the log, so all members have the same time at a given log index. It never decreases, and it pauses
while there is no leader, unless the group has only one voter (see `coord._member.downtime`). It is not a wall clock, so
only differences between times are meaningful.
"""

#: Nanoseconds in a second. The replicated state and the wire count time in nanoseconds, and the API in seconds.
NANOSECONDS = 1_000_000_000
#: The maximum cluster time (292 years). Later timestamps are clamped, so that every time fits a signed 64-bit integer.
TIME_MAX = (1 << 63) - 1


class ClusterClock:
    """A monotonic clock. `now` never decreases, even if a new leader's timestamps are lower than the previous
    leader's."""

    __slots__ = ("now",)

    def __init__(self, now: int = 0) -> None:
        #: Nanoseconds.
        self.now = now

    def advance(self, stamp: int) -> None:
        """Advance the clock to the timestamp of the entry being applied."""
        if stamp > self.now:
            self.now = stamp if stamp < TIME_MAX else TIME_MAX

    def after(self, duration: int) -> int:
        """Return the cluster time `duration` nanoseconds from now."""
        return min(self.now + duration, TIME_MAX)
