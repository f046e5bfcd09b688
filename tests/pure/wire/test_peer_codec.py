"""Frames between members round-trip, and invalid frames are rejected. `golden` tests their exact bytes."""

from __future__ import annotations

import random
import struct
import zlib
from collections.abc import Iterator
from dataclasses import dataclass, replace
from typing import Any, get_args

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from coord._consensus.raft.batch import COMMANDS, KINDS, NOOP, Batch, encode_entry, make_batch
from coord._consensus.raft.bootstrap import BootstrapRecord
from coord._consensus.raft.membership import (
    ADD,
    CHANGES,
    NAME_BYTES_MAX,
    MemberChange,
    MemberRecord,
    Membership,
    is_name,
    membership_of,
    placeholder_of,
)
from coord._consensus.raft.messages import (
    Append,
    AppendResponse,
    Heartbeat,
    HeartbeatResponse,
    LeaderPersisted,
    Message,
    Propose,
    ProposeResponse,
    ReadRequest,
    ReadResponse,
    SnapshotChunk,
    SnapshotMeta,
    SnapshotOffer,
    SnapshotPull,
    TimeoutNow,
    TransferRefused,
    Unknown,
    VoteRequest,
    VoteResponse,
)
from coord._consensus.wire import frame as frames
from coord._consensus.wire import peer_codec
from coord._consensus.wire.frame import BadFrame, Identity, fingerprint, names_incarnation, read_header, same_cluster
from coord._consensus.wire.frame_templates import header_key
from coord._consensus.wire.peer_codec import PeerEnvelope, decode, encode
from coord._consensus.wire.peer_messages import (
    CONDITIONS,
    AnyMessage,
    BootstrapMessage,
    ChangeRequest,
    ChangeResponse,
    HealthReport,
    IndexedKeepaliveResponse,
    Introduction,
    Keepalive,
    KeepaliveResponse,
    KeepaliveResponses,
    Keepalives,
    Leave,
    MemberAddress,
    MemberAlive,
    MemberCondition,
    PaxosMessages,
    RecoveryProbe,
    RecoveryReport,
    Referral,
    Seek,
    SeekResponse,
    SurveyReport,
)
from coord._consensus.wire.version import NEWEST, OLDEST
from support.work import events

FOUNDING = fingerprint("orders", ["a", "b", "c"])
A = Identity("a", 0x1111, FOUNDING, 0x9999)
B = Identity("b", 0x2222, FOUNDING, 0x9999)


def batch(first: int, *payloads: bytes, term: int = 3, time: int = 1_000, kind: int = COMMANDS) -> Batch:
    return make_batch(kind, term, first, time, map(encode_entry, payloads), len(payloads))


META = SnapshotMeta(
    index=90,
    term=3,
    time=77_000,
    membership=Membership(
        {
            "a": MemberRecord("tcp://10.0.0.1:7400", 0x1111, protocol=1),
            "b": MemberRecord("ipc:///b", 0x2222, voter=False, leaving=True, protocol=2),
            "c": MemberRecord("ipc:///c", voter=False, promote=True),
        },
        0x9999,
        outgoing=("a", "b"),
        placeholders=("d 00000000000004d2",),
        protocol=1,
    ),
    membership_index=4,
    size=4096,
    sha256=bytes(range(32)),
    state_hash=(1 << 64) - 1,
)

#: One of each, with every field different from its default.
SAMPLES: dict[str, AnyMessage] = {
    "vote request": VoteRequest(5, 10, 4, pre=True, transfer=True, priority=-2),
    "vote response": VoteResponse(5, granted=True, pre=True),
    "append": Append(5, 10, 3, 9, 21, [batch(11, b"x", b"", b"yz"), batch(14, b"", term=5, time=2_000, kind=NOOP)]),
    "probe": Append(5, 10, 3, 9, 21),
    "append response": AppendResponse(5, True, 14, 21, hint_index=7, hint_term=2, disk_slow=True),
    "heartbeat": Heartbeat(5, 9, 22),
    "heartbeat response": HeartbeatResponse(5, 22, 14, disk_slow=True),
    "read request": ReadRequest(5, 33),
    "read response": ReadResponse(5, 33, 14),
    "propose": Propose(5, 0xABCD << 48, 6, [encode_entry(b"one"), encode_entry(b"")]),
    "propose response": ProposeResponse(5, 0xABCD << 48, 8, accepting=True),
    "timeout now": TimeoutNow(5, 14),
    "transfer refused": TransferRefused(5, "the disk is slow"),
    "snapshot offer": SnapshotOffer(5, 23, META),
    "snapshot pull": SnapshotPull(5, 90, 1024),
    "snapshot chunk": SnapshotChunk(5, 90, 1024, b"\x00\x01\x02"),
    "unknown": Unknown(5, "größer als gedacht"),
    "keepalive": Keepalive(5, 0xABCD << 48, 77),
    "keepalive response": KeepaliveResponse(5, 0xABCD << 48, 77, 123_000, alive=True),
    "indexed keepalive response": IndexedKeepaliveResponse(5, 0xABCD << 48, 77, 123_000, True, 93),
    "leader persisted": LeaderPersisted(5, 14),
    "keepalives": Keepalives(5, [(0xABCD << 48, 77), (1, 2)]),
    "keepalive responses": KeepaliveResponses(5, 123_000, [(0xABCD << 48, 77, True), (1, 2, False)]),
    "introduction": Introduction(0, 0xFEDC << 48, True, "tcp://host.example:7400"),
    "recovery probe": RecoveryProbe(0, 0xFEDC << 48, 7),
    "recovery report": RecoveryReport(0, 7, 6, 5, 93, 2, 0xABCD << 48, 1),
    "leave": Leave(0, 2),
    "paxos": PaxosMessages(0, b"\x92\x01\x90"),
    "member alive": MemberAlive(0, 0xABCD << 48, 4711, 241095, "f848228f-17be/4026531836 /srv/coord"),
    "change request": ChangeRequest(5, 9, MemberChange(ADD, "d", 12, "tcp://10.0.0.4:7400", learner=True, force=True)),
    "change response": ChangeResponse(5, 9, 13, again=True, reason="später"),
    "seek": Seek(0, 0xFEDC << 48, 2, 0xABCD << 48, 12, "tcp://10.0.0.4:7400"),
    "seek response": SeekResponse(0, 2, 1, "tcp://10.0.0.1:7400"),
    "founding": BootstrapMessage(
        0, BootstrapRecord((2, 7), (1, 9), Membership({"a": MemberRecord("ipc://a", 9)}, 5, protocol=2))
    ),
    "referral": Referral(0, MemberAddress("c", "tcp://10.0.0.3:7400")),
    "health_report": HealthReport(3, 8, 2, -1, (MemberCondition("a", "healthy", 0), MemberCondition("b", "disk", 90))),
    "survey_report": SurveyReport(0, 8, 77, 1_800_000_000, False, True, False, 9, 10, 50, [(5, 120, 78, 3, True)]),
}


def sent(message: AnyMessage, sender: Identity = A, recipient: Identity = B) -> bytes:
    return encode(sender, recipient.name, message, version=sender.max_version)


def since(message: AnyMessage) -> int:
    """The first version that has such a message."""
    return peer_codec._KIND_OF[type(message)].since


def refused(frame: bytes, receiver: Identity = B) -> str:
    """Why `frame` is refused; a failure of the test when it is not, or for anything but BadFrame."""
    with pytest.raises(BadFrame) as caught:
        decode(frame, receiver)
    assert caught.value.reason in frames.REASONS
    assert str(caught.value).startswith(f"{caught.value.reason}: ")
    return caught.value.reason


def decode_or_reject(frame: bytes) -> PeerEnvelope | str:
    """What is in `frame`, or why it is refused; any other exception passes through."""
    try:
        return decode(frame, B)
    except BadFrame as error:
        return error.reason


def summed_again(frame: bytes | bytearray, covered: int | None = None) -> bytes:
    """`frame` as a sender with a bug, not a bad line, would send it: length and crc right."""
    changed = bytearray(frame)
    struct.pack_into("<I", changed, 8, len(changed))
    struct.pack_into("<I", changed, 4, zlib.crc32(changed[8:covered], zlib.crc32(changed[:4])))
    return bytes(changed)


# ---------------------------------------------------------------------------------------------------------------------
# There and back.

names = st.text(st.characters(min_codepoint=0x21, max_codepoint=0x7D), min_size=1, max_size=253)
u64 = st.integers(0, (1 << 64) - 1)
number = st.integers(0, frames.NUMBER_LIMIT - 1)
term = st.integers(0, frames.NUMBER_LIMIT - 1)
texts = st.text(st.characters(exclude_categories=["Cs"]), max_size=128)


@st.composite
def appends(draw: st.DrawFn) -> Append:
    prev_index, prev_term = draw(st.integers(0, 1 << 62)), draw(st.integers(0, 1 << 40))
    next_index, now, in_term = prev_index + 1, 0, prev_term
    batches = []
    for payloads in draw(st.lists(st.lists(st.binary(max_size=20), min_size=1, max_size=4), max_size=4)):
        in_term += draw(st.integers(0, 3))
        now += draw(st.integers(0, 1 << 40))
        batches.append(batch(next_index, *payloads, term=in_term, time=now, kind=draw(st.sampled_from(KINDS))))
        next_index += len(payloads)
    return Append(in_term + draw(st.integers(0, 3)), prev_index, prev_term, draw(number), draw(number), batches)


@st.composite
def memberships(draw: st.DrawFn) -> Membership:
    """Any there can be, also in the middle of a change; with at least one voter."""
    spoken = st.integers(0, 255)
    voters = st.builds(MemberRecord, texts, u64, st.just(True), protocol=spoken)
    others = st.builds(MemberRecord, texts, u64, st.just(False), st.booleans(), protocol=spoken)
    leaving = st.builds(MemberRecord, texts, u64, st.just(False), leaving=st.just(True), protocol=spoken)
    members = draw(st.dictionaries(names, voters | others | leaving, max_size=5))
    members[draw(names)] = draw(voters)
    placeholders = draw(st.lists(st.builds(placeholder_of, names, u64), max_size=2, unique=True))
    outgoing = [name for name, record in members.items() if record.leaving]
    outgoing += draw(st.lists(st.builds(placeholder_of, names, u64), max_size=2, unique=True))
    return Membership(
        dict(sorted(members.items())), draw(u64), tuple(outgoing), tuple(placeholders), draw(st.integers(1, 255))
    )


@st.composite
def offers(draw: st.DrawFn) -> SnapshotOffer:
    index, made_in = draw(number), draw(term)
    meta = SnapshotMeta(
        index,
        made_in,
        draw(number),
        draw(memberships()),
        draw(st.integers(0, index)),
        draw(number),
        draw(st.binary(min_size=32, max_size=32)),
        draw(u64),
    )
    return SnapshotOffer(draw(st.integers(made_in, frames.NUMBER_LIMIT - 1)), draw(number), meta)


MESSAGES: st.SearchStrategy[AnyMessage] = st.one_of(
    st.builds(VoteRequest, term, number, number, st.booleans(), st.booleans(), st.integers(-(1 << 31), (1 << 31) - 1)),
    st.builds(VoteResponse, term, st.booleans(), st.booleans()),
    appends(),
    st.builds(AppendResponse, term, st.booleans(), number, number, number, number, st.booleans()),
    st.builds(Heartbeat, term, number, number),
    st.builds(LeaderPersisted, term, number),
    st.builds(RecoveryProbe, term, u64, number),
    st.builds(RecoveryReport, term, number, st.integers(0, 255), number, number, number, u64, number),
    st.builds(HeartbeatResponse, term, number, number, st.booleans()),
    st.builds(ReadRequest, term, number),
    st.builds(ReadResponse, term, number, number),
    st.builds(Propose, term, u64, number, st.lists(st.binary(max_size=20).map(encode_entry), max_size=5)),
    st.builds(ProposeResponse, term, u64, number, st.booleans()),
    st.builds(TimeoutNow, term, number),
    st.builds(TransferRefused, term, texts),
    offers(),
    st.builds(SnapshotPull, term, number, number),
    st.builds(SnapshotChunk, term, number, number, st.binary(max_size=100)),
    st.builds(Unknown, term, texts),
    st.builds(Keepalive, term, u64, number),
    st.builds(KeepaliveResponse, term, u64, number, number, st.booleans()),
    st.builds(IndexedKeepaliveResponse, term, u64, number, number, st.booleans(), number),
    st.builds(Keepalives, term, st.lists(st.tuples(u64, number), max_size=4)),
    st.builds(KeepaliveResponses, term, number, st.lists(st.tuples(u64, number, st.booleans()), max_size=4)),
    st.builds(Introduction, term, u64, st.booleans(), texts),
    st.builds(Referral, term, st.builds(MemberAddress, names, texts)),
    st.builds(
        SurveyReport,
        term,
        number,
        u64,
        number,
        st.booleans(),
        st.booleans(),
        st.booleans(),
        number,
        number,
        number,
        st.lists(st.tuples(u64, number, u64, st.integers(0, 255), st.booleans()), max_size=4),
    ),
    st.builds(
        HealthReport,
        term,
        number,
        number,
        st.integers(-50, 50),
        st.lists(st.builds(MemberCondition, names, st.sampled_from(CONDITIONS), st.integers(0, 9999)), max_size=4).map(
            tuple
        ),
    ),
    st.builds(Leave, term, st.integers(0, 255)),
    st.builds(PaxosMessages, term, st.binary(max_size=20)),
    st.builds(Seek, term, u64, number, u64, number, texts),
    st.builds(SeekResponse, term, number, st.integers(0, 255), texts),
    st.builds(BootstrapMessage, term, st.tuples(st.integers(0, 1 << 62), u64).map(BootstrapRecord)),
    st.builds(MemberAlive, term, u64, number, number, texts),
    st.builds(
        ChangeRequest,
        term,
        number,
        st.builds(MemberChange, st.sampled_from(CHANGES), names, number, texts, st.booleans(), st.booleans()),
    ),
    st.builds(ChangeResponse, term, number, number, st.booleans(), texts),
)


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

#: Of a release to come, which speaks one version more.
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
    """Both ways: the older reads what the newer says, learns that it speaks more, and is understood."""
    heard = decode(encode(NEXT_A, B.name, message, version=NEWEST), B)
    assert (heard.message, heard.sender.max_version) == (message, NEXT)
    heard = decode(encode(A, B.name, message, version=NEWEST), NEXT_B)
    assert (heard.message, heard.sender.max_version) == (message, NEWEST)


def test_a_version_that_is_not_spoken_is_refused_by_that_name() -> None:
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
def test_nothing_is_said_in_a_version_the_sender_does_not_speak(version: int, max_version: int) -> None:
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


#: What has a tail of its own.
MAY_BE_LONGER = (
    *(SnapshotOffer, TransferRefused, Unknown, Introduction, MemberAlive, PaxosMessages, ChangeRequest, ChangeResponse),
    *(Keepalives, KeepaliveResponses, Seek, SeekResponse, BootstrapMessage, Referral, HealthReport, SurveyReport),
)
#: The maximum bytes that a frame adds to the batches, entries or snapshot data that it carries.
FRAME_OVERHEAD_BYTES = frames.HEADER_BYTES + 2 * NAME_BYTES_MAX + 64


@given(MESSAGES)
def test_a_frame_adds_no_more_than_it_says(message: AnyMessage) -> None:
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


def test_a_field_out_of_range_is_refused_where_it_was_made() -> None:
    with pytest.raises(struct.error):
        sent(Heartbeat(-1, 0, 0))


# ---------------------------------------------------------------------------------------------------------------------
# Who is who.


def test_a_fingerprint_is_of_names_not_of_their_order() -> None:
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
    """Nobody else knows its incarnation. Such an answer is not answered itself; all else may be."""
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
    """Two members that swapped addresses: a heartbeat vouches for one follower's log (pitfall 17), and no other's."""
    assert refused(sent(SAMPLES["heartbeat"]), B._replace(name="c")) == "recipient"


def test_pitfall_46_a_frame_for_the_former_owner_of_a_name_is_dropped() -> None:
    frame = encode(A, "b", SAMPLES["heartbeat"], recipient_incarnation=B.incarnation)
    assert decode(frame, B).message == SAMPLES["heartbeat"]
    assert refused(frame, B._replace(incarnation=0x3333)) == "recipient"


@pytest.mark.parametrize("sender", [A._replace(name=""), A._replace(name="a b"), A._replace(incarnation=0)])
def test_a_sender_that_cannot_be_is_dropped(sender: Identity) -> None:
    assert refused(sent(SAMPLES["heartbeat"], sender)) == "sender"


def test_a_sender_of_non_ascii_name_is_dropped() -> None:
    frame = bytearray(sent(SAMPLES["heartbeat"]))
    frame[frames.HEADER_BYTES] = 0xFC
    assert refused(summed_again(frame)) == "sender"


# ---------------------------------------------------------------------------------------------------------------------
# What is not believed.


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
    """A sender with a bug, or with a grudge: any byte, any value, length and crc made to fit."""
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
    """Either a BadFrame, or a message that is encoded to the same bytes again: nothing was ignored."""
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


def test_an_unknown_kind_is_refused_by_that_name() -> None:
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


def test_an_index_that_could_not_be_counted_on_from_is_refused() -> None:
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
    """A few lines for each byte at most. Well-formed ones take most."""
    assert events(lambda: decode_or_reject(frame)) < 2 * len(frame)
