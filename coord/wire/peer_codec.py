"""Encodes and decodes the messages between members: one frame for each, every field checked before anything acts on it.

What must not live here: sockets, queues, or any decision about a well-formed message. The core decides whether the
sender is a member, and still the same one; this module first checks that it belongs to this group at all.

After the header (`coord.wire.frame`) come the fields of the message, fixed for each kind, and its tail, if the kind has
one. The crc covers everything but itself and an Append's batches: each batch carries its own crc, made once by the
leader and checked once by each follower, so the bytes are not summed twice.
"""

from __future__ import annotations

import struct
import zlib
from collections.abc import Callable
from dataclasses import dataclass, fields
from functools import lru_cache
from operator import attrgetter, itemgetter
from typing import Any, NamedTuple

import msgpack

from coord.raft.batch import DamagedBatch, read_batch
from coord.raft.founding import Pledge, read_pledge
from coord.raft.membership import ANY, CHANGES, NAME_BYTES_MAX, Change, Membership, read_membership
from coord.raft.membership import is_name as is_name
from coord.raft.messages import (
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
from coord.wire.frame import (
    CRC,
    CRC_END,
    CRC_START,
    HEADER_BYTES,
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
from coord.wire.peer_messages import (
    AnyMessage,
    ChangeRequest,
    ChangeResponse,
    Founding,
    IndexedKeepaliveResponse,
    Introduction,
    Keepalive,
    KeepaliveResponse,
    KeepaliveResponses,
    Keepalives,
    Leave,
    MemberAlive,
    PaxosMessages,
    RecoveryProbe,
    RecoveryReport,
    Seek,
    SeekResponse,
)
from coord.wire.version import OLDEST
from coord.wire.ways import Way, beginning_of

#: What a frame adds, at most, to the batches, entries or snapshot bytes it carries.
FRAME_OVERHEAD_BYTES = HEADER_BYTES + 2 * NAME_BYTES_MAX + 64
#: The longest text in a message, such as a reason; longer reasons are cut.
TEXT_BYTES_MAX = 512
#: About a hundred members. Bounds what a hostile frame can make msgpack build.
MEMBERSHIP_BYTES_MAX = 16 << 10


class Envelope(NamedTuple):
    """What `decode` found."""

    sender: Identity
    message: AnyMessage


# ---------------------------------------------------------------------------------------------------------------------
# Tails: what follows the fixed fields of some kinds. Writers return the pieces to join; readers are given the frame,
# the tail's offset and the fields read so far, and raise BadFrame or ValueError for anything `encode` does not write.


class _Tail:
    """The last field of a message, of variable length. This one is plain bytes."""

    #: Whether the tail's bytes carry their own crc.
    own_crc = False

    def write(self, value: Any) -> list[bytes]:
        return [value]

    def read(self, frame: bytes, offset: int, term: int, fixed: tuple[Any, ...]) -> Any:
        return frame[offset:]


class _Text(_Tail):
    def write(self, value: str) -> list[bytes]:
        encoded = value.encode(errors="replace")
        if len(encoded) > TEXT_BYTES_MAX:
            encoded = encoded[:TEXT_BYTES_MAX].decode(errors="ignore").encode()
        return [encoded]

    def read(self, frame: bytes, offset: int, term: int, fixed: tuple[Any, ...]) -> str:
        if len(frame) - offset > TEXT_BYTES_MAX:
            raise BadFrame("length", f"a text of {len(frame) - offset} bytes")
        return frame[offset:].decode()


class _Change(_Tail):
    """A change of the members, as msgpack."""

    def write(self, value: Change) -> list[bytes]:
        row = [value.kind, value.name, value.expected, value.address, value.learner, value.force]
        return [msgpack.packb(row)]

    def read(self, frame: bytes, offset: int, term: int, fixed: tuple[Any, ...]) -> Change:
        encoded = frame[offset:]
        if len(encoded) > TEXT_BYTES_MAX + NAME_BYTES_MAX:
            raise BadFrame("length", f"a change of {len(encoded)} bytes")
        try:
            row = msgpack.unpackb(encoded)
            kinds = [type(value) for value in row]
        except (ValueError, TypeError, msgpack.UnpackException) as error:
            raise BadFrame("field", f"a change that cannot be decoded: {error}") from error
        if kinds != [str, str, int, str, bool, bool] or row[0] not in CHANGES or not is_name(row[1]):
            raise BadFrame("field", f"no change: {row!r}")
        if not 0 <= row[2] < NUMBER_LIMIT or msgpack.packb(row) != encoded:
            raise BadFrame("field", f"a change that is not as it would be written: {row!r}")
        return Change(*row)


class _Pledge(_Tail):
    def write(self, value: Pledge) -> list[bytes]:
        return [value.encode()]

    def read(self, frame: bytes, offset: int, term: int, fixed: tuple[Any, ...]) -> Pledge:
        return read_pledge(frame[offset:])


class _Batches(_Tail):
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
                raise BadFrame("batch", f"{batch!r} of time {batch.time} after index {last}, term {last_term}")
            if batch.last >= NUMBER_LIMIT or batch.time >= NUMBER_LIMIT:
                raise BadFrame("batch", f"{batch!r} of time {batch.time} is out of range")
            last, last_term, last_time = batch.last, batch.term, batch.time
            offset += len(batch.data)
            batches.append(batch)
        return batches


class _Entries(_Tail):
    def write(self, value: list[bytes]) -> list[bytes]:
        return value

    def read(self, frame: bytes, offset: int, term: int, fixed: tuple[Any, ...]) -> list[bytes]:
        end, unpack_from, entries = len(frame), CRC.unpack_from, []
        while offset < end:
            stop = offset + 4 + unpack_from(frame, offset)[0] if offset + 4 <= end else end + 1
            if stop > end:
                raise BadFrame("field", "entries run past the end of the frame")
            entries.append(frame[offset:stop])
            offset = stop
        return entries


class _Rows(_Tail):
    """Rows, each of a session, a number, and perhaps a flag."""

    def __init__(self, row: str) -> None:
        self._row = struct.Struct(row)

    def write(self, value: Any) -> list[bytes]:
        pack = self._row.pack
        return [pack(*row) for row in value]

    def read(self, frame: bytes, offset: int, term: int, fixed: tuple[Any, ...]) -> Any:
        if (len(frame) - offset) % self._row.size:
            raise BadFrame("length", f"{len(frame) - offset} bytes of rows of {self._row.size}")
        rows = list(self._row.iter_unpack(memoryview(frame)[offset:]))
        if any(row[1] >= NUMBER_LIMIT for row in rows) or b"".join(self.write(rows)) != frame[offset:]:
            raise BadFrame("field", "a number out of range, or a flag that is none")
        return rows


class _Meta(_Tail):
    """Index, term, time, membership index, size, state hash | sha256 | the membership."""

    _FIXED = struct.Struct("<QQQQQQ32s")

    def write(self, value: SnapshotMeta) -> list[bytes]:
        numbers = (value.index, value.term, value.time, value.membership_index, value.size, value.state_hash)
        return [self._FIXED.pack(*numbers, value.sha256), value.membership.encode()]

    def read(self, frame: bytes, offset: int, term: int, fixed: tuple[Any, ...]) -> SnapshotMeta:
        if not self._FIXED.size < len(frame) - offset <= self._FIXED.size + MEMBERSHIP_BYTES_MAX:
            raise BadFrame("length", f"a snapshot's description of {len(frame) - offset} bytes")
        index, made_in, time, membership_index, size, state_hash, sha256 = self._FIXED.unpack_from(frame, offset)
        if max(index, made_in, time, size) >= NUMBER_LIMIT or made_in > term or not 0 <= membership_index <= index:
            raise BadFrame("field", f"a snapshot at index {index}, term {made_in}, membership of {membership_index}")
        membership = _read_membership(frame[offset + self._FIXED.size :])
        return SnapshotMeta(index, made_in, time, membership, membership_index, size, sha256, state_hash)


def _read_membership(encoded: bytes) -> Membership:
    membership = read_membership(encoded)
    # A copy in other bytes would not equal the other members' copies.
    if membership.encode() != encoded:
        raise BadFrame("field", f"a membership that is not as it would be written: {membership!r}")
    return membership


# ---------------------------------------------------------------------------------------------------------------------
# Kinds. A message's fields are, in order: term (in the header), the fixed ones, and the tail if there is one.


@dataclass(slots=True, frozen=True, eq=False, repr=False)
class _Kind:
    number: int
    build: Callable[..., AnyMessage]
    #: All of the message's fields, as one tuple.
    values: Callable[[Any], tuple[Any, ...]]
    fixed: struct.Struct
    #: Those of the fixed fields that are numbers below NUMBER_LIMIT.
    numbers: Callable[[tuple[Any, ...]], tuple[int, ...]]
    #: Whether some of them are flags. A flag has two encodings only, but struct takes any other byte for True.
    has_flags: bool
    tail: _Tail | None
    #: The first version that has it.
    since: int


def _kind(number: int, message: type[Any], formats: str, tail: _Tail | None = None, since: int = 1) -> _Kind:
    """`formats` has one letter for each fixed field: N, a number below NUMBER_LIMIT; others as in `struct`."""
    names = [field.name for field in fields(message)]
    assert len(names) == 1 + len(formats) + (tail is not None), message
    limited = [place for place, letter in enumerate(formats) if letter == "N"]
    numbers = itemgetter(*limited, limited[0]) if limited else _none
    fixed = struct.Struct("<" + formats.replace("N", "Q"))
    return _Kind(number, message, attrgetter(*names), fixed, numbers, "?" in formats, tail, since)


def _none(fixed: tuple[Any, ...]) -> tuple[int, ...]:
    """No field is a number that is limited."""
    return (0,)


#: Numbers are for ever: a new or changed message takes a new one, and says in `since` which version brought it.
_KINDS: dict[int, _Kind] = {
    kind.number: kind
    for kind in (
        _kind(1, VoteRequest, "NN??i"),
        _kind(2, VoteResponse, "??"),
        _kind(3, Append, "NNNN", _Batches()),
        _kind(4, AppendResponse, "?NNNN?"),
        _kind(5, Heartbeat, "NN"),
        _kind(6, HeartbeatResponse, "NN?"),
        _kind(7, ReadRequest, "N"),
        _kind(8, ReadResponse, "NN"),
        _kind(9, Propose, "QN", _Entries()),
        _kind(10, ProposeResponse, "QN?"),
        _kind(11, TimeoutNow, "N"),
        _kind(12, TransferRefused, "", _Text()),
        _kind(13, SnapshotOffer, "N", _Meta()),
        _kind(14, SnapshotPull, "NN"),
        _kind(15, SnapshotChunk, "NN", _Tail()),
        _kind(16, Unknown, "", _Text()),
        _kind(17, Keepalive, "QN"),
        _kind(18, KeepaliveResponse, "QNN?"),
        _kind(19, Introduction, "Q?", _Text()),
        _kind(21, Keepalives, "", _Rows("<QQ")),
        _kind(22, KeepaliveResponses, "N", _Rows("<QQ?")),
        _kind(23, ChangeRequest, "N", _Change()),
        _kind(24, ChangeResponse, "NN?", _Text()),
        _kind(25, MemberAlive, "QNN", _Text(), since=2),
        _kind(26, PaxosMessages, "", _Tail(), since=2),
        _kind(27, Seek, "QNQN", _Text(), since=2),
        _kind(28, SeekResponse, "NB", _Text(), since=2),
        _kind(29, Founding, "", _Pledge(), since=2),
        _kind(30, IndexedKeepaliveResponse, "QNN?N", since=3),
        _kind(31, LeaderPersisted, "N", since=3),
        _kind(100, RecoveryProbe, "QN", since=3),
        _kind(101, RecoveryReport, "NBNNNQN", since=3),
        _kind(110, Leave, "B", since=3),
    )
}
_KIND_OF: dict[Callable[..., AnyMessage], _Kind] = {kind.build: kind for kind in _KINDS.values()}


def number_of(message: type[AnyMessage]) -> int:
    """The number of that kind of message in a frame's header."""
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

    With `recipient_incarnation`, the frame is only for that one: a member that lost its disk and kept its name drops
    it. `version`: the one in force in the group. A batch's bytes are copied once, into the frame. Mistakes of the
    caller raise struct.error (a field out of range) or ValueError (a message or a version that may not be used yet).
    """
    kind = _KIND_OF[type(message)]
    way, tail = _way(kind, sender, recipient, recipient_incarnation, message.term, version), kind.tail
    if tail is None:
        return way.write(kind.fixed.pack(*kind.values(message)[1:]))
    _, *fixed, last = kind.values(message)
    if tail.own_crc:
        return way.write(kind.fixed.pack(*fixed), b"".join(tail.write(last)))
    return way.write(b"".join((kind.fixed.pack(*fixed), *tail.write(last))))


@lru_cache(HEADERS_KEPT)
def _way(kind: _Kind, sender: Identity, recipient: str, recipient_incarnation: int, term: int, version: int) -> Way:
    if not kind.since <= version <= sender.speaks:
        raise ValueError(f"{kind.build.__name__}, since {kind.since}, in version {version} from {sender!r}")
    return Way(version, common_header(kind.number, sender, recipient, recipient_incarnation, term))


def decode(frame: bytes, receiver: Identity) -> Envelope:
    """Return who sent `frame`, and what; BadFrame for anything that is not whole, in range, and meant for `receiver`.

    Never raises anything else, whatever the bytes, and does work in proportion to their number. The message shares
    nothing with `frame`.
    """
    header = read_header(frame, receiver.speaks)
    version, number, sender, _, _, term, body = header
    kind = _KINDS.get(number)
    _check_crc(frame, kind, version, body)
    if kind is None or kind.since > version:
        raise BadFrame("kind", f"no message {number} in version {version}")
    _check_header(header, receiver)
    return Envelope(sender, _read_message(frame, kind, body, term))


class Reader:
    """Decodes frames that have the same `beginning_of` as one that `decode` has accepted."""

    __slots__ = ("_end", "_kind", "_term", "_way", "sender")

    def __init__(self, accepted: bytes, receiver: Identity) -> None:
        header = read_header(accepted, receiver.speaks)
        self.sender, self._term = header.sender, header.term
        self._kind, self._way = _KINDS[header.kind], Way(header.version, beginning_of(accepted))
        #: The end of the fixed fields.
        self._end = header.body + self._kind.fixed.size

    def read(self, frame: bytes) -> AnyMessage | None:
        """Return the message, or None if the frame is damaged or of another version: `decode` must then be asked."""
        kind, size = self._kind, len(frame)
        if size < self._end or (size > self._end and kind.tail is None):
            return None
        if not self._way.is_whole(frame, self._end if kind.tail is None or kind.tail.own_crc else size):
            return None
        try:
            return _read_message(frame, kind, self._way.body, self._term)
        except BadFrame:
            return None


@lru_cache(HEADERS_KEPT)
def _check_header(header: Header, receiver: Identity) -> None:
    version, number, sender, recipient, recipient_incarnation, term, _ = header
    _check_parties(_KINDS[number], sender, recipient, recipient_incarnation, receiver)
    if sender.speaks < version or term >= NUMBER_LIMIT:
        raise BadFrame("field", f"term {term}, version {version} from one who speaks up to {sender.speaks}")


def _check_crc(frame: bytes, kind: _Kind | None, version: int, body: int) -> None:
    end = len(frame)
    if kind is not None:
        fixed_end = body + kind.fixed.size
        if end < fixed_end or (kind.tail is None and end > fixed_end):
            raise BadFrame("length", f"{end} bytes for message {kind.number}")
        if kind.tail is not None and kind.tail.own_crc:
            end = fixed_end
    if zlib.crc32(memoryview(frame)[CRC_END:end], PREAMBLE_CRCS[version]) != CRC.unpack_from(frame, CRC_START)[0]:
        raise BadFrame("checksum", "does not match")


def _check_parties(
    kind: _Kind, sender: Identity, recipient: str, recipient_incarnation: int, receiver: Identity
) -> None:
    """Check, before the body is read, that the frame is for us, and of our group or of a kind that any may send."""
    if not is_name(sender.name) or sender.incarnation == ANY:
        raise BadFrame("sender", f"{sender.name!r}, incarnation {sender.incarnation}")
    if kind.build in (Seek, RecoveryProbe) and not recipient and recipient_incarnation == ANY:
        return  # its sender knows only an address
    if not same_cluster(sender, receiver):
        if kind.build in (Unknown, SeekResponse, RecoveryReport, Founding):
            # The answer to a frame of ours: only its recipient knows our incarnation. It is not answered itself.
            admitted, stranger = recipient_incarnation == receiver.incarnation != ANY, None
        else:
            # A member that is of no founded group yet may be told that another group has taken it in.
            admitted = kind.build is Introduction and not receiver.group_number and sender.group_number != 0
            stranger = sender
        if not admitted:
            raise BadFrame("cluster", f"({sender}) does not belong to the group of ({receiver})", stranger)
    if recipient != receiver.name or recipient_incarnation not in (ANY, receiver.incarnation):
        raise BadFrame("recipient", f"for {recipient!r}, incarnation {recipient_incarnation:016x}; this is {receiver}")


def _read_message(frame: bytes, kind: _Kind, body: int, term: int) -> AnyMessage:
    fixed = kind.fixed.unpack_from(frame, body)
    tail_start = body + kind.fixed.size
    if fixed and max(kind.numbers(fixed)) >= NUMBER_LIMIT:
        raise BadFrame("field", f"{kind.build.__name__}{fixed}")
    if kind.has_flags and kind.fixed.pack(*fixed) != frame[body:tail_start]:
        raise BadFrame("field", f"{kind.build.__name__}{fixed}")
    if kind.tail is None:
        return kind.build(term, *fixed)
    try:
        return kind.build(term, *fixed, kind.tail.read(frame, tail_start, term, fixed))
    except BadFrame:
        raise
    except ValueError as error:
        raise BadFrame("field", str(error)) from error
