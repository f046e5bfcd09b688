"""Calls that never block, made without letting go of the interpreter.

Python and pyzmq release the GIL around each such call. Beside a computing thread the caller then waits for a switch
interval to get it back, a hundred times as long as the call took. `ctypes.PyDLL` makes the same calls and keeps it.
Where ctypes or a library cannot be had, the usual call stands in.

What must not live here: a call that may block, since all threads would wait for it.
"""

from __future__ import annotations

import os
import socket
import sys
from collections.abc import Callable
from contextlib import suppress
from typing import Any

try:
    import ctypes
except ImportError:  # Python may be built without libffi
    _HAS_CTYPES = False
else:
    _HAS_CTYPES = True

#: Bytes that one call moves at most, so that it takes microseconds.
PIECE_BYTES = 128 << 10
#: A peer that is gone must not end a host that does not ignore SIGPIPE.
NO_SIGNAL = int(getattr(socket, "MSG_NOSIGNAL", 0))


def find(library: str | None, name: str) -> Any:
    """That C function of the library, or of one that it is linked with; None if there is none. Its arguments are not
    declared, which would double the cost of a call: pass bytes, ctypes' own types, and small positive numbers."""
    if sys.platform != "linux" or not _HAS_CTYPES:
        return None
    try:
        return ctypes.PyDLL(library)[name]
    except (AttributeError, OSError):
        return None


_write, _send, _receive = find(None, "write"), find(None, "send"), find(None, "recv")


def write(fd: int, data: bytes) -> None:
    """Write a few bytes to a descriptor that does not block; nothing if it is full."""
    if _write is not None:
        _write(fd, data, len(data))
        return
    with suppress(BlockingIOError):
        os.write(fd, data)


def send(connection: socket.socket, data: bytes) -> int:
    """Returns how many bytes the socket, which does not block, has taken; -1 if it is full or broken."""
    if _send is not None and len(data) <= PIECE_BYTES:
        sent: int = _send(connection.fileno(), data, len(data), NO_SIGNAL)
        return sent
    try:
        return connection.send(data, NO_SIGNAL)
    except OSError:
        return -1


def receiver() -> Callable[[socket.socket], bytes | None]:
    """A function for one thread at a time. It returns what has arrived at a socket that does not block: None if nothing
    has, b"" at the end. A broken connection gives None once, and then its end."""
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
    except OSError:
        return None


def pointer(address: int) -> Any:
    """An address as an argument for what `find` has found."""
    return ctypes.c_void_p(address)
