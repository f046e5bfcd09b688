"""A sample of every message between members, and functions that encode or alter a frame."""

import struct
import zlib

from hypothesis import strategies as st

from coord._consensus.raft.batch import COMMANDS, KINDS, NOOP, Batch, encode_entry, make_batch
from coord._consensus.raft.bootstrap import BootstrapRecord
from coord._consensus.raft.membership import (
    ADD,
    CHANGES,
    MemberChange,
    MemberRecord,
    Membership,
    placeholder_of,
)
from coord._consensus.raft.messages import (
    Append,
    AppendResponse,
    Heartbeat,
    HeartbeatResponse,
    LeaderPersisted,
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
from coord._consensus.wire.frame import Identity, fingerprint
from coord._consensus.wire.peer_codec import encode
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


def summed_again(frame: bytes | bytearray, covered: int | None = None) -> bytes:
    """Return `frame` with a correct length and CRC, as a buggy sender would send it."""
    changed = bytearray(frame)
    struct.pack_into("<I", changed, 8, len(changed))
    struct.pack_into("<I", changed, 4, zlib.crc32(changed[8:covered], zlib.crc32(changed[:4])))
    return bytes(changed)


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
    """Generate any valid membership with at least one voter, including joint ones."""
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
