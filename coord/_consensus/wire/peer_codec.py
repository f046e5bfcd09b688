"""Encodes and decodes the messages between members. Each message is one frame, and every field is validated.

This module checks that the sender belongs to this group. The Raft core decides whether the sender is a current member
with the expected incarnation.

The header (`coord._consensus.wire.frame`) is followed by the kind's fixed fields and, for some kinds, a variable-length
tail. The CRC covers everything except itself and an Append's batches. Each batch has its own CRC, which the leader
computes once and each follower verifies once, so no bytes are checksummed twice.
"""

import struct
import zlib
from collections.abc import Callable
from dataclasses import dataclass, fields
from functools import lru_cache
from operator import attrgetter, itemgetter
from typing import Any, NamedTuple

import msgpack

from coord._consensus.raft.batch import DamagedBatch, read_batch
from coord._consensus.raft.bootstrap import BootstrapRecord, read_bootstrap_record
from coord._consensus.raft.membership import ANY, CHANGES, NAME_BYTES_MAX, MemberChange, Membership, read_membership
from coord._consensus.raft.membership import is_name as is_name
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
from coord._consensus.wire.frame import (
    CRC,
    CRC_END,
    CRC_START,
    HEADERS_KEPT,
    NUMBER_LIMIT,
    PREAMBLE_CRCS,
    BadFrame,
    Header,
    Identity,
    common_header,
    read_header,
    same_cluster,
)
from coord._consensus.wire.frame_templates import FrameTemplate, header_key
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
from coord._consensus.wire.version import OLDEST

#: The maximum size of a string in a message, such as a reason. Longer strings are truncated.
TEXT_BYTES_MAX = 512
#: Enough for about a hundred members. It limits the memory that msgpack allocates for a malicious frame.
MEMBERSHIP_BYTES_MAX = 16 << 10


class PeerEnvelope(NamedTuple):
    """A decoded message and its sender."""

    sender: Identity
    message: AnyMessage


# ---------------------------------------------------------------------------------------------------------------------
# Tails follow the fixed fields of some kinds. Writers return the pieces to join. Readers take the frame, the tail's
# offset and the fixed fields, and raise BadFrame or ValueError for anything that `encode` would not write.


class _Tail:
    """The variable-length last field of a message. The base class handles plain bytes."""

    #: Whether the tail's bytes carry their own crc.
    own_crc = False

    def write(self, value: Any) -> list[bytes]:
        return [value]

    def read(self, frame: bytes, offset: int, term: int, fixed: tuple[Any, ...]) -> Any:
        return frame[offset:]


class _TextTail(_Tail):
    def write(self, value: str) -> list[bytes]:
        encoded = value.encode(errors="replace")
        if len(encoded) > TEXT_BYTES_MAX:
            encoded = encoded[:TEXT_BYTES_MAX].decode(errors="ignore").encode()
        return [encoded]

    def read(self, frame: bytes, offset: int, term: int, fixed: tuple[Any, ...]) -> str:
        if len(frame) - offset > TEXT_BYTES_MAX:
            raise BadFrame("length", f"a string is too long ({len(frame) - offset} bytes)")
        return frame[offset:].decode()


class _MemberAddressTail(_Tail):
    """A member's name, a space, and its address. A name never contains a space."""

    _ADDRESS = _TextTail()

    def write(self, value: MemberAddress) -> list[bytes]:
        return [value.name.encode(), b" ", *self._ADDRESS.write(value.address)]

    def read(self, frame: bytes, offset: int, term: int, fixed: tuple[Any, ...]) -> MemberAddress:
        space = frame.find(b" ", offset, offset + NAME_BYTES_MAX + 1)
        if space < 0 or not is_name(name := frame[offset:space].decode()):
            raise BadFrame("field", "an address does not follow a valid member name")
        return MemberAddress(name, self._ADDRESS.read(frame, space + 1, term, fixed))


class _ConditionsTail(_Tail):
    """For each member: its condition, its silence, the length of its name, and the name."""

    _FIXED = struct.Struct("<BIB")

    def write(self, value: tuple[MemberCondition, ...]) -> list[bytes]:
        return [
            self._FIXED.pack(CONDITIONS.index(condition), silence, len(name)) + name.encode()
            for name, condition, silence in value
        ]

    def read(self, frame: bytes, offset: int, term: int, fixed: tuple[Any, ...]) -> tuple[MemberCondition, ...]:
        if len(frame) - offset > MEMBERSHIP_BYTES_MAX:
            raise BadFrame("length", f"a health report is too long ({len(frame) - offset} bytes)")
        members = []
        while offset + self._FIXED.size <= len(frame):
            condition, silence, length = self._FIXED.unpack_from(frame, offset)
            offset += self._FIXED.size + length
            if condition >= len(CONDITIONS) or not is_name(name := frame[offset - length : offset].decode()):
                raise BadFrame("field", "a health report has an invalid name or condition")
            members.append(MemberCondition(name, CONDITIONS[condition], silence))
        if offset != len(frame):
            raise BadFrame("length", "a health report ends within a row")
        return tuple(members)


class _ChangeTail(_Tail):
    """A membership change, encoded as msgpack."""

    def write(self, value: MemberChange) -> list[bytes]:
        row = [value.kind, value.name, value.expected, value.address, value.learner, value.force]
        return [msgpack.packb(row)]

    def read(self, frame: bytes, offset: int, term: int, fixed: tuple[Any, ...]) -> MemberChange:
        encoded = frame[offset:]
        if len(encoded) > TEXT_BYTES_MAX + NAME_BYTES_MAX:
            raise BadFrame("length", f"a membership change is too long ({len(encoded)} bytes)")
        try:
            row = msgpack.unpackb(encoded)
            kinds = [type(value) for value in row]
        except (ValueError, TypeError, msgpack.UnpackException) as error:
            raise BadFrame("field", f"cannot decode a membership change: {error}") from error
        if kinds != [str, str, int, str, bool, bool] or row[0] not in CHANGES or not is_name(row[1]):
            raise BadFrame("field", f"invalid membership change: {row!r}")
        if not 0 <= row[2] < NUMBER_LIMIT or msgpack.packb(row) != encoded:
            raise BadFrame("field", f"a membership change is out of range or not canonically encoded: {row!r}")
        return MemberChange(*row)


class _BootstrapRecordTail(_Tail):
    def write(self, value: BootstrapRecord) -> list[bytes]:
        return [value.encode()]

    def read(self, frame: bytes, offset: int, term: int, fixed: tuple[Any, ...]) -> BootstrapRecord:
        return read_bootstrap_record(frame[offset:])


class _BatchesTail(_Tail):
    own_crc = True

    def write(self, value: Any) -> list[bytes]:
        return [batch.data for batch in value]

    def read(self, frame: bytes, offset: int, term: int, fixed: tuple[Any, ...]) -> Any:
        last, last_term, last_time = fixed[0], fixed[1], 0
        view, end, batches = memoryview(frame), len(frame), []
        while offset < end:
            try:
                batch = read_batch(view, offset)
            except DamagedBatch as error:
                raise BadFrame("batch", str(error)) from error
            if batch.first != last + 1 or not last_term <= batch.term <= term or batch.time < last_time:
                raise BadFrame("batch", f"{batch!r} at time {batch.time} cannot follow index {last}, term {last_term}")
            if batch.last >= NUMBER_LIMIT or batch.time >= NUMBER_LIMIT:
                raise BadFrame("batch", f"{batch!r} at time {batch.time} is out of range")
            last, last_term, last_time = batch.last, batch.term, batch.time
            offset += len(batch.data)
            batches.append(batch)
        return batches


class _EntriesTail(_Tail):
    def write(self, value: list[bytes]) -> list[bytes]:
        return value

    def read(self, frame: bytes, offset: int, term: int, fixed: tuple[Any, ...]) -> list[bytes]:
        end, unpack_from, entries = len(frame), CRC.unpack_from, []
        while offset < end:
            stop = offset + 4 + unpack_from(frame, offset)[0] if offset + 4 <= end else end + 1
            if stop > end:
                raise BadFrame("field", "the entries extend past the end of the frame")
            entries.append(frame[offset:stop])
            offset = stop
        return entries


class _RowsTail(_Tail):
    """A list of rows, each of which starts with an id and a number."""

    def __init__(self, row: str) -> None:
        self._row = struct.Struct(row)

    def write(self, value: Any) -> list[bytes]:
        pack = self._row.pack
        return [pack(*row) for row in value]

    def read(self, frame: bytes, offset: int, term: int, fixed: tuple[Any, ...]) -> Any:
        if (len(frame) - offset) % self._row.size:
            raise BadFrame("length", f"{len(frame) - offset} bytes is not a multiple of the row size, {self._row.size}")
        rows = list(self._row.iter_unpack(memoryview(frame)[offset:]))
        if any(row[1] >= NUMBER_LIMIT for row in rows) or b"".join(self.write(rows)) != frame[offset:]:
            raise BadFrame("field", "a row has an out-of-range number or an invalid flag")
        return rows


class _SnapshotMetaTail(_Tail):
    """Snapshot metadata: index, term, time, membership index, size, state hash, SHA-256, and the membership."""

    _FIXED = struct.Struct("<QQQQQQ32s")

    def write(self, value: SnapshotMeta) -> list[bytes]:
        numbers = (value.index, value.term, value.time, value.membership_index, value.size, value.state_hash)
        return [self._FIXED.pack(*numbers, value.sha256), value.membership.encode()]

    def read(self, frame: bytes, offset: int, term: int, fixed: tuple[Any, ...]) -> SnapshotMeta:
        if not self._FIXED.size < len(frame) - offset <= self._FIXED.size + MEMBERSHIP_BYTES_MAX:
            raise BadFrame("length", f"invalid size for snapshot metadata: {len(frame) - offset} bytes")
        index, made_in, time, membership_index, size, state_hash, sha256 = self._FIXED.unpack_from(frame, offset)
        if max(index, made_in, time, size) >= NUMBER_LIMIT or made_in > term or not 0 <= membership_index <= index:
            raise BadFrame(
                "field", f"invalid snapshot at index {index}, term {made_in}, membership index {membership_index}"
            )
        membership = _read_membership(frame[offset + self._FIXED.size :])
        return SnapshotMeta(index, made_in, time, membership, membership_index, size, sha256, state_hash)


def _read_membership(encoded: bytes) -> Membership:
    membership = read_membership(encoded)
    # Require the canonical encoding, so that all members store identical bytes.
    if membership.encode() != encoded:
        raise BadFrame("field", f"a membership is not canonically encoded: {membership!r}")
    return membership


# ---------------------------------------------------------------------------------------------------------------------
# Kinds. A message's fields are, in order: term (in the header), the fixed ones, and the tail if there is one.


@dataclass(slots=True, frozen=True, eq=False, repr=False)
class _PeerKind:
    number: int
    build: Callable[..., AnyMessage]
    #: All of the message's fields, as one tuple.
    values: Callable[[Any], tuple[Any, ...]]
    fixed: struct.Struct
    #: Selects the fixed fields that must be below NUMBER_LIMIT.
    numbers: Callable[[tuple[Any, ...]], tuple[int, ...]]
    #: Whether any fixed field is a flag. Only 0 and 1 are valid, but struct decodes any nonzero byte as True.
    has_flags: bool
    tail: _Tail | None
    #: The protocol version that added this kind.
    since: int


def _kind(number: int, message: type[Any], formats: str, tail: _Tail | None = None, since: int = 1) -> _PeerKind:
    """Define a message kind. `formats` has one `struct` code per fixed field, or N for a number below NUMBER_LIMIT."""
    names = [field.name for field in fields(message)]
    assert len(names) == 1 + len(formats) + (tail is not None), message
    limited = [place for place, letter in enumerate(formats) if letter == "N"]
    numbers = itemgetter(*limited, limited[0]) if limited else _none
    fixed = struct.Struct("<" + formats.replace("N", "Q"))
    return _PeerKind(number, message, attrgetter(*names), fixed, numbers, "?" in formats, tail, since)


def _none(fixed: tuple[Any, ...]) -> tuple[int, ...]:
    """Return a dummy value that passes the range check, for message kinds that have no range-checked fields."""
    return (0,)


#: Kind numbers are permanent. A new or changed message gets a new number, and `since` is the version that added it.
#: The numbers 32 to 95 belong to `coord._consensus.wire.client_codec`.
_KINDS: dict[int, _PeerKind] = {
    kind.number: kind
    for kind in (
        _kind(1, VoteRequest, "NN??i"),
        _kind(2, VoteResponse, "??"),
        _kind(3, Append, "NNNN", _BatchesTail()),
        _kind(4, AppendResponse, "?NNNN?"),
        _kind(5, Heartbeat, "NN"),
        _kind(6, HeartbeatResponse, "NN?"),
        _kind(7, ReadRequest, "N"),
        _kind(8, ReadResponse, "NN"),
        _kind(9, Propose, "QN", _EntriesTail()),
        _kind(10, ProposeResponse, "QN?"),
        _kind(11, TimeoutNow, "N"),
        _kind(12, TransferRefused, "", _TextTail()),
        _kind(13, SnapshotOffer, "N", _SnapshotMetaTail()),
        _kind(14, SnapshotPull, "NN"),
        _kind(15, SnapshotChunk, "NN", _Tail()),
        _kind(16, Unknown, "", _TextTail()),
        _kind(17, Keepalive, "QN"),
        _kind(18, KeepaliveResponse, "QNN?"),
        _kind(19, Introduction, "Q?", _TextTail()),
        _kind(21, Keepalives, "", _RowsTail("<QQ")),
        _kind(22, KeepaliveResponses, "N", _RowsTail("<QQ?")),
        _kind(23, ChangeRequest, "N", _ChangeTail()),
        _kind(24, ChangeResponse, "NN?", _TextTail()),
        _kind(25, MemberAlive, "QNN", _TextTail(), since=2),
        _kind(26, PaxosMessages, "", _Tail(), since=2),
        _kind(27, Seek, "QNQN", _TextTail(), since=2),
        _kind(28, SeekResponse, "NB", _TextTail(), since=2),
        _kind(29, BootstrapMessage, "", _BootstrapRecordTail(), since=2),
        _kind(30, IndexedKeepaliveResponse, "QNN?N", since=3),
        _kind(31, LeaderPersisted, "N", since=3),
        _kind(100, RecoveryProbe, "QN", since=3),
        _kind(101, RecoveryReport, "NBNNNQN", since=3),
        _kind(110, Leave, "B", since=3),
        _kind(111, Referral, "", _MemberAddressTail(), since=5),
        _kind(112, HealthReport, "NNi", _ConditionsTail()),  # sent only on request, so it needs no version
        _kind(113, SurveyReport, "NQq???NNN", _RowsTail("<QQQB?")),  # likewise
    )
}
_KIND_OF: dict[Callable[..., AnyMessage], _PeerKind] = {kind.build: kind for kind in _KINDS.values()}


def number_of(message: type[AnyMessage]) -> int:
    """Return the number that identifies this message type in a frame's header."""
    return _KIND_OF[message].number


# ---------------------------------------------------------------------------------------------------------------------
# Frames.


def encode(
    sender: Identity,
    recipient: str,
    message: AnyMessage,
    *,
    recipient_incarnation: int = ANY,
    version: int = OLDEST,
) -> bytes:
    """Return the frame that carries `message` from `sender` to the member named `recipient`.

    With `recipient_incarnation`, only that incarnation accepts the frame, so a member that lost its disk but kept its
    name drops it. `version` is the cluster protocol version. A batch's bytes are copied once, into the frame. Raises
    struct.error if a field is out of range, and ValueError if the message or version cannot be used yet.
    """
    kind = _KIND_OF[type(message)]
    template, tail = _template(kind, sender, recipient, recipient_incarnation, message.term, version), kind.tail
    if tail is None:
        return template.write(kind.fixed.pack(*kind.values(message)[1:]))
    _, *fixed, last = kind.values(message)
    if tail.own_crc:
        return template.write(kind.fixed.pack(*fixed), b"".join(tail.write(last)))
    return template.write(b"".join((kind.fixed.pack(*fixed), *tail.write(last))))


@lru_cache(HEADERS_KEPT)
def _template(
    kind: _PeerKind, sender: Identity, recipient: str, recipient_incarnation: int, term: int, version: int
) -> FrameTemplate:
    if not kind.since <= version <= sender.max_version:
        raise ValueError(
            f"Cannot send {kind.build.__name__} from {sender!r} using protocol version {version}. "
            f"This message was added in version {kind.since}."
        )
    return FrameTemplate(version, common_header(kind.number, sender, recipient, recipient_incarnation, term))


def decode(frame: bytes, receiver: Identity) -> PeerEnvelope:
    """Decode `frame` and return its sender and message. The message shares no memory with `frame`.

    Raises BadFrame, and never another error, if the frame is damaged, invalid or not addressed to `receiver`. The time
    taken is linear in the frame's size.
    """
    header = read_header(frame, receiver.max_version)
    version, number, sender, _, _, term, body = header
    kind = _KINDS.get(number)
    _check_crc(frame, kind, version, body)
    if kind is None or kind.since > version:
        raise BadFrame("kind", f"message kind {number} does not exist in version {version}")
    _check_header(header, receiver)
    return PeerEnvelope(sender, _read_message(frame, kind, body, term))


class CachedDecoder:
    """A fast decoder for frames with a known header. It is created from a frame that `decode` has accepted."""

    __slots__ = ("_end", "_kind", "_term", "_template", "sender")

    def __init__(self, accepted: bytes, receiver: Identity) -> None:
        header = read_header(accepted, receiver.max_version)
        self.sender, self._term = header.sender, header.term
        self._kind, self._template = _KINDS[header.kind], FrameTemplate(header.version, header_key(accepted))
        #: The end of the fixed fields.
        self._end = header.body + self._kind.fixed.size

    def read(self, frame: bytes) -> AnyMessage | None:
        """Return the decoded message, or None if the frame is damaged or has a different version. In that case, fall
        back to `decode`."""
        kind, size = self._kind, len(frame)
        if size < self._end or (size > self._end and kind.tail is None):
            return None
        if not self._template.is_intact(frame, self._end if kind.tail is None or kind.tail.own_crc else size):
            return None
        try:
            return _read_message(frame, kind, self._template.body, self._term)
        except BadFrame:
            return None


@lru_cache(HEADERS_KEPT)
def _check_header(header: Header, receiver: Identity) -> None:
    version, number, sender, recipient, recipient_incarnation, term, _ = header
    _check_parties(_KINDS[number], sender, recipient, recipient_incarnation, receiver)
    if sender.max_version < version or term >= NUMBER_LIMIT:
        raise BadFrame(
            "field", f"invalid term {term} or version {version} (the sender's newest version is {sender.max_version})"
        )


def _check_crc(frame: bytes, kind: _PeerKind | None, version: int, body: int) -> None:
    end = len(frame)
    if kind is not None:
        fixed_end = body + kind.fixed.size
        if end < fixed_end or (kind.tail is None and end > fixed_end):
            raise BadFrame("length", f"invalid size for a message of kind {kind.number}: {end} bytes")
        if kind.tail is not None and kind.tail.own_crc:
            end = fixed_end
    if zlib.crc32(memoryview(frame)[CRC_END:end], PREAMBLE_CRCS[version]) != CRC.unpack_from(frame, CRC_START)[0]:
        raise BadFrame("checksum", "the checksum does not match the frame's contents")


def _check_parties(
    kind: _PeerKind, sender: Identity, recipient: str, recipient_incarnation: int, receiver: Identity
) -> None:
    """Check that the frame is addressed to `receiver` and comes from the same group. Some message kinds may come from
    other groups."""
    if not is_name(sender.name) or sender.incarnation == ANY:
        raise BadFrame("sender", f"invalid sender name {sender.name!r} or incarnation {sender.incarnation}")
    if kind.build in (Seek, RecoveryProbe) and not recipient and recipient_incarnation == ANY:
        return  # its sender knows only an address
    if not same_cluster(sender, receiver):
        if kind.build in (Unknown, SeekResponse, RecoveryReport, BootstrapMessage):
            # Accept a response to our own frame: only its recipient knows our incarnation. Never answer a response.
            admitted, unknown_peer = recipient_incarnation == receiver.incarnation != ANY, None
        else:
            # A member that is not in a bootstrapped group yet may be notified that another group has admitted it.
            admitted = kind.build is Introduction and not receiver.group_number and sender.group_number != 0
            unknown_peer = sender
        if not admitted:
            raise BadFrame(
                "cluster", f"the sender ({sender}) is not in the receiver's group ({receiver})", unknown_peer
            )
    if recipient != receiver.name or recipient_incarnation not in (ANY, receiver.incarnation):
        raise BadFrame(
            "recipient",
            f"the frame is addressed to {recipient!r}, incarnation {recipient_incarnation:016x}, "
            f"but was received by {receiver}",
        )


def _read_message(frame: bytes, kind: _PeerKind, body: int, term: int) -> AnyMessage:
    fixed = kind.fixed.unpack_from(frame, body)
    tail_start = body + kind.fixed.size
    if fixed and max(kind.numbers(fixed)) >= NUMBER_LIMIT:
        raise BadFrame("field", f"a number is out of range in {kind.build.__name__}{fixed}")
    if kind.has_flags and kind.fixed.pack(*fixed) != frame[body:tail_start]:
        raise BadFrame("field", f"a flag is invalid in {kind.build.__name__}{fixed}")
    if kind.tail is None:
        return kind.build(term, *fixed)
    try:
        return kind.build(term, *fixed, kind.tail.read(frame, tail_start, term, fixed))
    except BadFrame:
        raise
    except ValueError as error:
        raise BadFrame("field", str(error)) from error
