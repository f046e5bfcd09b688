"""Limits the bulk data in flight on one connection to what that connection has recently delivered.

Heartbeats and renewals queue behind that data. A fixed limit would either waste a fast link, or delay them too long on
a slow one.

A window applies to appends, forwarded proposals and snapshot chunks, so the options for their sizes are upper limits.
It also applies to the commands of a client on another machine, and to the responses. Appends are resent only on
evidence of a loss. Proposals and chunks have retry timers, which wait about 3 s while bulk data is in flight.
"""

import math

#: This many bytes take 66 ms at 1 Mbit/s, the slowest supported link. Less data needs no flow control, and is cheap to
#: send again. A receiver acknowledges this much data without waiting for its next heartbeat.
BULK_BYTES = 8 << 10
#: Entries are joined into batches of up to this size, even on fast links. A stored batch is never split, and a slow
#: member may need it later.
BATCH_BYTES = 64 << 10
_WINDOW_MIN = 2 * BULK_BYTES
#: The default of `election_timeout[0]`, with which a window grows over every supported round trip.
_DEFAULT_ELECTION_SECONDS = 1.5


class SendWindow:
    """A moving average of the bytes that are acknowledged within `seconds`.

    If a round trip takes less than `seconds`, the window grows with each one. It stops growing when queued data has
    lengthened the round trip to `seconds`. It shrinks while it is unused, because the link may have changed.
    """

    __slots__ = ("_bytes", "_seconds", "_updated_at")

    def __init__(self, election_timeout_min: float) -> None:
        # A heartbeat that waits for a whole window must still arrive well within the election timeout.
        self._seconds = election_timeout_min / 2
        self._bytes = 0.0
        self._updated_at = -math.inf

    def acknowledge(self, size: int, now: float) -> None:
        """Record that the receiver has confirmed `size` more bytes."""
        if not size:
            return  # the next bytes would count as spread over too short a time
        elapsed = (now - self._updated_at) / self._seconds
        if elapsed <= 0:
            self._bytes += size
            return
        # The bytes count as spread over the time since the last acknowledgement.
        self._bytes = self._bytes * math.exp(-elapsed) - size * math.expm1(-elapsed) / elapsed
        self._updated_at = now

    def room(self, in_flight: int, now: float) -> int:
        """Return how many bytes may follow the `in_flight` unacknowledged ones. The result may be negative."""
        return max(_WINDOW_MIN, int(self._bytes * math.exp((self._updated_at - now) / self._seconds))) - in_flight

    def admits(self, size: int, in_flight: int, now: float) -> bool:
        """Return whether to send `size` bytes now. Data that exceeds the window is sent without other bulk data."""
        return in_flight < BULK_BYTES or size <= self.room(in_flight, now)


def client_window(election_timeout_min: float) -> SendWindow:
    """Return a window for either direction of a client's connection.

    A short election timeout shows that the members are close to each other. Their clients may still be far away.
    """
    return SendWindow(max(election_timeout_min, _DEFAULT_ELECTION_SECONDS))
