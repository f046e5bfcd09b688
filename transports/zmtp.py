"""The server side of ZeroMQ's wire protocol (ZMTP 3.1, rfc.zeromq.org/spec/37), without encryption.

libzmq (up to 4.3.5 at least) aborts the process if `accept` on a Unix socket fails for lack of file descriptors. So the
member accepts the connections of its workers itself. To a worker's DEALER, this end looks like a ROUTER. It answers
heartbeats but sends none, because the kernel reports the end of a Unix socket's peer.
"""

import socket

from coord.transports.base import Arrival
from coord.transports.direct import DIRECT_MARKER, Connection, Direct

_MECHANISM = slice(12, 32)
_GREETING = b"\xff" + bytes(8) + b"\x7f\x03\x01" + b"NULL".ljust(20, b"\0") + bytes(32)
_READY = b"\x05READY\x0bSocket-Type\x00\x00\x00\x06ROUTER"
_PING, _PONG = b"\x04PING", b"\x04PONG"
#: A PING has two bytes of TTL, followed by up to 16 bytes that the PONG returns.
_PING_CONTEXT = slice(len(_PING) + 2, len(_PING) + 18)
#: Flags in the first byte of a frame.
_MORE, _LONG, _COMMAND = 1, 2, 4


class ZmtpConnection(Connection):
    """A connection that a DEALER made to this process."""

    __slots__ = ("_greeted", "_in_multipart")

    def __init__(self, direct: Direct, connected: socket.socket, route: bytes) -> None:
        super().__init__(direct, connected, route)
        self._greeted = self._in_multipart = False
        self._write(_GREETING + _encode(_READY, _COMMAND))

    def send(self, frame: bytes) -> bool:
        return self._write(_encode(frame))

    def receive(self, limit: int, arrived: list[Arrival]) -> bool:
        if self._split_frames(limit, arrived) or self.socket is None:
            return self.socket is not None
        data = self._direct.read(self.socket)
        if data:
            self._unread += data
            return self._split_frames(limit, arrived) == limit
        if data is not None:
            self.close()
        return False

    def _split_frames(self, limit: int, arrived: list[Arrival]) -> int:
        if not self._greeted and not self._read_greeting():
            return 0
        unread, count = self._unread, 0
        while count < limit and unread:
            flags = unread[0]
            start = 9 if flags & _LONG else 2
            if len(unread) < start:
                break
            size = int.from_bytes(unread[1:start], "big")
            if size > self._direct.max_frame_bytes:
                self._direct.dropped["oversize"] += 1
                self.close()
            if len(unread) < start + size:
                break
            body = bytes(unread[start : start + size])
            del unread[: start + size]
            self._take(flags, body, arrived)
            count += 1
        return count

    def _read_greeting(self) -> bool:
        """Consume the peer's greeting, and return whether it is complete and valid.

        An invalid greeting closes the connection.
        """
        unread = self._unread
        if len(unread) < len(_GREETING):
            return False
        if unread[0] != _GREETING[0] or unread[_MECHANISM] != _GREETING[_MECHANISM]:
            self._direct.dropped["handshake"] += 1
            self.close()
            return False
        del unread[: len(_GREETING)]
        self._greeted = True
        return True

    def _take(self, flags: int, body: bytes, arrived: list[Arrival]) -> None:
        if flags & _COMMAND:
            if body.startswith(_PING):
                self._write(_encode(_PONG + body[_PING_CONTEXT], _COMMAND))
        elif flags & _MORE or self._in_multipart:
            self._direct.dropped["parts"] += not self._in_multipart
            self._in_multipart = bool(flags & _MORE)
        elif body != DIRECT_MARKER:
            arrived.append((self.route, body))


def _encode(body: bytes, flags: int = 0) -> bytes:
    if len(body) < 256:
        return bytes((flags, len(body))) + body
    return bytes((flags | _LONG,)) + len(body).to_bytes(8, "big") + body
