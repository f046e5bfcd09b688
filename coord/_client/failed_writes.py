"""Detects that this process's writes keep going unanswered, whatever the cause.

A conflict, an oversized value and a denied permission are answers, so they do not count.
"""

#: Fewer failures, or a shorter series, can result from an election or from a caller's short timeout.
_FAILURES_MIN = 3
_SPAN_SECONDS = 5.0
#: A series ends this long after its last failure, because the application may not write again.
_MEMORY_SECONDS = 30.0


class FailedWrites:
    """Samples the engine's totals, so that a write costs nothing extra. Any thread may read `count`."""

    def __init__(self) -> None:
        #: The length of the current series of failures, or 0 if that series is too short to matter.
        self.count = 0
        self._answered = 0
        self._given_up = 0
        self._had_session = False
        self._series = 0
        self._first_at = 0.0
        self._last_at = 0.0

    def update(self, now: float, answered: int, given_up: int, has_session: bool) -> None:
        has_recovered = answered != self._answered or (has_session and not self._had_session)
        if has_recovered or now - self._last_at > _MEMORY_SECONDS:
            self._series = 0
        if given_up > self._given_up and not has_recovered:
            if not self._series:
                self._first_at = now
            self._series += given_up - self._given_up
            self._last_at = now
        self._answered = answered
        self._given_up = given_up
        self._had_session = has_session
        is_lasting = self._series >= _FAILURES_MIN and self._last_at - self._first_at >= _SPAN_SECONDS
        self.count = self._series if is_lasting else 0
