"""Tracks how stale a member's state or a client's cache may be.

The arrival of a message proves nothing about the present, because it may have waited in a socket for any length of
time. Only a round trip does: if a request was sent at time `t` on this process's clock, and the answer names a log
index, then a copy that has reached that index includes every write that was committed before `t`.
"""

import math
from collections import deque

#: Answers kept while the copy has not reached their index. Dropping one only makes the reported age higher.
_PENDING_MAX = 64


class Age:
    """An upper bound on the staleness of one copy of the replicated state."""

    def __init__(self) -> None:
        #: The copy includes every write that was committed before this time. Any thread may read it.
        self.fresh_at = -math.inf
        #: (log index, time) of answers that the copy has not reached, oldest first.
        self.pending: deque[tuple[int, float]] = deque(maxlen=_PENDING_MAX)
        #: Whether the member loaded any part of the config map from its disk when it started.
        self.recovered_data = False

    @property
    def is_blank(self) -> bool:
        """Whether the local state started empty and has not caught up with the leader yet. In that case, it may be
        missing any of the group's data. Any thread may read this."""
        return self.fresh_at == -math.inf and not self.recovered_data

    def confirm(self, time: float) -> None:
        """Record that the copy is up to date as of `time`.

        Any thread may call this method. If a race loses the update, the older time that remains is still valid.
        """
        self.fresh_at = max(self.fresh_at, time)

    def expect(self, index: int, time: float, reached: int) -> None:
        """Record a pending confirmation. Once the copy reaches log index `index`, it counts as up to date as of `time`.

        `reached` is the log index that the copy has applied so far.
        """
        if index <= reached:
            self.confirm(time)
        else:
            self.pending.append((index, time))

    def advance(self, reached: int) -> None:
        """Record that the copy now includes the log index `reached`."""
        while self.pending and self.pending[0][0] <= reached:
            self.confirm(self.pending.popleft()[1])
