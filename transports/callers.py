"""Watches the connections that others made to this end: counts those that failed, and ends those that do harm.

libzmq gives out a message only when it is whole, and until then keeps all of its parts. No option limits them, and no
call ends a connection. But libzmq's monitor tells the descriptor of each connection, and the system tells how many
bytes came by it. If these are more than the longest message, and libzmq has given out nothing, the connection is
sending a message that does not end. Its socket is shut down; libzmq then takes the connection for lost and frees
everything.

All connections are checked every few seconds, and much more often while the memory of this process grows. Silent
connections must also leave enough descriptors for the rest of the process: if they have more than are free, the oldest
is shut down.

What must not live here: frames (`coord.transports.zeromq`), who may come in (`coord.transports.curve`).
"""

from __future__ import annotations

import contextlib
import fcntl
import math
import os
import resource
import socket
import struct
import sys
import termios
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from typing import Any

import zmq

from coord.system.descriptors import close_socket_if

_EVENT = struct.Struct("=Hi")
_FAILED = zmq.Event.HANDSHAKE_FAILED_NO_DETAIL | zmq.Event.HANDSHAKE_FAILED_PROTOCOL | zmq.Event.HANDSHAKE_FAILED_AUTH
_MONITORED = zmq.Event.LISTENING | zmq.Event.ACCEPTED | zmq.Event.DISCONNECTED | _FAILED

#: Seconds between two checks of all connections. By then most have sent something, and need none.
_PAUSE = 10.0
#: Seconds between two checks while memory grows: for _GROWING seconds after it has grown by _GROWTH bytes.
_HURRY, _GROWING, _GROWTH = 0.02, 1.0, 8 << 20
#: Seconds between two looks at the memory while no stranger is connected.
_AMONG_OURSELVES = 0.5
#: Checks take no more than this share of the time.
_SHARE = 0.05
#: Bytes that may come with a message, besides its one frame.
_AROUND_MESSAGE = 64 << 10
#: Bytes of heartbeats that may come in a second, however often they are sent.
_HEARTBEATS = 512
#: The system does not count what comes by a Unix socket. Such a connection is ended when this many checks in a row find
#: unread bytes, and the memory of this process has grown by more than a message.
_LOOKS_MAX = 4
#: Checks that may be put off in a row because messages wait.
_PUT_OFF_MAX = 10
#: Where `tcpi_bytes_received` is in Linux's tcp_info. Other systems do not tell that, nor this process's memory.
_COUNTED, _RECEIVED_AT = sys.platform == "linux", 128
_PAGE = resource.getpagesize()


@dataclass(slots=True, eq=False, repr=False)
class _Caller:
    made_at: float
    #: It came by a Unix socket.
    near: bool
    #: It has sent a whole message.
    heard: bool = False
    #: Bytes that had come at the first check after its last message, and when that was; None: not checked since.
    mark: int | None = 0
    marked_at: float = 0.0
    #: How many checks in a row have found unread bytes.
    looks: int = 0
    hung_up: bool = False

    def in_endless_message(self, count: int, now: float, longest: int, memory: int = 0) -> bool:
        """Whether it is sending a message that does not end. Call this only if libzmq has given out nothing of it since
        the last check. `count`: see `_bytes_read`. `memory`: bytes that this process uses; 0: not known."""
        if self.hung_up:
            return False
        if self.near:
            self.looks = self.looks + 1 if count else 0
            if self.looks <= 1:
                self.mark = memory
            # While libzmq gets no processor time, every check finds unread bytes although the message does not grow.
            brought = memory - (self.mark or 0) > longest or not memory
            return self.looks >= _LOOKS_MAX and brought
        if self.mark is None:
            self.mark, self.marked_at = count, now
        return count - self.mark - _HEARTBEATS * (now - self.marked_at) > longest


class Callers:
    """The connections that others made to one ROUTER. Make this before the ROUTER is bound."""

    def __init__(
        self,
        context: zmq.Context[zmq.Socket[bytes]],
        router: zmq.Socket[bytes],
        endpoint: str,
        *,
        longest: int,
        handshake: float,
        dropped: dict[str, int],
        clock: Callable[[], float],
    ) -> None:
        """endpoint: an unused one, for the monitor. longest: bytes of the longest message. handshake: seconds that a
        handshake may take. dropped: where connections are counted that failed or ended."""
        self._router = router
        self._longest = longest + _AROUND_MESSAGE
        self._handshake = handshake
        self._dropped = dropped
        self._clock = clock
        #: One tells how much memory this process uses. The spare is for `_opened`: no new one may be free then.
        self._statm = self._spare = -1
        self._monitor = context.socket(zmq.PAIR)
        # No limit: at one, libzmq's thread would wait for room, whatever locks it holds.
        self._monitor.setsockopt(zmq.RCVHWM, 0)
        router.monitor(endpoint, _MONITORED)
        self._monitor.connect(endpoint)
        try:
            self._statm = os.open("/proc/self/statm" if _COUNTED else os.devnull, os.O_RDONLY | os.O_CLOEXEC)
            self._spare = os.dup(self._statm)
        except OSError:
            self.close()
            raise
        #: The descriptors of the sockets that listen.
        self.listening: list[int] = []
        #: The descriptor of the connection that was made last.
        self.newest = 0
        #: By route, the descriptor of each connection that has brought a message since the last check.
        self.heard: dict[bytes, int] = {}
        self._callers: dict[int, _Caller] = {}
        #: Descriptors of connections that are not known to have sent anything, the oldest first.
        self._silent: dict[int, None] = {}
        #: The paths and ports that this end listens on.
        self._places: set[Any] = set()
        #: The monitor's last event about a failed handshake; 0: none.
        self._failed = 0
        self._put_off = 0
        #: From when on to call `mind` again.
        self.due = -math.inf
        self._due = self._look_at = self._hurry_until = -math.inf
        #: The least memory that this process has used since it last grew.
        self._memory = math.inf

    @property
    def fd(self) -> int:
        """The descriptor that tells when there is something to `read`."""
        fd = self._monitor.getsockopt(zmq.FD)
        assert isinstance(fd, int)
        return fd

    def close(self) -> None:
        """Call this before closing the ROUTER, which would otherwise never close."""
        self._router.disable_monitor()
        self._monitor.close(linger=0)
        for fd in (self._statm, self._spare):
            with contextlib.suppress(OSError):  # it is closed all the same, or was never open
                os.close(fd)

    def abandon(self) -> None:
        """In a forked child: close the file descriptors, including those of libzmq's listeners and connections."""
        for fd in (*self.listening, *self._callers):
            close_socket_if(fd, lambda found: _place(found) in self._places)
        for fd in (self._statm, self._spare):
            os.close(fd)

    def forget_all(self) -> None:
        """Call this before unbinding the ROUTER: libzmq closes the sockets then without reporting a disconnect."""
        self.read()
        self.listening.clear()
        self._callers.clear()
        self._silent.clear()

    def read(self) -> None:
        """Read from the monitor which connections began, and which ended."""
        while True:
            try:
                event, endpoint = self._monitor.recv_multipart(zmq.NOBLOCK)
            except zmq.Again:
                return
            kind, value = _EVENT.unpack(event)
            if kind == zmq.Event.LISTENING:
                self.listening.append(value)
                with self._opened(value) as listener:
                    self._places.add(_place(listener))
            elif kind == zmq.Event.ACCEPTED:
                now = self.due = self._clock()
                self._callers[value] = _Caller(now, endpoint.startswith(b"ipc"), marked_at=now)
                self._silent.pop(value, None)
                self._silent[value] = None
                self.newest = value
                self._leave_room(value)
            elif kind == zmq.Event.DISCONNECTED:
                self._gone(value)
            else:
                self._failed = kind  # the next event tells whose it was

    def _gone(self, fd: int) -> None:
        failed, self._failed = self._failed, 0
        self._silent.pop(fd, None)
        caller = self._callers.pop(fd, None)
        if caller is None or caller.hung_up or failed == zmq.Event.HANDSHAKE_FAILED_AUTH:
            return  # it is counted already
        # Some connections do not even begin as they should; for those libzmq reports no failed handshake.
        silent = not caller.heard and fd not in self.heard.values()
        if failed or (silent and self._clock() < caller.made_at + self._handshake):
            self._dropped["handshake"] += 1
        else:
            self._dropped["ended"] += 1

    def mind(self, now: float, waiting: Callable[[], bool], trusted: int) -> float:
        """Call this before a sleep, once it is `due`. `waiting`: whether whole messages wait to be received.
        `trusted`: how many of the connections are of this process's own user. Returns how long the sleep may be."""
        if now >= self._due:
            self._due = now + _HURRY
            memory = self._memory_used()
            if memory > self._memory + _GROWTH:
                self._hurry_until = now + _GROWING
                self._memory = memory
            self._memory = min(self._memory, memory)  # freed memory may fill up again
            if now >= self._look_at or now < self._hurry_until:
                self._look(now, waiting, memory)
                took = self._clock() - now
                self._due = max(self._due, now + took / _SHARE)
        if now < self._hurry_until:
            return _HURRY
        self.due = self._due if len(self._callers) > trusted else now + _AMONG_OURSELVES
        return math.inf

    def _memory_used(self) -> int:
        """Bytes that this process uses; 0 if that is not known."""
        with contextlib.suppress(OSError):
            return int(os.pread(self._statm, 256, 0).split()[1]) * _PAGE if _COUNTED else 0
        return 0

    def _look(self, now: float, waiting: Callable[[], bool], memory: int) -> None:
        self.read()
        heard = set(self.heard.values())
        brought = {fd: self._bytes_read(fd, caller.near) for fd, caller in self._callers.items() if fd not in heard}
        # Ask `waiting` only now: every message that was whole when the bytes were counted has been given out, unless it
        # waits. The limit counts checks, not seconds: in a flood every connection is served after a few turns, but
        # there are no turns while the host keeps the interpreter busy.
        if waiting() and self._put_off < _PUT_OFF_MAX:
            self._put_off += 1
            return
        self._put_off = 0
        self._look_at = now + _PAUSE
        self.heard.clear()
        for fd in heard & self._callers.keys():
            caller = self._callers[fd]
            caller.heard, caller.mark, caller.looks = True, None, 0
            self._silent.pop(fd, None)
        for fd, count in brought.items():
            if self._callers[fd].in_endless_message(count, now, self._longest, memory):
                self._hang_up(fd, "endless")

    def _leave_room(self, newest: int) -> None:
        """End silent connections if there are too few descriptors. The system gives out the lowest number that is free,
        so the newest descriptor tells how many are in use."""
        limit = resource.getrlimit(resource.RLIMIT_NOFILE)[0]
        while limit != resource.RLIM_INFINITY and len(self._silent) > max(0, limit - newest):
            fd = next(iter(self._silent))
            if fd in self.heard.values():
                self._callers[fd].heard = True
                del self._silent[fd]
            else:
                self._hang_up(fd, "descriptors")

    def _hang_up(self, fd: int, reason: str) -> None:
        caller = self._callers[fd]
        caller.hung_up = True
        self._silent.pop(fd, None)
        self._dropped[reason] += 1
        with contextlib.suppress(OSError), self._opened(fd) as connection:
            # libzmq may have closed it, and the number may now be that of another socket. Only one whose own end is
            # where this ROUTER listens can be shut down safely.
            if _place(connection) in self._places:
                connection.shutdown(socket.SHUT_RDWR)

    @contextlib.contextmanager
    def _opened(self, fd: int) -> Iterator[socket.socket]:
        """A copy of that socket, which stays valid whatever libzmq does with its own. Raises OSError."""
        os.dup2(fd, self._spare, inheritable=False)
        try:
            opened = socket.socket(fileno=self._spare)
            try:
                yield opened
            finally:
                opened.detach()
        finally:
            os.dup2(self._statm, self._spare, inheritable=False)

    def _bytes_read(self, fd: int, near: bool) -> int:
        """How many bytes libzmq has read from the connection; for a Unix socket, how many it has not read yet."""
        if not near and not _COUNTED:
            return 0
        try:
            with self._opened(fd) as connection:
                received = 0
                if not near:
                    info = connection.getsockopt(socket.IPPROTO_TCP, socket.TCP_INFO, _RECEIVED_AT + 8)
                    (received,) = struct.unpack_from("=Q", info, _RECEIVED_AT)
                (unread,) = struct.unpack("=i", fcntl.ioctl(connection, termios.FIONREAD, bytes(4)))
                return int(abs(received - unread))
        except OSError:
            return 0  # the connection has ended


def source_of(frame: zmq.Frame) -> int:
    """The descriptor of the connection that the frame came by; -1 if it is not known."""
    try:
        return int(frame.get(zmq.SRCFD))
    except zmq.ZMQError:
        return -1


def _place(opened: socket.socket) -> Any:
    """The address of the socket's own end: a path, or a port."""
    name = opened.getsockname()
    return name[1] if isinstance(name, tuple) else name
