"""Checks whether a process is listening at an address, so that the transport can report a dead peer.

libzmq's monitor reports that a connection attempt ended, but not why (the value of its CLOSED event is a file
descriptor). A refusal is therefore indistinguishable from a timeout. A plain `connect` gives an immediate and
unambiguous result.
"""

import errno
import socket
import sys

from coord._platform.descriptors import owned_socket
from coord._platform.sigpipe import NO_SIGNAL
from coord._platform.sockets import AF_UNIX, CONNECTING
from coord.transports.address import Target

#: The result is not known yet.
PENDING = "pending"
#: No process is listening: the connection was refused, or the socket's path no longer exists.
REFUSED = "refused"
#: A process is listening, or the result is inconclusive (timeout, no route, or no free file descriptor).
NO_EVIDENCE = "no evidence"

_REFUSALS = (errno.ECONNREFUSED, errno.ENOENT)
#: The first bytes that libzmq sends on a connection.
_HELLO = b"\xff" + bytes(7) + b"\x01\x7f"
#: The next byte, and the position of the security mechanism in a full greeting (ZMTP 3, rfc.zeromq.org/spec/23).
_VERSION, _MECHANISM = b"\x03", slice(12, 32)


class _ConnectAttempt:
    """A single non-blocking connection attempt."""

    def __init__(self, target: Target) -> None:
        #: The system's error number, 0 if it is connected already; None if it could not be tried.
        self._code: int | None = None
        self._socket: socket.socket | None = None
        try:
            self._socket = owned_socket(lambda: socket.socket(target.family, socket.SOCK_STREAM))
            self._socket.setblocking(False)
            self._code = _connect(self._socket, target)
        except OSError:
            self.close()

    @property
    def is_open(self) -> bool:
        """Whether there is a descriptor to watch."""
        return self._socket is not None

    def fileno(self) -> int:
        assert self._socket is not None
        return self._socket.fileno()

    def close(self) -> None:
        if self._socket is not None:
            self._socket.close()
            self._socket = None


class Probe(_ConnectAttempt):
    """Checks whether a process is listening at a target, by connecting to it without sending anything.

    The probe closes its socket immediately unless its initial verdict is PENDING.
    """

    def __init__(self, target: Target) -> None:
        super().__init__(target)
        self.verdict = PENDING if self._code == CONNECTING else _verdict_for(self._code)
        if target.port_file is not None:
            # Another program may have the port by now, and Windows takes seconds to report a refusal.
            self.verdict = REFUSED if target.port_file.is_stale() else NO_EVIDENCE
        if self.verdict is not PENDING:
            self.close()

    def decide(self) -> None:
        """Set `verdict` from the result of the connection attempt. Call this when the descriptor is writable."""
        assert self._socket is not None
        self.verdict = _verdict_for(self._socket.getsockopt(socket.SOL_SOCKET, socket.SO_ERROR))


class Greeting(_ConnectAttempt):
    """Checks whether libzmq responds at a target. libzmq sends a greeting as soon as it accepts a connection."""

    _received = b""

    @property
    def is_connecting(self) -> bool:
        """Whether the connection is established or in progress."""
        return self.is_open and self._code in (0, CONNECTING)

    def send_hello(self) -> bool:
        """Send the first bytes of a ZMTP greeting, and return False if the connection failed.

        Some proxies forward a connection only after receiving data. Call this when the descriptor is writable.
        """
        assert self._socket is not None
        try:
            failed = self._socket.getsockopt(socket.SOL_SOCKET, socket.SO_ERROR)
            return not failed and self._socket.send(_HELLO, NO_SIGNAL) > 0
        except OSError:
            return False

    def mechanism(self) -> bytes | None:
        """Read the greeting when the descriptor is readable, and return its security mechanism, such as b"CURVE".

        Return None if the greeting is incomplete, or b"" if the data is not a greeting. This end never sends a
        mechanism, so the peer has no reason to close the connection.
        """
        assert self._socket is not None
        try:
            piece = self._socket.recv(_MECHANISM.stop)
            if piece.startswith(b"\xff") and not self._received:
                self._socket.send(_HELLO + _VERSION, NO_SIGNAL)  # the rest comes only after that
        except OSError:
            return b""
        self._received += piece
        if not piece or not self._received.startswith(b"\xff"):
            return b""
        return self._received[_MECHANISM].rstrip(b"\0") if len(self._received) >= _MECHANISM.stop else None


def has_listener(target: Target) -> bool:
    """Return whether a process is listening on a Unix socket. Does not block."""
    assert target.family == AF_UNIX
    with owned_socket(lambda: socket.socket(AF_UNIX, socket.SOCK_STREAM)) as dialler:
        dialler.setblocking(False)
        return _connect(dialler, target) in (0, errno.EAGAIN)


def _connect(dialler: socket.socket, target: Target) -> int:
    """Connect like `connect_ex`, but return EAGAIN for a Unix socket whose backlog is full, as Linux does."""
    code = dialler.connect_ex(target.sockaddr)
    if code == errno.ECONNREFUSED and target.family == AF_UNIX and sys.platform != "linux":
        # macOS reports a full backlog like a dead listener. It compares the sockets' types before it checks the
        # backlog, so only a live listener gives a datagram socket this error.
        with owned_socket(lambda: socket.socket(AF_UNIX, socket.SOCK_DGRAM)) as datagrams:
            if datagrams.connect_ex(target.sockaddr) == errno.EPROTOTYPE:
                return errno.EAGAIN
    return code


def _verdict_for(code: int | None) -> str:
    return REFUSED if code in _REFUSALS else NO_EVIDENCE
