"""Rate limiting for client frames. It is applied before a frame is decoded.

Each connection has a token bucket, and frames that arrive while it is empty are queued. A client that waits for its
responses is slowed down but loses nothing, however busy it is. A client that does not wait fills its queue, and further
frames are dropped unread. One client therefore cannot delay the others for more than a moment.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Iterator

#: Sustained frames per second for one connection (more than a busy process sends), and the burst size.
FRAMES_PER_SECOND, FRAMES_AT_ONCE = 8000, 500
#: A frame costs one token, and one more for each FRAME_BYTES; a damaged or forged one costs BAD_FRAME more.
FRAME_BYTES, BAD_FRAME = 4096, 64
#: Maximum queued frames per connection (more than a client may have in flight), and queued bytes over all connections.
WAITING_MAX, WAITING_BYTES_MAX = 4096, 16 << 20
#: Seconds between checks of the queued frames.
PAUSE = 0.002


class Allowance:
    """The token bucket of one connection, and the frames that are queued until it refills."""

    __slots__ = ("_at", "_left", "waiting")

    def __init__(self, now: float) -> None:
        self._at = now
        self._left: float = FRAMES_AT_ONCE
        #: Oldest first.
        self.waiting: deque[bytes] = deque()

    def take(self, now: float, tokens: int) -> bool:
        """Take `tokens` from the bucket, or return False if the bucket is empty. A frame is admitted whenever the
        balance is positive, so the balance can become negative."""
        self._left = min(FRAMES_AT_ONCE, self._left + (now - self._at) * FRAMES_PER_SECOND)
        self._at = now
        if self._left <= 0.0:
            return False
        self._left -= tokens
        return True

    def is_new(self, now: float) -> bool:
        """Return whether the bucket is full and no frame is queued, which makes it equivalent to a new bucket."""
        return not self.waiting and self._left + (now - self._at) * FRAMES_PER_SECOND >= FRAMES_AT_ONCE


class Admission:
    """The rate limits of all connections to one member, including those of unknown clients."""

    def __init__(self) -> None:
        self._allowances: dict[bytes, Allowance] = {}
        #: By connection, the allowances with waiting frames.
        self._waiting: dict[bytes, Allowance] = {}
        self._bytes = 0
        self._due = float("inf")

    def admit(self, now: float, route: bytes, frame: bytes) -> bool | None:
        """Return True if the frame may be processed now, False if it was queued, or None if it was dropped."""
        allowance = self._allowances.get(route)
        if allowance is None:
            allowance = self._allowances[route] = Allowance(now)
        if not allowance.waiting and allowance.take(now, 1 + len(frame) // FRAME_BYTES):
            return True
        if len(allowance.waiting) >= WAITING_MAX or self._bytes + len(frame) > WAITING_BYTES_MAX:
            return None
        if not self._waiting:
            self._due = now + PAUSE
        allowance.waiting.append(frame)
        self._waiting[route] = allowance
        self._bytes += len(frame)
        return False

    def was_bad(self, now: float, route: bytes) -> None:
        """Charge a connection for an admitted frame that turned out to be corrupt or forged."""
        self._allowances.setdefault(route, Allowance(now)).take(now, BAD_FRAME)

    def due(self) -> float:
        """Return the time at which `ready` should next be called."""
        return self._due

    def ready(self, now: float) -> Iterator[tuple[bytes, bytes]]:
        """Yield the queued frames that may be read now, as (connection, frame)."""
        if now < self._due:
            return
        for route, allowance in list(self._waiting.items()):
            waiting = allowance.waiting
            while waiting and allowance.take(now, 1 + len(waiting[0]) // FRAME_BYTES):
                frame = waiting.popleft()
                self._bytes -= len(frame)
                yield route, frame
            if not waiting:
                del self._waiting[route]
        self._due = now + PAUSE if self._waiting else float("inf")

    def housekeep(self, now: float) -> None:
        """Discard the buckets that are full and have no queued frames."""
        self._allowances = {route: one for route, one in self._allowances.items() if not one.is_new(now)}
