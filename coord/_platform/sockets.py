"""The socket calls that differ between POSIX and Winsock."""

import errno
import os
import socket
import struct
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any

from coord._platform.interrupts import ignoring

if sys.platform == "win32":
    HAS_UNIX_SOCKETS = False
    #: A placeholder. No address resolves to this family.
    AF_UNIX = socket.AF_UNSPEC
    #: The result of a non-blocking `connect_ex` that has not finished.
    CONNECTING = errno.WSAEWOULDBLOCK
    # Here, SO_REUSEADDR would let a second process bind a port that is in use.
    _BIND_OPTION = socket.SO_EXCLUSIVEADDRUSE

    def duplicate(fd: int) -> int:
        """Duplicate a socket. Close the result with `close_duplicate`."""
        return socket.fromfd(fd, socket.AF_INET, socket.SOCK_STREAM).detach()  # the family is only a label

    close_duplicate = socket.close

    @contextmanager
    def borrowed(fd: int, spare: int, filler: int) -> Iterator[socket.socket]:
        with socket.socket(fileno=duplicate(fd)) as opened:
            yield opened

    def unread_bytes(connection: socket.socket) -> int:
        return 0

else:
    import fcntl
    import termios

    HAS_UNIX_SOCKETS = True
    AF_UNIX = socket.AF_UNIX
    CONNECTING = errno.EINPROGRESS
    # Otherwise, connections in TIME_WAIT would keep the port busy.
    _BIND_OPTION = socket.SO_REUSEADDR
    duplicate = os.dup

    def close_duplicate(fd: int) -> None:
        os.close(fd)  # gevent replaces this function, but not `socket.close`, to stop polling the descriptor first

    @contextmanager
    def borrowed(fd: int, spare: int, filler: int) -> Iterator[socket.socket]:
        """Yield a duplicate of the socket `fd`, even if no file descriptor is free. May raise OSError.

        The duplicate takes the number `spare`, which is a duplicate of `filler` before and afterwards.
        """
        os.dup2(fd, spare, inheritable=False)
        try:
            opened = socket.socket(fileno=spare)
            try:
                yield opened
            finally:
                opened.detach()
        finally:
            os.dup2(filler, spare, inheritable=False)

    def unread_bytes(connection: socket.socket) -> int:
        """Return the number of bytes in the receive buffer, or 0 if the system does not report it."""
        return int(struct.unpack("=i", fcntl.ioctl(connection, termios.FIONREAD, bytes(4)))[0])


def bind_exclusively(listener: socket.socket, sockaddr: Any) -> None:
    """Bind a TCP socket, so that no other socket can share its port. Raises OSError."""
    listener.setsockopt(socket.SOL_SOCKET, _BIND_OPTION, 1)
    listener.bind(sockaddr)


def listen_on_port(family: socket.AddressFamily, sockaddr: Any) -> socket.socket:
    """Return a TCP socket that is the only listener on its port. Raises OSError."""
    listener = socket.socket(family, socket.SOCK_STREAM)
    try:
        bind_exclusively(listener, sockaddr)
        listener.listen()
    except BaseException:
        listener.close()
        raise
    return listener


def peer_pid(connection: socket.socket) -> int | None:
    """Return the id of the process at the other end of a Unix socket, or None if the system does not reveal it."""
    if sys.platform == "linux":
        with ignoring(OSError):
            credentials = connection.getsockopt(socket.SOL_SOCKET, socket.SO_PEERCRED, struct.calcsize("iII"))
            pid: int = struct.unpack("iII", credentials)[0]
            return pid or None  # 0 for TCP, and for a process outside this PID namespace
    return None
