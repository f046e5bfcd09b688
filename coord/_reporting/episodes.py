"""Decides when a problem has lasted long enough to be logged, and when it has cleared."""

#: A problem counts as intermittent if it has this many episodes within the window.
_EPISODES_MIN = 3
_WINDOW_SECONDS = 300.0
#: An intermittent problem has cleared once it has been absent for this long.
_ABSENT_SECONDS = 60.0


class Episodes:
    """The recent periods during which one problem was present."""

    def __init__(self) -> None:
        #: The first and the last time at which each episode was seen, oldest first.
        self._spans: list[tuple[float, float]] = []
        self._is_present = False

    def __bool__(self) -> bool:
        return bool(self._spans)

    def update(self, is_present: bool, now: float) -> None:
        if is_present:
            first = self._spans.pop()[0] if self._is_present else now
            self._spans.append((first, now))
        self._is_present = is_present
        self._spans = [(first, last) for first, last in self._spans if now - last < _WINDOW_SECONDS]

    def duration(self) -> float:
        """Return the seconds of the latest episode, or those of all episodes if the problem is intermittent."""
        spans = self._spans if self._is_intermittent() else self._spans[-1:]
        return sum(last - first for first, last in spans)

    def has_cleared(self, now: float) -> bool:
        if self._is_intermittent():
            return now - self._spans[-1][1] >= _ABSENT_SECONDS
        return not self._is_present

    def _is_intermittent(self) -> bool:
        return len(self._spans) >= _EPISODES_MIN
