"""Estimates the cluster time from this process's last row and its monotonic clock. Times in seconds use that clock."""

from coord._consensus.machine.cluster_clock import NANOSECONDS

#: Seconds of a request's delay that count as cluster time, and by how much it may exceed the previous request's. Longer
#: delays cannot be told from a step of the server's clock, so they slow the cluster time down.
_DELAY_MAX, _DELAY_JITTER = 0.1, 0.01


class RowClock:
    def __init__(self, time: int, now: float, stamp: tuple[int, float] | None = None) -> None:
        """Start from the cluster time `time`, which was reached `now`.

        `stamp` is the server's timestamp on the row that set this time and when it was sent, if this process wrote it.
        """
        self._time, self._applied_at, self._stamp = time, now, stamp

    def time_at(self, now: float) -> int:
        return self._time + int((now - self._applied_at) * NANOSECONDS)

    def reaches(self, time: int) -> float:
        """Return when the cluster time reaches `time`."""
        return self._applied_at + max(0, time - self._time) / NANOSECONDS

    def expected(self, now: float, age_max: float) -> tuple[int, int, int] | None:
        """Return `Body.expected` for a row that is sent now, or None if the last row is `age_max` seconds old."""
        if self._stamp is None or now - self._stamp[1] >= age_max:
            return None
        (wall, sent_at), applied_at = self._stamp, self._applied_at
        # The new row's delay is unknown. The previous round trip estimates it, unless that one was unusually slow.
        elapsed = now - applied_at + min(applied_at - sent_at, _DELAY_MAX) + _DELAY_JITTER
        latest = wall + int((now - sent_at + _DELAY_MAX) * NANOSECONDS)
        return wall, latest, self._time + int(elapsed * NANOSECONDS)
