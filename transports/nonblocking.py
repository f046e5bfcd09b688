"""Non-blocking system calls that do not release the GIL.

Python and pyzmq release the GIL around each such call. If another thread is CPU-bound, the caller then waits a full
switch interval to reacquire it, which is a hundred times longer than the call. `ctypes.PyDLL` makes the same calls
while holding the GIL. If ctypes or the library is unavailable, the standard call is used instead.

Never add a call that may block, because it would stall all threads.
"""

import os
import socket
import struct
import sys
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from typing import Any

from coord._platform.interrupts import reraise_interrupt
from coord._platform.polling import READABLE
from coord._platform.sigpipe import NO_SIGNAL

try:
    import ctypes
except ImportError:  # Python may be built without libffi
    _HAS_CTYPES = False
else:
    _HAS_CTYPES = True

#: Bytes that one call moves at most, so that it takes microseconds.
PIECE_BYTES = 128 << 10


def find(library: str | None, name: str) -> Any:
    """Return the C function `name` from `library` or its dependencies, or None if it is unavailable.

    The argument types are not declared, because that would double the cost of a call. Pass only bytes, ctypes values
    and small positive integers.
    """
    if sys.platform != "linux" or not _HAS_CTYPES:
        return None
    try:
        return ctypes.PyDLL(library)[name]
    except AttributeError, OSError:
        return None


_write, _send, _receive = find(None, "write"), find(None, "send"), find(None, "recv")
_poll = find(None, "poll")
#: Whether `input_check`, `peek` and `skip` are available. They have no fallback.
CAN_PEEK = _poll is not None and _receive is not None
_PEEK_BYTES = 4096
_MSG_PEEK = int(socket.MSG_PEEK)


def write(fd: int, data: bytes) -> None:
    """Write a few bytes to a non-blocking file descriptor. If its buffer is full, nothing is written."""
    if _write is not None:
        _write(fd, data, len(data))
        return
    with suppress(BlockingIOError):
        os.write(fd, data)


def send(connection: socket.socket, data: bytes) -> int:
    """Send on a non-blocking socket. Return the number of bytes sent, or -1 if the socket is full or broken."""
    if _send is not None and len(data) <= PIECE_BYTES:
        sent: int = _send(connection.fileno(), data, len(data), NO_SIGNAL)
        return sent
    try:
        return connection.send(data, NO_SIGNAL)
    except OSError as error:
        reraise_interrupt(error)
        return -1


def receiver() -> Callable[[socket.socket], bytes | None]:
    """Return a function that reads from a non-blocking socket. Only one thread at a time may use it.

    The function returns the available data, None if there is none, or b"" at EOF. A broken connection returns None
    once, and then EOF.
    """
    if _receive is None:
        return _receive_as_usual
    buffer: Any = ctypes.create_string_buffer(PIECE_BYTES)

    def receive(connection: socket.socket) -> bytes | None:
        size = _receive(connection.fileno(), buffer, PIECE_BYTES, 0)
        return buffer[:size] if size >= 0 else None

    return receive


def _receive_as_usual(connection: socket.socket) -> bytes | None:
    try:
        return connection.recv(PIECE_BYTES)
    except OSError as error:
        reraise_interrupt(error)
        return None


def input_check(connection: socket.socket) -> Callable[[], int]:
    """Return a thread-safe function whose result is 0 only if the socket is open and has nothing to read."""
    request = ctypes.create_string_buffer(struct.pack("ihh", connection.fileno(), READABLE, 0))
    return partial(_poll, request, 1, 0)


def peek(connection: socket.socket) -> bytes:
    """Return the first unread bytes of a non-blocking socket without consuming them, or b"" if there are none."""
    buffer = ctypes.create_string_buffer(_PEEK_BYTES)
    size = _receive(connection.fileno(), buffer, _PEEK_BYTES, _MSG_PEEK)
    return buffer.raw[: max(size, 0)]


def skip(connection: socket.socket, size: int) -> bool:
    """Consume `size` bytes that `peek` has returned. Return False on failure."""
    return bool(_receive(connection.fileno(), ctypes.create_string_buffer(_PEEK_BYTES), size, 0) == size)


def pointer(address: int) -> Any:
    """Wrap a memory address as an argument for a function returned by `find`."""
    return ctypes.c_void_p(address)
