"""Frames between members round-trip, and invalid frames are rejected. `golden` tests their exact bytes."""

import random
import struct
from collections.abc import Iterator
from dataclasses import dataclass, replace
from typing import Any, get_args

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from coord._consensus.raft.batch import NOOP, Batch, encode_entry
from coord._consensus.raft.membership import (
    NAME_BYTES_MAX,
    MemberRecord,
    Membership,
    is_name,
    membership_of,
)
from coord._consensus.raft.messages import (
    Append,
    Heartbeat,
    Message,
    Propose,
    ReadResponse,
    SnapshotOffer,
    TransferRefused,
    Unknown,
)
from coord._consensus.wire import frame as frames
from coord._consensus.wire import peer_codec
from coord._consensus.wire.frame import BadFrame, Identity, fingerprint, names_incarnation, read_header, same_cluster
from coord._consensus.wire.frame_templates import header_key
from coord._consensus.wire.peer_codec import PeerEnvelope, decode, encode
from coord._consensus.wire.peer_messages import (
    AnyMessage,
    BootstrapMessage,
    ChangeRequest,
    ChangeResponse,
    HealthReport,
    Introduction,
    KeepaliveResponses,
    Keepalives,
    MemberAddress,
    MemberAlive,
    PaxosMessages,
    Referral,
    Seek,
    SeekResponse,
    SurveyReport,
)
from coord._consensus.wire.version import NEWEST, OLDEST
from pure.wire.samples import (
    FOUNDING,
    MESSAGES,
    META,
    SAMPLES,
    A,
    B,
    batch,
    names,
    sent,
    since,
    summed_again,
    u64,
)
from support.work import events


def refused(frame: bytes, receiver: Identity = B) -> str:
    """Assert that decoding `frame` raises `BadFrame`, and return the reason."""
    with pytest.raises(BadFrame) as caught:
        decode(frame, receiver)
    assert caught.value.reason in frames.REASONS
    assert str(caught.value).startswith(f"{caught.value.reason}: ")
    return caught.value.reason


def decode_or_reject(frame: bytes) -> PeerEnvelope | str:
    """Return the decoded frame, or the reason for its rejection. Any other exception propagates."""
    try:
        return decode(frame, B)
    except BadFrame as error:
        return error.reason


# ---------------------------------------------------------------------------------------------------------------------
# Round trips.


@settings.get_profile("properties")
@given(MESSAGES, names, names, st.integers(1, (1 << 64) - 1), u64, st.integers(0, (1 << 32) - 1))
def test_a_message_comes_back_as_it_was_sent(
    message: AnyMessage, name: str, recipient: str, incarnation: int, group_number: int, slot: int
) -> None:
    sender = Identity(name, incarnation, FOUNDING, group_number, slot)
    receiver = Identity(recipient, 7, FOUNDING, group_number, slot)
    for meant in (0, 7):
        envelope = decode(encode(sender, recipient, message, recipient_incarnation=meant, version=NEWEST), receiver)
        assert envelope.sender == sender
        assert type(envelope.message) is type(message)
        assert envelope.message == message


# ---------------------------------------------------------------------------------------------------------------------
# Versions.

#: The maximum protocol version of a future release.
NEXT = NEWEST + 1
NEXT_A, NEXT_B = A._replace(max_version=NEXT), B._replace(max_version=NEXT)


@given(MESSAGES, st.integers(NEWEST, 255), st.data())
def test_a_frame_uses_the_cluster_version_and_carries_the_senders_maximum(
    message: AnyMessage, max_version: int, data: st.DataObject
) -> None:
    version = data.draw(st.integers(since(message), max_version))
    frame = encode(A._replace(max_version=max_version), B.name, message, version=version)
    assert (frame[3], frame[15]) == (version, max_version)
    for newest in (version, 255):
        assert decode(frame, B._replace(max_version=newest)) == (A._replace(max_version=max_version), message)


@pytest.mark.parametrize("message", SAMPLES.values(), ids=SAMPLES)
def test_newer_software_talks_to_older_in_the_older_version(message: AnyMessage) -> None:
    """In both directions. The older member also learns that the newer one supports a higher version."""
    heard = decode(encode(NEXT_A, B.name, message, version=NEWEST), B)
    assert (heard.message, heard.sender.max_version) == (message, NEXT)
    heard = decode(encode(A, B.name, message, version=NEWEST), NEXT_B)
    assert (heard.message, heard.sender.max_version) == (message, NEWEST)


def test_an_unsupported_version_is_rejected_with_the_supported_range() -> None:
    frame = encode(NEXT_A, B.name, SAMPLES["heartbeat"], version=NEXT)
    with pytest.raises(
        BadFrame,
        match=rf"^version: the frame uses protocol version {NEXT}, but this member supports {OLDEST} to {NEWEST}$",
    ):
        decode(frame, B)
    with pytest.raises(BadFrame, match=rf"version {NEXT + 1}, but this member supports {OLDEST} to {NEXT}$"):
        decode(encode(A._replace(max_version=NEXT + 1), B.name, SAMPLES["heartbeat"], version=NEXT + 1), NEXT_B)
    zero = bytearray(sent(SAMPLES["heartbeat"]))
    zero[3] = 0
    assert refused(summed_again(zero)) == "version"


@pytest.mark.parametrize(("version", "max_version"), [(NEXT, NEWEST), (0, NEWEST), (1, 0)])
def test_a_sender_cannot_encode_a_version_that_it_does_not_support(version: int, max_version: int) -> None:
    with pytest.raises(ValueError, match="using protocol version"):
        encode(A._replace(max_version=max_version), "b", SAMPLES["heartbeat"], version=version)


def test_a_frame_above_its_senders_maximum_version_is_rejected() -> None:
    frame = bytearray(encode(NEXT_A, B.name, SAMPLES["heartbeat"], version=NEXT))
    for max_version in range(NEXT):
        frame[15] = max_version
        assert refused(summed_again(frame), NEXT_B) == "field"
    frame[15] = NEXT
    assert decode(summed_again(frame), NEXT_B).message == SAMPLES["heartbeat"]


@dataclass(slots=True)
class Novelty:
    """A message that a later version may add."""

    term: int
    number: int


def test_a_message_is_neither_sent_nor_accepted_before_its_version(monkeypatch: pytest.MonkeyPatch) -> None:
    kind = peer_codec._kind(200, Novelty, "N", since=NEXT)
    monkeypatch.setitem(peer_codec._KINDS, 200, kind)
    kinds: dict[Any, Any] = {Novelty: kind}
    monkeypatch.setattr(peer_codec, "_KIND_OF", peer_codec._KIND_OF | kinds)
    novelty: AnyMessage = Novelty(5, 7)
    with pytest.raises(ValueError, match=rf"Novelty from .* protocol version {NEWEST}\. .* added in version {NEXT}"):
        encode(NEXT_A, B.name, novelty, version=NEWEST)
    frame = encode(NEXT_A, B.name, novelty, version=NEXT)
    assert decode(frame, NEXT_B) == (NEXT_A, novelty)
    older = bytearray(frame)
    older[3] = NEWEST
    assert refused(summed_again(older), NEXT_B) == "kind"


#: Messages with a variable-length tail that is not counted as payload.
MAY_BE_LONGER = (
    *(SnapshotOffer, TransferRefused, Unknown, Introduction, MemberAlive, PaxosMessages, ChangeRequest, ChangeResponse),
    *(Keepalives, KeepaliveResponses, Seek, SeekResponse, BootstrapMessage, Referral, HealthReport, SurveyReport),
)
#: The maximum bytes that a frame adds to the batches, entries or snapshot data that it carries.
FRAME_OVERHEAD_BYTES = frames.HEADER_BYTES + 2 * NAME_BYTES_MAX + 64


@given(MESSAGES)
def test_the_overhead_of_a_frame_is_bounded(message: AnyMessage) -> None:
    carried = getattr(message, "batches", getattr(message, "entries", getattr(message, "data", b"")))
    blobs = [carried] if isinstance(carried, bytes) else [getattr(item, "data", item) for item in carried]
    overhead = len(encode(A._replace(name="n" * 253), "m" * 253, message, version=NEWEST)) - sum(map(len, blobs))
    if not isinstance(message, MAY_BE_LONGER):
        assert overhead <= FRAME_OVERHEAD_BYTES


def test_a_referral_holds_the_longest_name_and_address() -> None:
    referral = Referral(0, MemberAddress("n" * 253, "ipc:///with space/".ljust(peer_codec.TEXT_BYTES_MAX, "x")))
    assert decode(sent(referral), B).message == referral
    assert refused(summed_again(sent(referral) + b"x")) == "length"


@pytest.mark.parametrize(
    "tail", [b"", b"c", b" ipc://c", b"c~1 ipc://c", b"\xff ipc://c", b"c \xff", b"n" * 254 + b" x"]
)
def test_a_malformed_referral_is_rejected(tail: bytes) -> None:
    header = sent(Referral(0, MemberAddress("c", ""))).removesuffix(b"c ")
    assert refused(summed_again(header + tail)) == "field"


def test_every_message_has_a_kind_and_a_sample() -> None:
    assert {type(sample) for sample in SAMPLES.values()} == set(get_args(AnyMessage))
    assert {kind.build for kind in peer_codec._KINDS.values()} == set(get_args(AnyMessage))


def test_a_long_reason_is_cut_between_characters() -> None:
    envelope = decode(sent(Unknown(1, "ß" * 600)), B)
    assert envelope.message == Unknown(1, "ß" * (peer_codec.TEXT_BYTES_MAX // 2))
    envelope = decode(sent(Unknown(1, "x" + "ß" * 600)), B)
    assert envelope.message == Unknown(1, "x" + "ß" * (peer_codec.TEXT_BYTES_MAX // 2 - 1))


def test_a_field_out_of_range_fails_at_encoding() -> None:
    with pytest.raises(struct.error):
        sent(Heartbeat(-1, 0, 0))


# ---------------------------------------------------------------------------------------------------------------------
# Identities.


def test_a_fingerprint_depends_on_the_names_but_not_their_order() -> None:
    assert fingerprint("orders", {"c": "tcp://1", "a": "tcp://2", "b": "tcp://3"}) == FOUNDING
    others = {fingerprint("order", "abc"), fingerprint("orders", "ab"), fingerprint("ordersa", "bc"), FOUNDING}
    assert len(others) == 4
    assert all(0 <= value < 1 << 64 for value in others)


@pytest.mark.parametrize(
    ("name", "fits"),
    [
        *[("a", True), ("web-1.example:7400", True), ("n" * 253, True)],
        *[("", False), ("n" * 254, False), ("a b", False), ("a\n", False), ("ä", False), ("\x7f", False)],
    ],
)
def test_names(name: str, fits: bool) -> None:
    assert is_name(name) is fits


@pytest.mark.parametrize(
    ("other", "same"),
    [
        (B, True),
        (B._replace(group_number=0), True),
        (B._replace(group_number=1), False),
        (B._replace(fingerprint=1), False),
        (B._replace(slot=1), False),
    ],
)
def test_pitfall_48_a_frame_of_another_cluster_is_dropped_before_its_body_is_read(other: Identity, same: bool) -> None:
    assert same_cluster(A, other) is same_cluster(other, A) is same
    frame = sent(SAMPLES["heartbeat"], recipient=other)
    if same:
        assert decode(frame, other).sender == A
    else:
        assert refused(frame, other) == "cluster"
        broken = sent(SAMPLES["unknown"])[:-3] + b"\xff\xff\xff"
        assert refused(summed_again(broken), other) == "cluster"


def test_another_group_may_only_send_responses() -> None:
    """Only a peer that this member contacted knows its incarnation. A rejection is never answered, other frames are."""
    unknown_peer = A._replace(fingerprint=1)
    answer = encode(unknown_peer, "b", Unknown(5, "who?"), recipient_incarnation=B.incarnation)
    assert decode(answer, B) == PeerEnvelope(unknown_peer, Unknown(5, "who?"))
    assert names_incarnation(answer) and not names_incarnation(encode(unknown_peer, "b", Unknown(5, "who?")))
    for frame, told in (
        (encode(unknown_peer, "b", Unknown(5, "who?")), None),
        (encode(unknown_peer, "b", Unknown(5, "who?"), recipient_incarnation=1), None),
        (encode(unknown_peer, "b", SAMPLES["heartbeat"], recipient_incarnation=B.incarnation), unknown_peer),
    ):
        with pytest.raises(BadFrame, match="cluster") as caught:
            decode(frame, B)
        assert caught.value.unknown_peer == told


def test_a_frame_for_another_member_is_dropped() -> None:
    """If two members swap addresses, each must ignore heartbeats that vouch for the other's log (pitfall 17)."""
    assert refused(sent(SAMPLES["heartbeat"]), B._replace(name="c")) == "recipient"


def test_pitfall_46_a_frame_for_the_former_owner_of_a_name_is_dropped() -> None:
    frame = encode(A, "b", SAMPLES["heartbeat"], recipient_incarnation=B.incarnation)
    assert decode(frame, B).message == SAMPLES["heartbeat"]
    assert refused(frame, B._replace(incarnation=0x3333)) == "recipient"


@pytest.mark.parametrize("sender", [A._replace(name=""), A._replace(name="a b"), A._replace(incarnation=0)])
def test_an_invalid_sender_is_dropped(sender: Identity) -> None:
    assert refused(sent(SAMPLES["heartbeat"], sender)) == "sender"


def test_a_sender_of_non_ascii_name_is_dropped() -> None:
    frame = bytearray(sent(SAMPLES["heartbeat"]))
    frame[frames.HEADER_BYTES] = 0xFC
    assert refused(summed_again(frame)) == "sender"


# ---------------------------------------------------------------------------------------------------------------------
# Invalid frames.


@pytest.mark.parametrize("name", SAMPLES)
def test_every_truncation_and_extension_is_refused(name: str) -> None:
    frame = sent(SAMPLES[name])
    for length in range(len(frame)):
        assert refused(frame[:length]) == "length"
    assert refused(frame + b"\x00") == "length"


@pytest.mark.parametrize("name", SAMPLES)
def test_every_flipped_bit_is_refused(name: str) -> None:
    frame = sent(SAMPLES[name])
    reasons = set()
    for bit in range(8 * len(frame)):
        flipped = bytearray(frame)
        flipped[bit // 8] ^= 1 << bit % 8
        reasons.add(refused(bytes(flipped)))
    assert {"magic", "version", "length", "checksum"} <= reasons <= {"magic", "version", "length", "checksum", "batch"}


@pytest.mark.parametrize("name", SAMPLES)
def test_a_reader_accepts_what_decode_accepts(name: str) -> None:
    frame = sent(SAMPLES[name])
    reader = peer_codec.CachedDecoder(frame, B)
    assert (reader.sender, reader.read(frame)) == (A, SAMPLES[name])
    changed = [frame[:at] + bytes([frame[at] ^ bit]) + frame[at + 1 :] for at in range(len(frame)) for bit in (2, 128)]
    changed += [frame[:-1], frame + b"\0"]
    for other in (*changed, *map(summed_again, changed)):
        if header_key(other) == header_key(frame) and (message := reader.read(other)) is not None:
            assert decode(other, B) == (A, message)


@pytest.mark.parametrize("name", SAMPLES)
def test_wrong_bytes_under_a_right_checksum_never_raise_anything_else(name: str) -> None:
    """A buggy or malicious sender may set any byte to any value, with a correct length and CRC."""
    frame = sent(SAMPLES[name])
    kind = next(kind for kind in peer_codec._KINDS.values() if kind.build is type(SAMPLES[name]))
    covered = frames.HEADER_BYTES + 2 + kind.fixed.size if kind.tail and kind.tail.own_crc else None
    for position in range(len(frame)):
        for value in (0x00, 0x01, 0x02, 0x7F, 0x80, 0xC1, 0xDD, 0xFF):
            changed = bytearray(frame)
            changed[position] = value
            believed_or_refused(summed_again(changed, covered))
            believed_or_refused(summed_again(changed[: max(position, 12)], covered))


def believed_or_refused(frame: bytes) -> None:
    """Check that `frame` is rejected, or encodes to the same bytes again, which shows that no byte was ignored."""
    envelope = decode_or_reject(frame)
    if isinstance(envelope, str):
        return
    (meant,) = struct.unpack_from("<Q", frame, 44)
    to = "" if type(envelope.message) is Seek and not read_header(frame, NEWEST).recipient else "b"
    assert encode(envelope.sender, to, envelope.message, recipient_incarnation=meant, version=frame[3]) == frame


@given(st.binary(max_size=300))
def test_random_bytes_are_refused(noise: bytes) -> None:
    refused(noise)
    refused(sent(SAMPLES["probe"])[:8] + noise)


@given(st.sampled_from(sorted(SAMPLES)), st.integers(0, 255), st.binary(max_size=120))
def test_random_bodies_of_every_kind_never_raise_anything_else(name: str, kind: int, body: bytes) -> None:
    frame = bytearray(sent(SAMPLES[name])[: frames.HEADER_BYTES + 2] + body)
    frame[12] = kind
    believed_or_refused(summed_again(frame))
    frame[12] = 3
    believed_or_refused(summed_again(frame, frames.HEADER_BYTES + 2 + 32))


def test_an_unknown_kind_is_rejected() -> None:
    for kind in set(range(256)) - peer_codec._KINDS.keys():
        frame = bytearray(sent(SAMPLES["heartbeat"]))
        frame[12] = kind
        assert refused(summed_again(frame)) == "kind"


def test_a_flag_is_zero_or_one() -> None:
    frame = bytearray(sent(SAMPLES["vote response"]))
    frame[-1] = 2
    assert refused(summed_again(frame)) == "field"


@pytest.mark.parametrize(
    "message",
    [
        Heartbeat(frames.NUMBER_LIMIT, 1, 1),
        Heartbeat(1, frames.NUMBER_LIMIT, 1),
        ReadResponse(1, 1, (1 << 64) - 1),
        SnapshotOffer(2, 1, META),
        SnapshotOffer(5, 1, replace(META, index=frames.NUMBER_LIMIT)),
        SnapshotOffer(5, 1, replace(META, size=frames.NUMBER_LIMIT)),
        SnapshotOffer(5, 1, replace(META, time=frames.NUMBER_LIMIT)),
        SnapshotOffer(5, 1, replace(META, membership_index=91)),
        SnapshotOffer(5, 1, replace(META, membership=membership_of({"a b": "tcp://x"}))),
        SnapshotOffer(5, 1, replace(META, membership=Membership({"a": MemberRecord("tcp://x", -1)}))),
        SnapshotOffer(5, 1, replace(META, membership=Membership({}))),
        SnapshotOffer(
            5, 1, replace(META, membership=Membership({"b": MemberRecord("tcp://x"), "a": MemberRecord("tcp://y")}))
        ),
    ],
    ids=repr,
)
def test_a_field_out_of_range_is_refused(message: Message) -> None:
    assert refused(sent(message)) == "field"


def test_a_membership_is_bounded() -> None:
    members = {f"member-{number:05}": "tcp://10.0.0.1:7400" for number in range(1000)}
    assert refused(sent(SnapshotOffer(5, 1, replace(META, membership=membership_of(members))))) == "length"


@pytest.mark.parametrize(
    ("batches", "why"),
    [
        ([batch(12, b"x")], "a gap after the previous entry"),
        ([batch(10, b"x")], "an entry again"),
        ([batch(11, b"x"), batch(13, b"y")], "a gap between batches"),
        ([batch(11, b"x", term=2)], "an older term than the previous entry's"),
        ([batch(11, b"x", term=4), batch(12, b"y", term=3)], "a falling term"),
        ([batch(11, b"x", term=6)], "a newer term than the leader's"),
        ([batch(11, b"x", time=9), batch(12, b"y", time=8)], "a falling time"),
        ([batch(11, b"x", time=frames.NUMBER_LIMIT)], "a time out of range"),
    ],
    ids=lambda value: value if isinstance(value, str) else "",
)
def test_batches_that_do_not_follow_each_other_are_refused(batches: list[Batch], why: str) -> None:
    assert refused(sent(Append(5, 10, 3, 9, 21, batches))) == "batch", why


def test_an_append_that_passes_the_maximum_index_is_refused() -> None:
    at_end = Append(5, frames.NUMBER_LIMIT - 2, 3, 0, 0, [batch(frames.NUMBER_LIMIT - 1, b"x", b"y")])
    assert refused(sent(at_end)) == "batch"


def test_a_batch_cut_at_a_batch_boundary_is_refused_though_the_rest_is_whole() -> None:
    frame = sent(SAMPLES["append"])
    assert refused(frame[: -len(batch(14, b"", term=5, kind=NOOP).data)]) == "length"


# ---------------------------------------------------------------------------------------------------------------------
# Bounded work.


def hostile() -> Iterator[tuple[str, bytes]]:
    """Frames of up to 64 KiB, made to cost as much as they can."""
    rng = random.Random(7)
    room = 64_000
    yield "noise", rng.randbytes(room)
    yield "the right beginning, then noise", sent(SAMPLES["append"])[:8] + rng.randbytes(room)
    empty = encode_entry(b"")
    yield "entries of nothing", sent(Propose(5, 1, 0, [empty] * (room // len(empty))))
    yield "one batch of nothing", sent(Append(5, 0, 0, 0, 0, [batch(1, *[b""] * (room // 4 - 10))]))
    yield "batches of nothing", sent(Append(5, 0, 0, 0, 0, [batch(index, b"") for index in range(1, room // 40)]))
    body = sent(SnapshotOffer(5, 1, META))[: frames.HEADER_BYTES + 2 + 8 + 80]
    yield "a deep membership", summed_again(body + b"\x92\x00" + b"\x91" * 16_000)
    yield "a wide membership", summed_again(body + b"\x92\x00\xdc\x3e\x80" + b"\x90" * 16_000)
    yield "a membership that claims 4 GiB", summed_again(body + b"\x92\x00\xdd\xff\xff\xff\xff" + b"\x90" * 100)


@pytest.mark.parametrize(("name", "frame"), list(hostile()), ids=lambda value: value if isinstance(value, str) else "")
def test_the_work_for_a_hostile_frame_is_bounded(name: str, frame: bytes) -> None:
    """Decoding executes fewer than two lines per byte. Well-formed frames take the most."""
    assert events(lambda: decode_or_reject(frame)) < 2 * len(frame)
