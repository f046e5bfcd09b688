"""Asks the operating system whether a process listens at a target: the evidence for GONE.

libzmq's monitor says that an attempt to connect ended, not why (the value of its CLOSED event is a file descriptor), so
a refusal looks like a time-out there. A plain connect of our own is unambiguous, and answers at once.
What must not live here: when to ask, and what follows (`coord.transports.link`).
"""

from __future__ import annotations

import errno
import socket

from coord.system.descriptors import owned_socket
from coord.transports.address import Target
from coord.transports.nonblocking import NO_SIGNAL

#: The answer is not there yet.
PENDING = "pending"
#: No process listens: the system of that host refused, or the socket's path no longer exists.
REFUSED = "refused"
#: A process listens, or there is no telling (time-out, no route, no descriptor left here).
NO_EVIDENCE = "no evidence"

_REFUSALS = (errno.ECONNREFUSED, errno.ENOENT)
#: The first bytes of a connection of libzmq's.
_HELLO = b"\xff" + bytes(7) + b"\x01\x7f"
#: What follows them, and where a whole greeting names its security mechanism (ZMTP 3, rfc.zeromq.org/spec/23).
_VERSION, _MECHANISM = b"\x03", slice(12, 32)


class _Attempt:
    """One attempt to connect, which never blocks."""

    def __init__(self, target: Target) -> None:
        #: The system's error number, 0 if it is connected already; None if it could not be tried.
        self._code: int | None = None
        self._socket: socket.socket | None = None
        try:
            self._socket = owned_socket(lambda: socket.socket(target.family, socket.SOCK_STREAM))
            self._socket.setblocking(False)
            self._code = self._socket.connect_ex(target.sockaddr)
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


class Probe(_Attempt):
    """Whether a process listens at a target. Closed once the answer is known, so only one that begins PENDING is open.
    A listener sees a connection that sends nothing."""

    def __init__(self, target: Target) -> None:
        super().__init__(target)
        self.verdict = PENDING if self._code == errno.EINPROGRESS else _judge(self._code)
        if self.verdict is not PENDING:
            self.close()

    def decide(self) -> None:
        """The descriptor is ready for writing: turn PENDING into an answer."""
        assert self._socket is not None
        self.verdict = _judge(self._socket.getsockopt(socket.SOL_SOCKET, socket.SO_ERROR))


class Greeting(_Attempt):
    """Whether libzmq answers at a target: it greets whoever connects, before that one has said anything."""

    _heard = b""

    @property
    def may_come(self) -> bool:
        """Whether the connection is made, or on its way."""
        return self.is_open and self._code in (0, errno.EINPROGRESS)

    def introduce(self) -> bool:
        """The descriptor is ready for writing: say what libzmq says first, as some proxies pass a connection on only
        once its caller has spoken. False: there is no connection."""
        assert self._socket is not None
        try:
            return not self._socket.getsockopt(socket.SOL_SOCKET, socket.SO_ERROR) and self._socket.send(_HELLO) > 0
        except OSError:
            return False

    def mechanism(self) -> bytes | None:
        """The descriptor is ready for reading. Returns the security mechanism that the greeting names, as b"CURVE";
        None: more is to come; b"": that was no greeting. The other end is never told one, so it does not hang up."""
        assert self._socket is not None
        try:
            piece = self._socket.recv(_MECHANISM.stop)
            if piece.startswith(b"\xff") and not self._heard:
                self._socket.send(_HELLO + _VERSION, NO_SIGNAL)  # the rest comes only after that
        except OSError:
            return b""
        self._heard += piece
        if not piece or not self._heard.startswith(b"\xff"):
            return b""
        return self._heard[_MECHANISM].rstrip(b"\0") if len(self._heard) >= _MECHANISM.stop else None


def somebody_listens(target: Target) -> bool:
    """Whether a process listens at a Unix socket. Does not block."""
    assert target.family == socket.AF_UNIX
    with owned_socket(lambda: socket.socket(socket.AF_UNIX, socket.SOCK_STREAM)) as dialler:
        dialler.setblocking(False)
        return dialler.connect_ex(target.sockaddr) in (0, errno.EAGAIN)


def _judge(code: int | None) -> str:
    return REFUSED if code in _REFUSALS else NO_EVIDENCE
