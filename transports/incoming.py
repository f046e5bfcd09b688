"""Monitors incoming connections, counts failed connections, and closes connections that use too many resources.

libzmq buffers all parts of a message until the message is complete. It has no option to limit the parts, and no call to
close a connection. However, its monitor reports each connection's file descriptor, and the kernel reports how many
bytes arrived on it. If that exceeds the maximum message size and libzmq has delivered nothing, the peer is sending an
endless message. Its socket is then shut down, so libzmq treats the connection as lost and frees the buffers.

All connections are checked every few seconds, and much more often while the process's memory is growing. Silent
connections must also leave enough file descriptors for the rest of the process. If they use more than remain free, the
oldest is shut down.
"""

import contextlib
import math
import mmap
import os
import socket
import struct
import sys
from collections.abc import Callable
from dataclasses import dataclass
from typing import Any

import zmq

from coord._platform.descriptors import close_socket_if
from coord._platform.sockets import borrowed, unread_bytes
from coord.transports.descriptor_limit import descriptor_limit

_EVENTS, _POLLIN = int(zmq.EVENTS), int(zmq.POLLIN)
_EVENT = struct.Struct("=Hi")
_FAILED = zmq.Event.HANDSHAKE_FAILED_NO_DETAIL | zmq.Event.HANDSHAKE_FAILED_PROTOCOL | zmq.Event.HANDSHAKE_FAILED_AUTH
_MONITORED = zmq.Event.LISTENING | zmq.Event.ACCEPTED | zmq.Event.DISCONNECTED | _FAILED

#: Seconds between checks of all connections. Most have sent a message by then, and can be skipped.
_CHECK_SECONDS = 10.0
#: Seconds between two checks while memory grows: for _GROWING seconds after it has grown by _GROWTH bytes.
_FAST_CHECK_SECONDS, _GROWING, _GROWTH = 0.02, 1.0, 8 << 20
#: Seconds between memory checks while no untrusted peer is connected.
_TRUSTED_CHECK_SECONDS = 0.5
#: Checks take no more than this share of the time.
_SHARE = 0.05
#: The allowed overhead of a message, in bytes, in addition to its single frame.
_MESSAGE_OVERHEAD_BYTES = 64 << 10
#: The allowance for heartbeat traffic, in bytes per second.
_HEARTBEATS = 512
#: The kernel does not count the bytes received on a Unix socket. Such a connection is closed when this many consecutive
#: checks find unread bytes, and the process's memory has grown by more than one message.
_UNREAD_CHECKS_MAX = 4
#: The maximum number of consecutive checks that may be postponed because messages are waiting.
_POSTPONED_MAX = 10
#: The offset of `tcpi_bytes_received` in Linux's tcp_info. On other systems, byte counts and memory use are not read.
_COUNTED, _RECEIVED_AT = sys.platform == "linux", 128
_STATM = "/proc/self/statm"
_PAGE = mmap.PAGESIZE


@dataclass(slots=True, eq=False, repr=False)
class _IncomingConnection:
    made_at: float
    #: The connection uses a Unix socket.
    is_unix: bool
    #: How many connections had been accepted, including this one.
    number: int = 0
    #: It has sent a whole message.
    has_sent: bool = False
    #: The byte count and time of the first check after the last message. None if there has been no such check.
    mark: int | None = 0
    marked_at: float = 0.0
    #: How many checks in a row have found unread bytes.
    unread_checks: int = 0
    hung_up: bool = False

    def in_endless_message(self, count: int, now: float, max_frame_bytes: int, memory: int = 0) -> bool:
        """Return whether the peer is sending a multipart message that never ends.

        Call this only if libzmq has delivered nothing from the connection since the last check. `count` comes from
        `_bytes_read`. `memory` is the process's memory use in bytes, or 0 if unknown.
        """
        if self.hung_up:
            return False
        if self.is_unix:
            self.unread_checks = self.unread_checks + 1 if count else 0
            if self.unread_checks <= 1:
                self.mark = memory
            # While libzmq gets no CPU time, every check finds unread bytes although the message does not grow.
            brought = memory - (self.mark or 0) > max_frame_bytes or not memory
            return self.unread_checks >= _UNREAD_CHECKS_MAX and brought
        if self.mark is None:
            self.mark, self.marked_at = count, now
        return count - self.mark - _HEARTBEATS * (now - self.marked_at) > max_frame_bytes


class IncomingConnections:
    """Tracks the incoming connections of one ROUTER socket. Create this object before binding the socket."""

    def __init__(
        self,
        context: zmq.Context[zmq.Socket[bytes]],
        router: zmq.Socket[bytes],
        endpoint: str,
        *,
        max_frame_bytes: int,
        handshake: float,
        dropped: dict[str, int],
        clock: Callable[[], float],
    ) -> None:
        """Start monitoring `router`.

        endpoint: an unused endpoint for the monitor.
        max_frame_bytes: the maximum message size, in bytes.
        handshake: the handshake timeout, in seconds.
        dropped: the counters for failed and closed connections.
        """
        self._router = router
        self._max_message_bytes = max_frame_bytes + _MESSAGE_OVERHEAD_BYTES
        self._handshake = handshake
        self._dropped = dropped
        self._clock = clock
        #: `_statm` reports the process's memory use. `_spare` is reserved for `_opened`, in case descriptors run out.
        self._statm = self._spare = -1
        self._monitor = context.socket(zmq.PAIR)
        # Set no limit, because libzmq's thread would block on a full queue while holding its locks.
        self._monitor.setsockopt(zmq.RCVHWM, 0)
        router.monitor(endpoint, _MONITORED)
        self._monitor.connect(endpoint)
        try:
            self._statm = os.open(_STATM if _COUNTED and os.path.exists(_STATM) else os.devnull, os.O_RDONLY)
            self._spare = os.dup(self._statm)
        except OSError:
            self.close()
            raise
        #: The descriptors of the sockets that listen.
        self.listening: list[int] = []
        #: The descriptor of the connection that was made last.
        self.newest = 0
        self._accepted = 0
        #: By routing id, the descriptor of each connection that has brought a message since the last check.
        self.active: dict[bytes, int] = {}
        self._connections: dict[int, _IncomingConnection] = {}
        #: Descriptors of connections that are not known to have sent anything, the oldest first.
        self._silent: dict[int, None] = {}
        #: The paths and ports that this end listens on.
        self._local_addresses: set[Any] = set()
        #: The monitor's last event about a failed handshake; 0: none.
        self._failed = 0
        self._postponed = 0
        #: The time at which `run_checks` is next due.
        self.due = -math.inf
        self._due = self._check_at = self._fast_checks_until = -math.inf
        #: The least memory that this process has used since it last grew.
        self._memory = math.inf

    @property
    def fd(self) -> int:
        """The file descriptor that signals when `read` has events to process."""
        fd = self._monitor.getsockopt(zmq.FD)
        assert isinstance(fd, int)
        return fd

    def close(self) -> None:
        """Stop the monitor. Call this before closing the ROUTER, which would otherwise never finish closing."""
        self._router.disable_monitor()
        self._monitor.close(linger=0)
        for fd in (self._statm, self._spare):
            with contextlib.suppress(OSError):  # the descriptor is closed despite the error, or was never open
                os.close(fd)

    def abandon(self) -> None:
        """Close the file descriptors in a forked child, including those of libzmq's listeners and connections."""
        for fd in (*self.listening, *self._connections):
            close_socket_if(fd, lambda found: _local_address(found) in self._local_addresses)
        for fd in (self._statm, self._spare):
            os.close(fd)

    def forget_all(self) -> None:
        """Stop tracking all sockets. Call this before unbinding the ROUTER, because libzmq then closes its sockets
        without reporting any events."""
        self.read()
        self.listening.clear()
        self._connections.clear()
        self._silent.clear()

    def read(self) -> None:
        """Process the monitor's connect and disconnect events."""
        while self._monitor.get(_EVENTS) & _POLLIN:  # type: ignore[operator]
            event, endpoint = self._monitor.recv_multipart(zmq.NOBLOCK)
            kind, value = _EVENT.unpack(event)
            if kind == zmq.Event.LISTENING:
                self.listening.append(value)
                with self._opened(value) as listener:
                    self._local_addresses.add(_local_address(listener))
            elif kind == zmq.Event.ACCEPTED:
                now = self.due = self._clock()
                self._accepted += 1
                is_unix = endpoint.startswith(b"ipc")
                self._connections[value] = _IncomingConnection(now, is_unix, self._accepted, marked_at=now)
                self._silent.pop(value, None)
                self._silent[value] = None
                self.newest = value
                self._close_silent(value)
            elif kind == zmq.Event.DISCONNECTED:
                self._on_disconnected(value)
            else:
                self._failed = kind  # the next event identifies the connection

    def count_accepted(self) -> int:
        """Return the number of connections that have been accepted so far."""
        self.read()
        return self._accepted

    def is_open(self, fd: int, accepted: int) -> bool:
        """Return whether the connection that had the descriptor `fd` when `count_accepted` returned `accepted` is still
        open, as of the last `read`. A later connection may have reused the descriptor.

        For a Unix socket, libzmq reports the descriptor only with glibc. The result is True if it is unknown.
        """
        incoming = self._connections.get(fd)
        return fd < 0 or (incoming is not None and incoming.number <= accepted)

    def _on_disconnected(self, fd: int) -> None:
        failed, self._failed = self._failed, 0
        self._silent.pop(fd, None)
        incoming = self._connections.pop(fd, None)
        if incoming is None or incoming.hung_up or failed == zmq.Event.HANDSHAKE_FAILED_AUTH:
            return  # already counted
        # libzmq reports no failed handshake for a connection whose first bytes are invalid.
        silent = not incoming.has_sent and fd not in self.active.values()
        if failed or (silent and self._clock() < incoming.made_at + self._handshake):
            self._dropped["handshake"] += 1
        else:
            self._dropped["ended"] += 1

    def run_checks(self, now: float, waiting: Callable[[], bool], trusted: int) -> float:
        """Run the checks that are due, and return the maximum time to sleep.

        Call this before sleeping if the time in `due` has been reached.

        waiting: returns whether complete messages are waiting to be received.
        trusted: the number of connections from this process's own user.
        """
        if now >= self._due:
            self._due = now + _FAST_CHECK_SECONDS
            memory = self._memory_used()
            if memory > self._memory + _GROWTH:
                self._fast_checks_until = now + _GROWING
                self._memory = memory
            self._memory = min(self._memory, memory)  # freed memory may fill up again
            if now >= self._check_at or now < self._fast_checks_until:
                self._check_all(now, waiting, memory)
                took = self._clock() - now
                self._due = max(self._due, now + took / _SHARE)
        if now < self._fast_checks_until:
            return _FAST_CHECK_SECONDS
        self.due = self._due if len(self._connections) > trusted else now + _TRUSTED_CHECK_SECONDS
        return math.inf

    def _memory_used(self) -> int:
        """Return the process's resident memory in bytes, or 0 if unknown."""
        if sys.platform == "linux":
            with contextlib.suppress(OSError, IndexError):  # without /proc, the file is empty
                return int(os.pread(self._statm, 256, 0).split()[1]) * _PAGE
        return 0

    def _check_all(self, now: float, waiting: Callable[[], bool], memory: int) -> None:
        self.read()
        active = set(self.active.values())
        brought = {
            fd: self._bytes_read(fd, incoming.is_unix) for fd, incoming in self._connections.items() if fd not in active
        }
        # Call `waiting` only now: every message that was complete when the bytes were counted has been delivered or is
        # waiting. The limit counts checks instead of seconds. Under a flood, every connection is served within a few
        # loop iterations, but no iterations run while the application holds the GIL.
        if waiting() and self._postponed < _POSTPONED_MAX:
            self._postponed += 1
            return
        self._postponed = 0
        self._check_at = now + _CHECK_SECONDS
        self.active.clear()
        for fd in active & self._connections.keys():
            incoming = self._connections[fd]
            incoming.has_sent, incoming.mark, incoming.unread_checks = True, None, 0
            self._silent.pop(fd, None)
        for fd, count in brought.items():
            if self._connections[fd].in_endless_message(count, now, self._max_message_bytes, memory):
                self._hang_up(fd, "endless")

    def _close_silent(self, newest: int) -> None:
        """Close connections that have sent nothing, if file descriptors are scarce.

        The kernel allocates the lowest free number, so the newest descriptor shows how many are in use.
        """
        limit = descriptor_limit()
        while len(self._silent) > max(0, limit - newest):
            fd = next(iter(self._silent))
            if fd in self.active.values():
                self._connections[fd].has_sent = True
                del self._silent[fd]
            else:
                self._hang_up(fd, "descriptors")

    def _hang_up(self, fd: int, reason: str) -> None:
        incoming = self._connections[fd]
        incoming.hung_up = True
        self._silent.pop(fd, None)
        self._dropped[reason] += 1
        with contextlib.suppress(OSError), self._opened(fd) as connection:
            # libzmq may have closed the descriptor, and another socket may have reused its number. Shut the socket down
            # only if its local address belongs to this ROUTER.
            if _local_address(connection) in self._local_addresses:
                connection.shutdown(socket.SHUT_RDWR)

    def _opened(self, fd: int) -> contextlib.AbstractContextManager[socket.socket]:
        """Lend a duplicate of the socket, which stays valid even if libzmq closes the original. May raise OSError."""
        return borrowed(fd, self._spare, self._statm)

    def bytes_from(self, host: str) -> dict[int, int]:
        """Return the bytes read from each TCP connection of another machine, by the connection's number.

        `host` is the machine's IP address. The counts include incomplete frames, and are 0 except on Linux.
        """
        counts = {}
        for fd, incoming in self._connections.items():
            if not incoming.is_unix and self._remote_host(fd) == host:
                counts[incoming.number] = self._bytes_read(fd, is_unix=False)
        return counts

    def _remote_host(self, fd: int) -> str | None:
        """Return the peer's IP address, or None if it equals the local address or the connection has ended."""
        with contextlib.suppress(OSError), self._opened(fd) as connection:
            peer = connection.getpeername()
            if isinstance(peer, tuple) and peer[0] != connection.getsockname()[0]:
                return str(peer[0]).removeprefix("::ffff:")
        return None

    def _bytes_read(self, fd: int, is_unix: bool) -> int:
        """Return the number of bytes that libzmq has read from a TCP connection.

        For a Unix socket, return the number of unread bytes instead.
        """
        if not is_unix and not _COUNTED:
            return 0
        try:
            with self._opened(fd) as connection:
                received = 0
                if sys.platform == "linux" and not is_unix:
                    info = connection.getsockopt(socket.IPPROTO_TCP, socket.TCP_INFO, _RECEIVED_AT + 8)
                    if len(info) < _RECEIVED_AT + 8:
                        return 0  # emulators such as qemu-user, and old kernels, do not report the count
                    (received,) = struct.unpack_from("=Q", info, _RECEIVED_AT)
                return abs(received - unread_bytes(connection))
        except OSError:
            return 0  # the connection has ended


def source_of(frame: zmq.Frame) -> int:
    """Return the file descriptor of the connection that delivered `frame`, or -1 if unknown."""
    try:
        return int(frame.get(zmq.SRCFD))
    except zmq.ZMQError:
        return -1


def _local_address(opened: socket.socket) -> Any:
    """Return the socket's local path or port."""
    name = opened.getsockname()
    return name[1] if isinstance(name, tuple) else name
