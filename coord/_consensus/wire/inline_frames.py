"""Reads the frames of inline writes and their replies, which have the same header on every call.

`coord._consensus.wire.client_codec` validates the first frame. Later frames with the same header skip the checks of
that header. Their length, checksum and fields are still checked.
"""

from typing import Any

import msgpack

from coord._consensus.machine.replies import Reply, is_reply
from coord._consensus.wire.client_codec import SIGNED_MAX
from coord._consensus.wire.frame import CRC_START, Identity
from coord._consensus.wire.frame_templates import FrameTemplate, header_key
from coord._platform.interrupts import reraise_interrupt

#: Enough for a lock command with the longest name. Longer frames are left to the codec.
_FRAME_BYTES_MAX = 1024
#: The longest array in these frames. The limit keeps a short frame from allocating much memory.
_FIELDS_MAX = 8


class KnownHeader:
    """The header of a frame that `receiver` has accepted from `sender`."""

    __slots__ = ("_template", "receiver", "sender")

    def __init__(self, frame: bytes, sender: Identity, receiver: Identity) -> None:
        self._template = FrameTemplate(frame[CRC_START - 1], header_key(frame))
        self.sender = sender
        self.receiver = receiver

    def read_submit(self, frame: bytes, receiver: Identity) -> tuple[int, bytes] | None:
        """Return the session and the entry of an `InlineSubmit`, or None if the codec must decode the frame."""
        match self._unpack_body(frame, receiver):
            case session, entry if type(session) is int and session > 0 and type(entry) is bytes:
                return session, entry
        return None

    def read_reply(self, frame: bytes, receiver: Identity, session: int, sequence: int) -> tuple[int, Reply] | None:
        """Return the log index and the reply of `Replies` that answer only this command, or else None."""
        match self._unpack_body(frame, receiver):
            case to_session, index, [(to_sequence, reply)] if to_session == session and to_sequence == sequence:
                if type(index) is int and 0 <= index <= SIGNED_MAX and is_reply(reply):
                    return index, reply
        return None

    def _unpack_body(self, frame: bytes, receiver: Identity) -> Any:
        if receiver is not self.receiver or len(frame) > _FRAME_BYTES_MAX or not (body := self._template.read(frame)):
            return None
        try:
            return msgpack.unpackb(body, use_list=False, max_array_len=_FIELDS_MAX, max_map_len=0, max_ext_len=0)
        except (ValueError, TypeError, msgpack.UnpackException) as error:
            reraise_interrupt(error)
            return None
