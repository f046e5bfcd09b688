"""Decides when a leader sends the commit index to a follower in a separate message.

Every append carries the commit index. Under load the next append follows soon, and a separate message would only cost
both members a wake-up. After a single write, sending it would delay the caller's reply. So the leader waits briefly,
except for a follower on which a caller is waiting for the commit.
"""

import math
from collections import deque


class Notices:
    """Tracks when the leader must notify each follower of a new commit index."""

    __slots__ = ("_pause", "awaited", "due", "forwarded", "waiting")

    def __init__(self, pause: float) -> None:
        """Create the tracker. A new commit index is normally sent with the next append. If there is no append within
        `pause` seconds, the index is sent separately."""
        self._pause = pause
        #: When to send the current commit index to every follower.
        self.due = -math.inf
        #: Whether any follower still needs to be sent the current commit index.
        self.waiting = False
        #: (last log index, sender) of each uncommitted `Propose`, oldest first.
        self.forwarded: deque[tuple[int, str]] = deque()
        #: For each follower, a committed log index that one of its callers is waiting for. It is sent without delay.
        self.awaited: dict[str, int] = {}

    def committed(self, now: float, commit: int) -> None:
        """Record that the commit index has risen to `commit`."""
        self.due = now + self._pause
        forwarded = self.forwarded
        while forwarded and forwarded[0][0] <= commit:
            index, name = forwarded.popleft()
            self.awaited[name] = index

    def deadline(self) -> float:
        return self.due if self.waiting else math.inf
