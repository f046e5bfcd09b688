"""Direct connections: Unix sockets that carry the frames between processes of one user on one Linux host.

Through libzmq a frame wakes three threads: libzmq's own at both ends, and the reader's. Here it wakes the reader's
alone. A direct connection is made beside one of libzmq that has no keys, and ends with it: libzmq still decides whether
the peer is there. Without a direct connection, for whatever reason, frames go through libzmq.

Each frame follows its length, 4 bytes, little endian.
What must not live here: when a peer is dialled (`coord.transports.link`).
"""

from __future__ import annotations

import itertools
import os
import select
import socket
import struct
import sys
from contextlib import suppress

from coord.system.descriptors import owned_socket
from coord.transports import nonblocking
from coord.transports.base import Arrival
from coord.transports.poller import Poller
from coord.transports.room import is_plenty

#: The only frame on a connection of libzmq beside a direct one. Without it, that would pass for a stranger's.
BESIDE = b"\0direct"
#: Added to the path of an endpoint, for the socket that accepts direct connections.
_SUFFIX = ".direct"

LENGTH = struct.Struct("<I")
_CREDENTIALS = struct.Struct("=iII")
#: Linux gives this number to all users of other user namespaces, so it proves nothing.
_NOBODY = 65534
#: How many frames of the greatest length may wait for a peer that does not read.
_BACKLOG_FRAMES = 4
#: With this share of its descriptors in use, a process ends the direct connections that others made.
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
        """False: it is dropped, because too much waits or the peer is gone. Only while there is a `socket`."""
        return self._write(LENGTH.pack(len(frame)) + frame)

    def _write(self, data: bytes) -> bool:
        assert self.socket is not None
        if self._unsent:
            if len(self._unsent) > _BACKLOG_FRAMES * self._direct.longest:
                return False
            self._unsent += data
        elif (sent := nonblocking.send(self.socket, data)) < len(data):
            self._unsent += memoryview(data)[max(sent, 0) :]
            self._direct.poller.watch(self.socket.fileno(), self._on_ready, select.POLLIN | select.POLLOUT)
            return self._flush(self.socket)
        return True

    def _on_ready(self) -> None:
        self._direct.readable[self] = None
        if self._unsent and self.socket is not None:
            self._flush(self.socket)

    def _flush(self, connected: socket.socket) -> bool:
        """Send as much as fits of what waits. False: the connection is broken."""
        is_whole = True
        try:
            del self._unsent[: connected.send(self._unsent, nonblocking.NO_SIGNAL)]
        except BlockingIOError:
            return True
        except OSError:
            is_whole, self._unsent = False, bytearray()
            self.hang_up()
        if not self._unsent:
            self._direct.poller.watch(connected.fileno(), self._on_ready)
        return is_whole

    def receive(self, limit: int, arrived: list[Arrival]) -> bool:
        """Add up to `limit` frames to `arrived`. True: more may wait here, of which the socket does not tell."""
        unread = self._unread
        # Nothing is read while whole frames wait, so a flood stays in its sender's memory.
        if (not unread or not self._cut(limit, arrived)) and self.socket is not None:
            data = self._direct.read(self.socket)
            if data:
                size = len(data) - LENGTH.size
                if not unread and 0 <= size <= self._direct.longest and LENGTH.unpack_from(data)[0] == size:
                    arrived.append((self.route, data[LENGTH.size :]))
                    return False
                unread += data
                return self._cut(limit, arrived) == limit
            if data is not None:
                self.close()
            return False
        return self.socket is not None

    def _cut(self, limit: int, arrived: list[Arrival]) -> int:
        """Move whole frames from what was read to `arrived`; returns how many."""
        unread, count = self._unread, 0
        while count < limit and len(unread) >= LENGTH.size:
            (size,) = LENGTH.unpack_from(unread)
            if size > self._direct.longest:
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
        """End it for both sides. What has arrived is still received; then it closes by itself."""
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
    """All connections of one transport that its loop serves itself, without libzmq."""

    def __init__(self, poller: Poller, longest: int, dropped: dict[str, int], *, wanted: bool) -> None:
        """longest: bytes of a frame at most. dropped: where longer ones are counted. wanted: False makes none."""
        self.poller, self.longest, self.dropped = poller, longest, dropped
        self.read = nonblocking.receiver()
        #: Those that may have something to receive, in the order in which they are served.
        self.readable: dict[Connection, None] = {}
        #: Those that others made, by route.
        self.accepted: dict[bytes, Connection] = {}
        #: The routes of those that came through the `attach` address.
        self.workers: set[bytes] = set()
        #: The routes of those that stand in for a connection to the ROUTER.
        self._beside_libzmq: set[bytes] = set()
        self.wanted = wanted and sys.platform == "linux"
        self._connections: set[Connection] = set()
        self._numbers = itertools.count()

    @property
    def beside(self) -> int:
        """How many of libzmq's connections to this end have a direct one beside them."""
        return len(self._beside_libzmq)

    def accept(self, connected: socket.socket, *, worker: bool) -> None:
        """Serve a direct connection that a peer made, or close it. worker: it came through the `attach` address."""
        if _set_up(connected) and (connection := self._serve(Connection, connected)) is not None:
            if worker:
                self.workers.add(connection.route)
            elif not _is_side(connected):
                self._beside_libzmq.add(connection.route)

    def accept_worker(self, kind: type[Connection], connected: socket.socket) -> None:
        """Serve a connection to the `attach` address itself. kind: the class that implements its protocol."""
        self.make_room(connected.fileno())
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
        """Connect to the process at this endpoint of libzmq; None if that cannot be. route: of what comes back."""
        connected = _dial(endpoint, named=False) if self.wanted else None
        return None if connected is None else self._adopt(Connection, connected, route)

    def _adopt(self, kind: type[Connection], connected: socket.socket, route: bytes) -> Connection | None:
        """Make a connection of the socket, or close it."""
        try:
            connection = kind(self, connected, route)
        except OSError:
            connected.close()
            return None
        self._connections.add(connection)
        return connection

    def receive(self, limit: int) -> list[Arrival]:
        """Up to `limit` frames, with a fair share for each connection."""
        arrived: list[Arrival] = []
        readable = self.readable
        if len(readable) == 1 and limit:  # as usual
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

    def make_room(self, newest: int) -> None:
        """Give descriptors back before clients lack them. newest: that of the last connection accepted."""
        if self.accepted and not is_plenty(newest, _CROWDED):
            for connection in self.accepted.values():
                if type(connection) is Connection:  # the others have no way to fall back on
                    connection.hang_up()

    def forget(self, connection: Connection) -> None:
        """The connection is closed."""
        self._connections.discard(connection)
        self.readable.pop(connection, None)
        self.accepted.pop(connection.route, None)
        self.workers.discard(connection.route)
        self._beside_libzmq.discard(connection.route)

    def close(self) -> None:
        for connection in list(self._connections):
            connection.close()

    def abandon(self) -> None:
        """In a forked child: close its descriptors, and leave the parent's connections as they are."""
        for connection in self._connections:
            if connection.socket is not None:
                connection.socket.close()
        self.readable.clear()
        self.accepted.clear()


def dial_side(endpoint: str) -> socket.socket | None:
    """A socket for a side connection to the process at this endpoint of libzmq; None if that cannot be. It has a name,
    by which that process tells it from a connection that is beside one of libzmq."""
    return _dial(endpoint, named=True)


def _is_side(accepted: socket.socket) -> bool:
    try:
        return bool(accepted.getpeername())
    except OSError:
        return True  # it has ended, so it stands in for nothing


def _dial(endpoint: str, *, named: bool) -> socket.socket | None:
    try:
        opened = owned_socket(lambda: socket.socket(socket.AF_UNIX))
    except OSError:
        return None
    return opened if _set_up(opened, name_beside(endpoint), named=named) else None


def _set_up(opened: socket.socket, connect_to: str = "", *, named: bool = False) -> bool:
    """False: the socket is closed, since descriptors are scarce, or no process of this user is at its other end."""
    is_fit = False
    try:
        if is_plenty(opened.fileno()):
            opened.setblocking(False)
            if named:
                opened.bind("")  # the system draws a name
            if connect_to:
                opened.connect(connect_to)
            is_fit = user_of(opened) == os.geteuid() != _NOBODY
    except OSError:
        is_fit = False
    finally:
        if not is_fit:
            opened.close()
    return is_fit


def user_of(connected: socket.socket) -> int:
    """The user id of the process at the other end."""
    found = connected.getsockopt(socket.SOL_SOCKET, socket.SO_PEERCRED, _CREDENTIALS.size)
    return int(_CREDENTIALS.unpack(found)[1])


def name_beside(endpoint: str) -> str:
    """A name that no more processes reach than the endpoint itself: a path beside a path, and otherwise an abstract
    name, which belongs to the network namespace as a port does."""
    if endpoint.startswith("ipc://") and not endpoint.startswith("ipc://@"):
        return endpoint.removeprefix("ipc://") + _SUFFIX
    return f"\0coord {endpoint}"
