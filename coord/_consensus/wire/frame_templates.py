"""Cached frame headers for a process that repeatedly sends the same kind of message to the same peer.

The two codecs define the frames and validate their senders. They write every frame with a `FrameTemplate`.
"""

import struct
import zlib

from coord._consensus.wire.frame import CRC_END, CRC_START, HEADER_BYTES, KIND_AT, PREAMBLE_CRCS, PREAMBLES

_LENGTH = struct.Struct("<I")
_PREAMBLE_AND_CRC = struct.Struct(f"<{CRC_START}sI")
_START = struct.Struct(f"<{CRC_START}sII")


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
        return _PREAMBLE_AND_CRC.pack(self._preamble, zlib.crc32(summed, self._crc)) + summed + tail

    def read(self, frame: bytes) -> bytes | None:
        """Return the fields of an intact frame that has this header and no tail, or else None."""
        start = _START.pack(self._preamble, zlib.crc32(frame[CRC_END:], self._crc), len(frame))
        return frame[self.body :] if frame.startswith(start + self._common) else None

    def is_intact(self, frame: bytes, end: int) -> bool:
        """Return whether the length, version and checksum of `frame` are valid. The checksum covers the frame up to
        offset `end`. The frame must have this template's header."""
        preamble, crc, length = _START.unpack_from(frame)
        return (
            length == len(frame) >= end
            and preamble == self._preamble
            and zlib.crc32(frame[CRC_END:end], self._crc) == crc
        )


def header_key(frame: bytes) -> bytes:
    """Return the part of the frame's header that identifies its template, or b"" if the frame is too short. This part
    starts at the kind field."""
    if len(frame) < HEADER_BYTES:
        return b""
    return frame[KIND_AT : HEADER_BYTES + frame[KIND_AT + 1] + frame[KIND_AT + 2]]
