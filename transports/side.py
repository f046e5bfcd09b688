"""A client's side connection: a second direct one to its home, on which a caller's own thread asks and waits.

A caller may be interrupted anywhere, or stand still in a signal handler. So it takes the connection away, and puts it
back only after a whole exchange. Nobody waits for it, and one that does not come back is closed and dialled anew.

What must not live here: what is asked (`coord.remote.side_calls`), the connections of the background thread
(`coord.transports.direct`).
"""

from __future__ import annotations

import math
import select
import socket
from collections import deque
from collections.abc import Callable

from coord.transports import nonblocking
from coord.transports.direct import LENGTH, Connection, dial_side

#: Seconds after the last call began before another connection is dialled. So there is one call at a time, and a home
#: that was too slow is left to the background thread for a while.
REST = 1.0


class SideConnection:
    """Belongs to one thread at a time. Closed once nobody refers to it any more."""

    def __init__(self, connected: socket.socket, beside: Connection, longest: int, clock: Callable[[], float]) -> None:
        self._socket, self._longest, self._clock = connected, longest, clock
        #: The background thread's connection to the same process.
        self.beside = beside
        self._read = nonblocking.receiver()
        self._poll = select.poll()
        self._poll.register(connected, select.POLLIN)

    def exchange(self, frame: bytes, seconds: float) -> bytes | None:
        """Send a short frame, and return the one that comes back. None: none came within `seconds`, or the connection
        has ended; it is of no more use then."""
        data = LENGTH.pack(len(frame)) + frame
        if nonblocking.send(self._socket, data) < len(data):
            return None
        deadline, unread = self._clock() + seconds, bytearray()
        while seconds > 0 and (piece := self._next_piece(seconds)):
            unread += piece
            if len(unread) >= LENGTH.size:
                (size,) = LENGTH.unpack_from(unread)
                if size > self._longest:
                    break
                if len(unread) == LENGTH.size + size:
                    return bytes(unread[LENGTH.size :])
            seconds = deadline - self._clock()
        return None

    def _next_piece(self, seconds: float) -> bytes | None:
        try:
            return self._read(self._socket) if self._poll.poll(seconds * 1000) else None
        except OSError:
            return None

    def __del__(self) -> None:
        self._socket.close()


class Side:
    """Lends a client's side connection. For any thread: each step is one call that is done as a whole."""

    def __init__(self, longest: int, clock: Callable[[], float]) -> None:
        """longest: bytes of a frame at most."""
        self._longest, self._clock = longest, clock
        self._spare: deque[SideConnection] = deque(maxlen=1)
        self._dial_at = -math.inf
        self._closed = False

    def take(self, beside: Connection, endpoint: str) -> SideConnection | None:
        """A connection to the process that `beside` leads to, at that endpoint of libzmq; None if there is none now."""
        now, taken = self._clock(), None
        try:
            taken = self._spare.pop()
        except IndexError:
            if now < self._dial_at:
                return None
        self._dial_at = now + REST
        if taken is not None and taken.beside is beside:
            return taken
        try:
            connected = dial_side(endpoint)
            return None if connected is None else SideConnection(connected, beside, self._longest, self._clock)
        except OSError:
            return None

    def put_back(self, connection: SideConnection) -> None:
        """After a whole exchange."""
        self._spare.append(connection)
        if self._closed:
            self._spare.clear()

    def close(self) -> None:
        """Also in a forked child, where it leaves the parent's connection as it is."""
        self._closed = True
        self._spare.clear()
