"""When a leader tells its followers of a commit that no append has told them of.

Every append carries the commit index. While writes follow each other, the next append comes soon, and a separate
message for a commit would only cost every member a turn. And after a single write, its caller would wait while the
message is sent. So the leader waits a moment, unless a caller on another member waits for this commit.

What must not live here: what is sent (`coord.raft.leader`).
"""

from __future__ import annotations


class Notices:
    """The notices of one leader."""

    __slots__ = ("_asked_for", "_pause", "due", "waiting")

    def __init__(self, pause: float) -> None:
        """`pause`: seconds that a new commit index may wait for an append to carry it."""
        self._pause = pause
        #: When to tell the followers of the present commit index.
        self.due = float("-inf")
        #: Some followers have not been told of it.
        self.waiting = False
        #: Log index of the last entry from another member. Its caller waits until that member knows of the commit.
        self._asked_for = 0

    def asked_for(self, index: int) -> None:
        """Another member has proposed the entries up to `index`."""
        self._asked_for = index

    def committed(self, now: float, before: int) -> None:
        """The commit index, which was `before`, has risen."""
        self.due = now + self._pause if self._asked_for <= before else now

    def hurry(self) -> None:
        """A caller on another member waits for the present commit index: tell the followers at once."""
        self.due = float("-inf")

    def deadline(self) -> float:
        return self.due if self.waiting else float("inf")
