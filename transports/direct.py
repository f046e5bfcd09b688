"""Direct connections, which carry frames over Unix sockets.

Both processes must run as the same user on the same Linux host.

A frame sent through libzmq wakes three threads: the libzmq I/O thread at each end, and the reader. A direct connection
wakes only the reader. It accompanies an unencrypted libzmq connection and closes with it, so libzmq still determines
whether the peer is connected. If there is no direct connection, frames go through libzmq.

Each frame is prefixed with its length, as a 4-byte little-endian integer.
"""

from __future__ import annotations

import itertools
import os
import socket
import struct
import sys
from contextlib import suppress

from coord._platform.descriptors import owned_socket
from coord._platform.interrupts import reraise_interrupt
from coord._platform.polling import READABLE, WRITABLE
from coord._platform.sigpipe import NO_SIGNAL
from coord._platform.sockets import AF_UNIX
from coord.transports import nonblocking
from coord.transports.base import Arrival
from coord.transports.descriptor_limit import has_spare_descriptors
from coord.transports.poller import Poller

#: The only frame sent on a libzmq connection that has a direct connection. Otherwise, it would look like a silent peer.
DIRECT_MARKER = b"\0direct"
#: Added to the path of an endpoint, for the socket that accepts direct connections.
_SUFFIX = ".direct"

LENGTH = struct.Struct("<I")
_CREDENTIALS = struct.Struct("=iII")
#: Linux gives this number to all users of other user namespaces, so it proves nothing.
_NOBODY = 65534
#: The send buffer limit for a peer that is not reading, in maximum-size frames.
_BACKLOG_FRAMES = 4
#: When this fraction of its file descriptors is in use, a process closes its incoming direct connections.
_CROWDED = 0.75


class Connection:
    """One end of a direct connection."""

    __slots__ = ("_direct", "_unread", "_unsent", "route", "socket")

    def __init__(self, direct: Direct, connected: socket.socket, route: bytes) -> None:
        self._direct = direct
        #: None once it is closed.
        self.socket: socket.socket | None = connected
        self.route = route
        self._unread, self._unsent = bytearray(), bytearray()
        direct.poller.watch(connected.fileno(), self._on_ready)

    def send(self, frame: bytes) -> bool:
        """Send a frame. Return False if the buffer is full or the peer is gone. `socket` must not be None."""
        return self._write(LENGTH.pack(len(frame)) + frame)

    def send_unbuffered(self, frame: bytes) -> bool:
        """Send a frame, and return whether the peer can now read all of it. After False, the caller must hang up."""
        data = LENGTH.pack(len(frame)) + frame
        return self.socket is not None and not self._unsent and nonblocking.send(self.socket, data) == len(data)

    def _write(self, data: bytes) -> bool:
        assert self.socket is not None
        if self._unsent:
            if len(self._unsent) > _BACKLOG_FRAMES * self._direct.max_frame_bytes:
                return False
            self._unsent += data
        elif (sent := nonblocking.send(self.socket, data)) < len(data):
            self._unsent += memoryview(data)[max(sent, 0) :]
            self._direct.poller.watch(self.socket.fileno(), self._on_ready, READABLE | WRITABLE)
            return self._flush(self.socket)
        return True

    def _on_ready(self) -> None:
        self._direct.readable[self] = None
        if self._unsent and self.socket is not None:
            self._flush(self.socket)

    def _flush(self, connected: socket.socket) -> bool:
        """Send as much buffered data as possible. Return False if the connection is broken."""
        is_whole = True
        try:
            del self._unsent[: connected.send(self._unsent, NO_SIGNAL)]
        except BlockingIOError:
            return True
        except OSError:
            is_whole, self._unsent = False, bytearray()
            self.hang_up()
        if not self._unsent:
            self._direct.poller.watch(connected.fileno(), self._on_ready)
        return is_whole

    def is_drained(self) -> bool:
        """Return True only if `receive` has taken all that has arrived. May be called from any thread."""
        connected = self.socket
        return connected is not None and nonblocking.CAN_PEEK and not nonblocking.peek(connected) and not self._unread

    def receive(self, limit: int, arrived: list[Arrival]) -> bool:
        """Add up to `limit` frames to `arrived`.

        Return True if more frames may be buffered, because the poller cannot detect buffered frames.
        """
        unread = self._unread
        # Read nothing while complete frames are buffered, so that a flood stays in the sender's memory.
        if (not unread or not self._split_frames(limit, arrived)) and self.socket is not None:
            data = self._direct.read(self.socket)
            if data:
                size = len(data) - LENGTH.size
                if not unread and 0 <= size <= self._direct.max_frame_bytes and LENGTH.unpack_from(data)[0] == size:
                    arrived.append((self.route, data[LENGTH.size :]))
                    return False
                unread += data
                return self._split_frames(limit, arrived) == limit
            if data is not None:
                self.close()
            return False
        return self.socket is not None

    def _split_frames(self, limit: int, arrived: list[Arrival]) -> int:
        """Move complete frames from the read buffer to `arrived`, and return how many were moved."""
        unread, count = self._unread, 0
        while count < limit and len(unread) >= LENGTH.size:
            (size,) = LENGTH.unpack_from(unread)
            if size > self._direct.max_frame_bytes:
                self._direct.dropped["oversize"] += 1
                self.close()
            end = LENGTH.size + size
            if len(unread) < end:
                break
            arrived.append((self.route, bytes(unread[LENGTH.size : end])))
            del unread[:end]
            count += 1
        return count

    def hang_up(self) -> None:
        """Shut the connection down in both directions. It closes once the data that has already arrived is read."""
        if self.socket is not None:
            with suppress(OSError):
                self.socket.shutdown(socket.SHUT_RDWR)

    def close(self) -> None:
        if self.socket is None:
            return
        self.hang_up()  # a forked child may have the descriptor, too
        connected, self.socket = self.socket, None
        self._unread.clear()
        self._unsent.clear()
        self._direct.forget(self)
        self._direct.poller.forget(connected.fileno())
        connected.close()


class Direct:
    """Manages the connections that a transport serves on its own thread, bypassing libzmq."""

    def __init__(self, poller: Poller, max_frame_bytes: int, dropped: dict[str, int], *, wanted: bool) -> None:
        """Start with no connections. `dropped` counts oversized frames. If `wanted` is false, no direct connections are
        made."""
        self.poller, self.max_frame_bytes, self.dropped = poller, max_frame_bytes, dropped
        self.read = nonblocking.receiver()
        #: Connections that may have data to receive, in the order in which they are served.
        self.readable: dict[Connection, None] = {}
        #: Incoming connections, by route.
        self.accepted: dict[bytes, Connection] = {}
        #: The routes of the connections that came through the `attach` address.
        self.workers: set[bytes] = set()
        #: The routes of the connections that replace a connection to the ROUTER.
        self._paired_routes: set[bytes] = set()
        self.wanted = wanted and sys.platform == "linux"
        self._connections: set[Connection] = set()
        self._numbers = itertools.count()

    @property
    def paired_count(self) -> int:
        """The number of incoming libzmq connections that have an accompanying direct connection."""
        return len(self._paired_routes)

    def accept(self, connected: socket.socket, *, worker: bool) -> None:
        """Accept an incoming direct connection, or close it if it is not allowed.

        Set `worker` if the connection came through the `attach` address.
        """
        if _set_up(connected) and (connection := self._serve(Connection, connected)) is not None:
            if worker:
                self.workers.add(connection.route)
            elif not _is_inline(connected):
                self._paired_routes.add(connection.route)

    def accept_worker(self, kind: type[Connection], connected: socket.socket) -> None:
        """Serve a connection that a worker made to the `attach` address.

        `kind` is the class that implements the connection's protocol.
        """
        self.free_descriptors(connected.fileno())
        connected.setblocking(False)
        if (connection := self._serve(kind, connected)) is not None:
            self.workers.add(connection.route)

    def _serve(self, kind: type[Connection], connected: socket.socket) -> Connection | None:
        # libzmq's own routes have 5 bytes, and it lets no peer choose one of more than 255.
        connection = self._adopt(kind, connected, b"%256d" % next(self._numbers))
        if connection is not None:
            self.accepted[connection.route] = connection
            self.readable[connection] = None
        return connection

    def dial(self, endpoint: str, route: bytes) -> Connection | None:
        """Connect directly to the process at a libzmq endpoint, or return None. Received frames are tagged with
        `route`."""
        connected = _dial(endpoint, named=False) if self.wanted else None
        return None if connected is None else self._adopt(Connection, connected, route)

    def _adopt(self, kind: type[Connection], connected: socket.socket, route: bytes) -> Connection | None:
        """Wrap the socket in a connection. On failure, close the socket and return None."""
        try:
            connection = kind(self, connected, route)
        except OSError:
            connected.close()
            return None
        self._connections.add(connection)
        return connection

    def receive(self, limit: int) -> list[Arrival]:
        """Return up to `limit` frames, with a fair share for each connection."""
        arrived: list[Arrival] = []
        readable = self.readable
        if len(readable) == 1 and limit:  # the common case
            connection, _ = readable.popitem()
            if connection.receive(limit, arrived):
                readable[connection] = None
            return arrived
        share = limit // len(readable) or 1
        for connection in list(readable)[:limit]:
            del readable[connection]
            if connection.receive(share, arrived):
                readable[connection] = None
        return arrived

    def free_descriptors(self, newest: int) -> None:
        """Close direct connections if file descriptors are running out. `newest` is the last accepted descriptor."""
        if self.accepted and not has_spare_descriptors(newest, _CROWDED):
            for connection in self.accepted.values():
                if type(connection) is Connection:  # other connection types have no fallback
                    connection.hang_up()

    def forget(self, connection: Connection) -> None:
        """Remove a closed connection."""
        self._connections.discard(connection)
        self.readable.pop(connection, None)
        self.accepted.pop(connection.route, None)
        self.workers.discard(connection.route)
        self._paired_routes.discard(connection.route)

    def close(self) -> None:
        for connection in list(self._connections):
            connection.close()

    def abandon(self) -> None:
        """Close the file descriptors in a forked child, without affecting the parent's connections."""
        for connection in self._connections:
            if connection.socket is not None:
                connection.socket.close()
        self.readable.clear()
        self.accepted.clear()


def dial_inline(endpoint: str) -> socket.socket | None:
    """Open a socket for inline calls to the process at a libzmq endpoint, or return None. The socket is bound to a
    name, so that the peer can distinguish it from an ordinary direct connection."""
    return _dial(endpoint, named=True)


def _is_inline(accepted: socket.socket) -> bool:
    try:
        return bool(accepted.getpeername())
    except OSError:
        return True  # the connection has closed, so it does not replace a libzmq connection


def _dial(endpoint: str, *, named: bool) -> socket.socket | None:
    try:
        opened = owned_socket(lambda: socket.socket(AF_UNIX))
    except OSError as error:
        reraise_interrupt(error)
        return None
    return opened if _set_up(opened, direct_address(endpoint), named=named) else None


def _set_up(opened: socket.socket, connect_to: str = "", *, named: bool = False) -> bool:
    """Configure the socket, and return whether it can be used.

    The socket is closed if file descriptors are scarce or if the peer runs as another user.
    """
    is_fit = False
    try:
        if sys.platform == "linux" and has_spare_descriptors(opened.fileno()):
            opened.setblocking(False)
            if named:
                opened.bind("")  # the kernel assigns a name
            if connect_to:
                opened.connect(connect_to)
            is_fit = user_of(opened) == os.geteuid() != _NOBODY
    except OSError as error:
        reraise_interrupt(error)
        is_fit = False
    finally:
        if not is_fit:
            opened.close()
    return is_fit


def user_of(connected: socket.socket) -> int:
    """Return the user id of the process at the other end."""
    if sys.platform != "linux":
        return _NOBODY
    found = connected.getsockopt(socket.SOL_SOCKET, socket.SO_PEERCRED, _CREDENTIALS.size)
    return int(_CREDENTIALS.unpack(found)[1])


def direct_address(endpoint: str) -> str:
    """Return the address of the direct socket for `endpoint`. The socket has the same access restrictions as the
    endpoint.

    For a path, this is an adjacent path. Otherwise it is an abstract name, which is scoped to the network namespace
    like a port.
    """
    if endpoint.startswith("ipc://") and not endpoint.startswith("ipc://@"):
        return endpoint.removeprefix("ipc://") + _SUFFIX
    return f"\0coord {endpoint}"
