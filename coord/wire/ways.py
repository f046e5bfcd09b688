"""Frames between two members that send each other the same kind of message over and over: all but a few bytes is ready.

`coord.wire.peer_codec` defines the frames, and checks who may send them. It writes every frame with a `Way`.
What must not live here: kinds of messages, or what they mean.
"""

from __future__ import annotations

import struct
import zlib

from coord.wire.frame import CRC, CRC_END, CRC_START, HEADER_BYTES, KIND_AT, PREAMBLE_CRCS, PREAMBLES

_LENGTH = struct.Struct("<I")
_CRC_AND_LENGTH = struct.Struct("<II")


class Way:
    """One kind of message from one member to another in one term."""

    __slots__ = ("_common", "_crc", "_preamble", "body")

    def __init__(self, version: int, common: bytes) -> None:
        """common: as `common_header` makes it."""
        self._preamble, self._crc, self._common = PREAMBLES[version], PREAMBLE_CRCS[version], common
        #: The offset of the message's own fields.
        self.body = KIND_AT + len(common)

    def write(self, fixed: bytes, tail: bytes = b"") -> bytes:
        """The frame with these fields. `tail` has a checksum of its own."""
        summed = _LENGTH.pack(self.body + len(fixed) + len(tail)) + self._common + fixed
        return b"".join((self._preamble, CRC.pack(zlib.crc32(summed, self._crc)), summed, tail))

    def is_whole(self, frame: bytes, end: int) -> bool:
        """Whether this frame, which begins as all on this way, is undamaged up to `end`, where its tail begins."""
        crc, length = _CRC_AND_LENGTH.unpack_from(frame, CRC_START)
        return (
            length == len(frame) >= end
            and frame[:CRC_START] == self._preamble
            and zlib.crc32(frame[CRC_END:end], self._crc) == crc
        )


def beginning_of(frame: bytes) -> bytes:
    """What tells a frame's way: its header from the kind on; b"" if it is too short for one."""
    if len(frame) < HEADER_BYTES:
        return b""
    return frame[KIND_AT : HEADER_BYTES + frame[KIND_AT + 1] + frame[KIND_AT + 2]]
