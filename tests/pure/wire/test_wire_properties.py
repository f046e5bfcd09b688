"""Every message round-trips with extreme field values, and no corrupt frame is accepted.

`test_peer_codec.py` tries every truncation and bit flip of one sample per message. Here both the messages and the
damage are generated, including several kinds of damage together.
"""

from itertools import pairwise

from hypothesis import given, settings
from hypothesis import strategies as st

from coord._consensus.raft.batch import COMMANDS, encode_entry, make_batch
from coord._consensus.raft.messages import Append, Message
from coord._consensus.wire import frame as frames
from coord._consensus.wire.frame import BadFrame, Identity
from coord._consensus.wire.peer_codec import PeerEnvelope, decode, encode
from coord._consensus.wire.peer_messages import Introduction
from coord._consensus.wire.version import NEWEST
from pure.wire.frame_strategies import EXTREMES, damaged, forged, name, unsigned
from pure.wire.samples import FOUNDING, MESSAGES, SAMPLES, A, B, sent

PROPERTIES = settings.get_profile("properties")
slot = st.sampled_from([0, 1, (1 << 32) - 1])
#: Whole frames from a to b.
whole = st.sampled_from([sent(sample) for sample in SAMPLES.values()]) | (MESSAGES | EXTREMES).map(sent)


def decode_or_reject(frame: bytes, receiver: Identity = B) -> PeerEnvelope | str:
    """Return the decoded frame, or the counted reason for its rejection. Any other exception propagates."""
    try:
        return decode(frame, receiver)
    except BadFrame as error:
        reason = error.reason
    assert reason in frames.REASONS, f"{reason!r} is not counted"
    return reason


@PROPERTIES
@given(EXTREMES, name, name, st.sampled_from([1, (1 << 64) - 1]), unsigned, slot)
def test_every_field_at_its_limits_comes_back(
    message: Message, sender_name: str, recipient: str, incarnation: int, group_number: int, slot: int
) -> None:
    sender = Identity(sender_name, incarnation, FOUNDING, group_number, slot)
    receiver = Identity(recipient, 7, FOUNDING, group_number, slot)
    for meant in (0, 7):
        envelope = decode(encode(sender, recipient, message, recipient_incarnation=meant, version=NEWEST), receiver)
        assert (envelope.sender, envelope.message) == (sender, message), "the decoded message differs"
        assert type(envelope.message) is type(message), "the decoded message has another type"


@PROPERTIES
@given(damaged(whole) | whole.flatmap(forged))
def test_any_frame_is_accepted_exactly_or_rejected_with_a_counted_reason(frame: bytes) -> None:
    found = decode_or_reject(frame)
    if isinstance(found, PeerEnvelope):
        meant = int.from_bytes(frame[44:52], "little")
        again = encode(found.sender, "b", found.message, recipient_incarnation=meant, version=frame[3])
        assert again == frame, "the accepted frame encodes differently, so some bytes were ignored"


@PROPERTIES
@given(frame=whole, place=st.floats(0, 1, exclude_max=True), bits=st.integers(1, (1 << 32) - 1))
def test_a_burst_of_up_to_four_bytes_is_always_noticed(frame: bytes, place: float, bits: int) -> None:
    """CRC-32 guarantees this for any part of any frame."""
    at = int(place * len(frame))
    changed = bytearray(frame)
    for step, mask in enumerate(bits.to_bytes(4, "little")):
        if at + step < len(frame):
            changed[at + step] ^= mask
    if bytes(changed) != frame:
        assert isinstance(decode_or_reject(bytes(changed)), str), f"bytes {at} to {at + 3} changed unnoticed"


@PROPERTIES
@given(one=whole, other=whole, data=st.data())
def test_a_splice_of_two_frames_is_rejected_or_consists_of_their_intact_parts(
    one: bytes, other: bytes, data: st.DataObject
) -> None:
    """Each batch has its own checksum, and one more checksum covers everything before the batches."""
    cut = data.draw(st.integers(0, len(one)), label="up to")
    resume = data.draw(st.sampled_from([cut, max(0, len(other) - len(one) + cut)]), label="from")
    found = decode_or_reject(one[:cut] + other[resume:])
    if isinstance(found, str):
        return
    sources = [decode(one, B).message, decode(other, B).message]
    if isinstance(found.message, Append):
        parts = [source for source in sources if isinstance(source, Append)]
        known = {batch.data for part in parts for batch in part.batches}
        assert {batch.data for batch in found.message.batches} <= known, "a batch that neither frame contains"
        heads = [(part.term, part.prev_index, part.prev_term, part.commit, part.round) for part in parts]
        message = found.message
        head = (message.term, message.prev_index, message.prev_term, message.commit, message.round)
        assert head in heads, "a header that neither frame contains"
    else:
        assert found.message in sources, "a message that neither frame contains"


@st.composite
def loose_batches(draw: st.DrawFn) -> Append:
    """Whole batches that may or may not follow what is before them."""
    prev_index, prev_term = draw(st.integers(0, 3)), draw(st.integers(0, 2))
    batches, first = [], prev_index + 1
    for _ in range(draw(st.integers(1, 3))):
        first = max(1, first + draw(st.sampled_from([0, 0, 0, 0, 1, -1])))
        count = draw(st.integers(1, 2))
        term, time = (
            draw(st.integers(0, 4)),
            draw(st.sampled_from([0, 1, 2, frames.NUMBER_LIMIT - 1, frames.NUMBER_LIMIT])),
        )
        batches.append(make_batch(COMMANDS, term, first, time, [encode_entry(b"")] * count, count))
        first += count
    return Append(draw(st.integers(0, 5)), prev_index, prev_term, 0, 0, batches)


@PROPERTIES
@given(loose_batches())
def test_batches_are_accepted_if_they_are_consecutive(message: Append) -> None:
    entries = [(message.prev_index, message.prev_term, 0)]
    entries += [(index, one.term, one.time) for one in message.batches for index in range(one.first, one.last + 1)]
    follows = all(
        after[0] == before[0] + 1 and before[1] <= after[1] <= message.term and before[2] <= after[2]
        for before, after in pairwise(entries)
    )
    fits = all(entry[2] < frames.NUMBER_LIMIT for entry in entries)
    found = decode_or_reject(sent(message))
    if follows and fits:
        assert isinstance(found, PeerEnvelope), f"a good message was refused: {found}"
    else:
        assert found == "batch", f"entries {entries} in term {message.term} were accepted"


@PROPERTIES
@given(whole, st.builds(Identity, name, unsigned, st.sampled_from([FOUNDING, 0, 1]), unsigned, slot, st.just(NEWEST)))
def test_a_frame_for_another_recipient_is_rejected(frame: bytes, receiver: Identity) -> None:
    """The exception is an Introduction, which a member without a group accepts."""
    found = decode_or_reject(frame, receiver)
    may_join = isinstance(decode(frame, B).message, Introduction) and not receiver.group_number
    if not frames.same_cluster(A, receiver) and not may_join:
        assert found == "cluster", f"{receiver} took a frame of another group for its own"
    elif receiver.name != "b":
        assert found == "recipient", f"{receiver} took a frame for b"
    else:
        assert isinstance(found, PeerEnvelope), f"{receiver} refused its own frame: {found}"
