"""Rate limiting for client frames. It is applied before a frame is decoded.

Each connection has a token bucket, and frames that arrive while it is empty are queued. A client that waits for its
responses is slowed down but loses nothing, however busy it is. A client that does not wait fills its queue, and further
frames are dropped unread. One client therefore cannot delay the others for more than a moment.
"""

from collections import deque
from collections.abc import Iterator

#: Sustained frames per second for one connection (more than a busy process sends), and the burst size.
FRAMES_PER_SECOND, BURST_FRAMES = 8000, 500
#: A frame costs one token, and one more for each FRAME_BYTES; a damaged or forged one costs BAD_FRAME more.
FRAME_BYTES, BAD_FRAME = 4096, 64
#: Maximum queued frames per connection (more than a client may have in flight), and queued bytes over all connections.
WAITING_MAX, WAITING_BYTES_MAX = 4096, 16 << 20
#: Seconds between checks of the queued frames.
PAUSE = 0.002


class TokenBucket:
    """The token bucket of one connection, and the frames that are queued until it refills."""

    __slots__ = ("_at", "_left", "waiting")

    def __init__(self, now: float) -> None:
        self._at = now
        self._left: float = BURST_FRAMES
        #: Oldest first.
        self.waiting: deque[bytes] = deque()

    def take(self, now: float, tokens: int) -> bool:
        """Take `tokens` from the bucket, or return False if the bucket is empty. A frame is admitted whenever the
        balance is positive, so the balance can become negative."""
        self._left = min(BURST_FRAMES, self._left + (now - self._at) * FRAMES_PER_SECOND)
        self._at = now
        if self._left <= 0.0:
            return False
        self._left -= tokens
        return True

    def charge(self, tokens: int) -> None:
        """Take `tokens` from the bucket, even if it is empty."""
        self._left -= tokens

    def is_new(self, now: float) -> bool:
        """Return whether the bucket is full and no frame is queued, which makes it equivalent to a new bucket."""
        return not self.waiting and self._left + (now - self._at) * FRAMES_PER_SECOND >= BURST_FRAMES


class RateLimiter:
    """The rate limits of all connections to one member, including those of unknown clients."""

    def __init__(self) -> None:
        self._buckets: dict[bytes, TokenBucket] = {}
        #: By connection, the allowances with waiting frames.
        self._waiting: dict[bytes, TokenBucket] = {}
        self._bytes = 0
        self._due = float("inf")

    def admit_now(self, now: float, route: bytes, frame: bytes) -> bool:
        """Charge for the frame and return True if it may be processed now. Otherwise, the frame is not queued."""
        bucket = self._buckets.get(route)
        if bucket is None:
            bucket = self._buckets[route] = TokenBucket(now)
        return not bucket.waiting and bucket.take(now, 1 + len(frame) // FRAME_BYTES)

    def admit(self, now: float, route: bytes, frame: bytes) -> bool | None:
        """Return True if the frame may be processed now, False if it was queued, or None if it was dropped."""
        if self.admit_now(now, route, frame):
            return True
        bucket = self._buckets[route]
        if len(bucket.waiting) >= WAITING_MAX or self._bytes + len(frame) > WAITING_BYTES_MAX:
            return None
        if not self._waiting:
            self._due = now + PAUSE
        bucket.waiting.append(frame)
        self._waiting[route] = bucket
        self._bytes += len(frame)
        return False

    def penalize(self, now: float, route: bytes) -> None:
        """Charge a connection for an admitted frame that turned out to be corrupt or forged."""
        self._buckets.setdefault(route, TokenBucket(now)).charge(BAD_FRAME)

    def due(self) -> float:
        """Return the time at which `ready` should next be called."""
        return self._due

    def ready(self, now: float) -> Iterator[tuple[bytes, bytes]]:
        """Yield the queued frames that may be read now, as (connection, frame)."""
        if now < self._due:
            return
        for route, bucket in list(self._waiting.items()):
            waiting = bucket.waiting
            while waiting and bucket.take(now, 1 + len(waiting[0]) // FRAME_BYTES):
                frame = waiting.popleft()
                self._bytes -= len(frame)
                yield route, frame
            if not waiting:
                del self._waiting[route]
        self._due = now + PAUSE if self._waiting else float("inf")

    def housekeep(self, now: float) -> None:
        """Discard the buckets that are full and have no queued frames."""
        self._buckets = {route: one for route, one in self._buckets.items() if not one.is_new(now)}
