"""Cached frame headers for a member that repeatedly sends the same kind of message to the same peer.

`coord._consensus.wire.peer_codec` defines the frames and validates their senders. It writes every frame with a
`FrameTemplate`.
"""

from __future__ import annotations

import struct
import zlib

from coord._consensus.wire.frame import CRC, CRC_END, CRC_START, HEADER_BYTES, KIND_AT, PREAMBLE_CRCS, PREAMBLES

_LENGTH = struct.Struct("<I")
_CRC_AND_LENGTH = struct.Struct("<II")


class FrameTemplate:
    """A frame template for one combination of message kind, sender, recipient and term."""

    __slots__ = ("_common", "_crc", "_preamble", "body")

    def __init__(self, version: int, common: bytes) -> None:
        """Create the template from `common`, the output of `common_header`."""
        self._preamble, self._crc, self._common = PREAMBLES[version], PREAMBLE_CRCS[version], common
        #: The offset of the message's own fields.
        self.body = KIND_AT + len(common)

    def write(self, fixed: bytes, tail: bytes = b"") -> bytes:
        """Return a frame with these fields. The frame's CRC does not cover `tail`, which has its own checksum."""
        summed = _LENGTH.pack(self.body + len(fixed) + len(tail)) + self._common + fixed
        return b"".join((self._preamble, CRC.pack(zlib.crc32(summed, self._crc)), summed, tail))

    def is_intact(self, frame: bytes, end: int) -> bool:
        """Return whether the length, version and checksum of `frame` are valid. The checksum covers the frame up to
        offset `end`. The frame must have this template's header."""
        crc, length = _CRC_AND_LENGTH.unpack_from(frame, CRC_START)
        return (
            length == len(frame) >= end
            and frame[:CRC_START] == self._preamble
            and zlib.crc32(frame[CRC_END:end], self._crc) == crc
        )


def header_key(frame: bytes) -> bytes:
    """Return the part of the frame's header that identifies its template, or b"" if the frame is too short. This part
    starts at the kind field."""
    if len(frame) < HEADER_BYTES:
        return b""
    return frame[KIND_AT : HEADER_BYTES + frame[KIND_AT + 1] + frame[KIND_AT + 2]]
