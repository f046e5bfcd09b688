"""The frames between `coord` commands and a running member.

They go over a Unix socket or a loopback port: one frame asks, one or more answer. A frame is four bytes of length, then
msgpack. A request is [VERSION, operation, arguments]; an answer is any number of [ITEM, value], then [DONE, value] or
[ERROR, exit code, text]. Only during a hold does the command send another frame: [RELEASE], once, to end it. Anyone who
can open the socket can do everything; the one in a data directory is open to its owner alone.

These are plain sockets, so that a command learns at once that nobody listens, and the node that a command has gone.
What must not live here: the operations (`coord.control.operations`), the client side (`coord.control.client`).
"""

from __future__ import annotations

import socket
import struct
from typing import Any

import msgpack

from coord.system.clock import clock

VERSION = 1
ITEM, DONE, ERROR = "item", "done", "error"
RELEASE = "release"
#: First word of each item of a hold. WAITING: the command waits for the holder named. HELD: the lock is held, with this
#: token and sequencer. LEASE, with two times of `coord.system.clock`, which all processes of a machine share: the
#: program has to begin to end at the first, and nobody else is granted the lock before the second. ENDING, with a
#: reason: the program has to end now, though the lock is still held. LOST, with a reason: the lock is lost.
WAITING, HELD, LEASE, ENDING, LOST = "waiting", "held", "lease", "ending", "lost"
#: The largest frame: it holds the largest value that the settings allow in the config map, and what goes with it.
FRAME_BYTES_MAX = 2 << 20
_LENGTH = struct.Struct(">I")
CHUNK_BYTES = 1 << 16


class BadControlFrame(Exception):
    """Bytes that are no frame of this protocol."""


class Gone(Exception):
    """The other side closed the connection between two frames."""


def send_frame(connection: socket.socket, message: object) -> None:
    """Blocks for the socket's timeout at most; OSError if the other side has gone or does not read."""
    data: bytes = msgpack.packb(message)
    if len(data) > FRAME_BYTES_MAX:
        raise BadControlFrame(f"a message of {len(data)} bytes, more than the {FRAME_BYTES_MAX} allowed")
    connection.sendall(_LENGTH.pack(len(data)) + data)


def receive_frame(connection: socket.socket, deadline: float | None = None) -> Any:
    """The next frame's content. Gone if the connection ends between two frames, BadControlFrame for malformed bytes,
    TimeoutError after `deadline` (of `coord.system.clock`; None: the socket's own timeout)."""
    head = _receive(connection, _LENGTH.size, deadline, starting=True)
    (length,) = _LENGTH.unpack(head)
    if not 0 < length <= FRAME_BYTES_MAX:
        raise BadControlFrame(f"a frame said to have {length} bytes")
    return _unpack(_receive(connection, length, deadline, starting=False))


def _unpack(data: bytes) -> Any:
    try:
        return msgpack.unpackb(data)
    except (ValueError, TypeError, msgpack.UnpackException) as error:
        raise BadControlFrame(f"no msgpack: {error}") from error


def _receive(connection: socket.socket, length: int, deadline: float | None, *, starting: bool) -> bytes:
    """Exactly `length` bytes. Memory is taken as they arrive, not as they are announced."""
    data = bytearray()
    while len(data) < length:
        if deadline is not None:
            left = deadline - clock()
            if left <= 0:
                raise TimeoutError("no answer in time")
            connection.settimeout(left)
        part = connection.recv(min(CHUNK_BYTES, length - len(data)))
        if not part:
            if starting and not data:
                raise Gone
            raise BadControlFrame(f"it ends after {len(data)} of {length} bytes")
        data += part
    return bytes(data)


class FrameReader:
    """Reads frames from bytes as they arrive, for a reader that must not wait for the rest of a frame."""

    def __init__(self) -> None:
        self._data = bytearray()

    def feed(self, data: bytes) -> list[Any]:
        """The frames that are complete with `data`. After a BadControlFrame, this reader is of no more use."""
        self._data += data
        frames = []
        while len(self._data) >= _LENGTH.size:
            (length,) = _LENGTH.unpack_from(self._data)
            if not 0 < length <= FRAME_BYTES_MAX:
                raise BadControlFrame(f"a frame said to have {length} bytes")
            end = _LENGTH.size + length
            if len(self._data) < end:
                break
            frames.append(_unpack(bytes(self._data[_LENGTH.size : end])))
            del self._data[:end]
        return frames

    @property
    def partial(self) -> bool:
        """Whether part of a frame has arrived."""
        return bool(self._data)
