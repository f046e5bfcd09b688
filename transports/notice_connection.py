"""A worker's direct connection for notices about changed keys. The background thread never reads it."""

import socket
from collections.abc import Callable

from coord.transports import nonblocking
from coord.transports.direct import LENGTH, Connection
from coord.transports.inline_connection import InlineConnection


class NoticeConnection(InlineConnection):
    """It is closed only when the last reference is dropped, so no thread can poll a reused descriptor."""

    def __init__(
        self, connected: socket.socket, main_connection: Connection, max_frame_bytes: int, clock: Callable[[], float]
    ) -> None:
        super().__init__(connected, main_connection, max_frame_bytes, clock)
        #: Returns a true value if there is unread data, or the connection has ended. Any thread may call it.
        self.has_input = nonblocking.input_check(connected)

    def process(self, handle: Callable[[bytes], None]) -> bool:
        """Call `handle` with each frame that has arrived. Return False if the connection is no longer usable.

        The frames stay in the socket until they are handled, so other threads cannot find it empty too early. Only one
        thread at a time may call this.
        """
        if not self.has_input():
            return True
        data = nonblocking.peek(self._socket)
        offset = 0
        while offset + LENGTH.size <= len(data):
            start = offset + LENGTH.size
            end = start + LENGTH.unpack_from(data, offset)[0]
            if end > len(data):
                break
            handle(data[start:end])
            offset = end
        return offset > 0 and nonblocking.skip(self._socket, offset)
