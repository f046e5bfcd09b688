"""A frame with a known header is accepted only if it is intact, and answers the pending command."""

import pytest

from coord._consensus.machine.replies import GRANTED
from coord._consensus.wire.client_codec import encode
from coord._consensus.wire.client_messages import Replies
from coord._consensus.wire.frame import Identity
from coord._consensus.wire.inline_frames import KnownHeader

MEMBER = Identity("a", 1, 7)
CLIENT = Identity("w~1", 2, 7)
SESSION = 5
SEQUENCE = 9
REPLY = (GRANTED, 100, 0)


def frame_of(sender=MEMBER, session=SESSION, index=3, sequence=SEQUENCE, reply=REPLY):
    return encode(sender, CLIENT.name, Replies(session, index, [(sequence, reply)]))


def read(frame, receiver=CLIENT):
    return KnownHeader(frame_of(), MEMBER, CLIENT).read_reply(frame, receiver, SESSION, SEQUENCE)


def test_the_reply_is_read_until_the_receiver_changes():
    assert read(frame_of(index=4)) == (4, REPLY)
    assert read(frame_of(index=4), CLIENT._replace(fingerprint=8)) is None


@pytest.mark.parametrize(
    "change",
    [{"sequence": 8}, {"session": 4}, {"sender": Identity("b", 1, 7)}, {"index": -1}, {"index": "3"}, {"reply": ()}],
)
def test_a_late_foreign_or_invalid_reply_is_left_to_the_codec(change):
    assert read(frame_of(**change)) is None


def test_damage_to_any_byte_is_noticed():
    frame = frame_of()
    for at in range(len(frame)):
        assert read(frame[:at]) is None
        assert read(frame[:at] + bytes([frame[at] ^ 1]) + frame[at + 1 :]) is None
