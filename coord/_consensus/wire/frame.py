"""The header shared by member and client frames: version, sender, recipient, length and checksum.

Layout, little endian::

    magic 3 | version 1 | crc32 4 | length 4 | kind 1 | sender's name length 1 | recipient's name length 1
    max_version 1 | slot 4 | fingerprint 8 | group number 8 | sender's incarnation 8 | recipient's incarnation 8
    term 8 | sender's name | recipient's name | the message's fields

`version` is the frame's protocol version, which never exceeds `Membership.frame_version`. `max_version` is the newest
version that the sender supports. The magic, `version` and `max_version` keep these positions in all future versions.
`length` covers the whole frame.

Frames name their recipient because ZeroMQ reconnects to any process that listens at an address (pitfall 48). A
heartbeat's commit index is only valid for one follower's log (pitfall 17), so no other follower may act on it.
"""

import hashlib
import struct
import zlib
from collections.abc import Collection
from functools import lru_cache
from typing import NamedTuple

from coord._consensus.wire.version import NEWEST, OLDEST

MAGIC = b"crd"
#: For each version, the first bytes of a frame and their CRC, which is the starting value for the frame's CRC.
PREAMBLES = [MAGIC + bytes([version]) for version in range(256)]
PREAMBLE_CRCS = [zlib.crc32(preamble) for preamble in PREAMBLES]
CRC = struct.Struct("<I")
CRC_START = len(MAGIC) + 1
CRC_END = CRC_START + CRC.size
_LENGTH = struct.Struct("<I")
#: The start of a frame: magic and version, length, and the lengths of both names.
_START = struct.Struct("<4s4xIxBB")
#: The header after the length. It is identical for all messages with the same kind, sender, recipient and term.
_COMMON = struct.Struct("<BBBBIQQQQQ")
#: Offsets in a frame.
KIND_AT = CRC_END + _LENGTH.size
HEADER_BYTES = KIND_AT + _COMMON.size
_SENDER_LENGTH_AT, _RECIPIENT_AT = KIND_AT + 1, KIND_AT + 32
#: The size of the header caches. The same headers recur constantly, and a group of twenty members uses about 200.
HEADERS_KEPT = 1024
#: Longer frames are rejected.
FRAME_BYTES_MAX = 128 << 20
#: Terms, indexes, rounds and times stay below this limit, so that incrementing them cannot overflow.
NUMBER_LIMIT = 1 << 63

#: The possible values of `BadFrame.reason`.
REASONS = (
    "length",  # the frame is too short or too long
    "magic",  # not a coord frame
    "version",  # a protocol version that this member does not support
    "checksum",  # corrupted in transit
    "kind",  # an unknown message kind for the frame's version
    "sender",  # an invalid name or incarnation
    "cluster",  # from another group
    "recipient",  # addressed to another member of the group
    "batch",  # a damaged batch, or batches that are not consecutive
    "field",  # a field that is out of range or not canonically encoded
)


class BadFrame(ValueError):
    """Raised when a frame is invalid or is not intended for this member.

    `reason` is one of REASONS and is used for counting. `unknown_peer` is set if the sender belongs to another group,
    has mistaken this member for one of its own, and may be notified of that.
    """

    def __init__(self, reason: str, detail: str, unknown_peer: Identity | None = None) -> None:
        assert reason in REASONS, reason
        super().__init__(f"{reason}: {detail}")
        self.reason = reason
        self.unknown_peer = unknown_peer


class Identity(NamedTuple):
    """A member's identity. The 128-bit cluster ID is `fingerprint` followed by `group_number`."""

    name: str
    #: A random number generated when the data directory was formatted; never 0.
    incarnation: int
    #: A 64-bit hash that is fixed at bootstrap and equal on all members; see `fingerprint`.
    fingerprint: int
    #: Random, chosen by the group's first leader; 0 while this member has not yet learned it.
    group_number: int = 0
    #: Distinguishes several groups in one process; 0 if the process has only one.
    slot: int = 0
    #: The newest protocol version that the member supports.
    max_version: int = NEWEST

    @property
    def cluster_id(self) -> str:
        return f"{self.fingerprint:016x}{self.group_number:016x}"

    def __str__(self) -> str:
        return f"{self.name}, incarnation {self.incarnation:016x}, cluster_id {self.cluster_id}"


def may_be_same_group(first: str, second: str) -> bool:
    """Compare two values of `cluster_id`. The group number in it is 0 until a new member has learned that number."""
    unknown = "0" * 16
    return first == second or (first[:16] == second[:16] and unknown in (first[16:], second[16:]))


class Header(NamedTuple):
    """A parsed frame header. Its contents are not validated yet."""

    version: int
    kind: int
    sender: Identity
    recipient: str
    recipient_incarnation: int
    term: int
    #: The offset of the message's own fields.
    body: int


def fingerprint(group: str, names: Collection[str]) -> int:
    """Return a 64-bit hash of the group's name and the names of its initial members. Addresses are omitted because they
    can change."""
    parts = [part.encode() for part in (group, *sorted(names))]
    framed = b"".join(len(part).to_bytes(4, "little") + part for part in parts)
    return int.from_bytes(hashlib.blake2b(framed, digest_size=8, person=b"coord group").digest(), "little")


def group_hash(group: str) -> int:
    """Return a 64-bit hash of the group's name. Before a process joins, it knows the group only by name."""
    digest = hashlib.blake2b(group.encode(), digest_size=8, person=b"coord name").digest()
    return int.from_bytes(digest, "little")


def sender_name(frame: bytes) -> str:
    """Return the sender's name in the header without validating it, or "" if the frame is too short."""
    end = HEADER_BYTES + (frame[_SENDER_LENGTH_AT] if len(frame) >= HEADER_BYTES else 0)
    return frame[HEADER_BYTES:end].decode("latin-1")


def names_incarnation(frame: bytes) -> bool:
    """Return whether a decoded frame is addressed to a specific incarnation, rather than only to a name."""
    return any(frame[_RECIPIENT_AT : _RECIPIENT_AT + 8])


def same_cluster(one: Identity, other: Identity) -> bool:
    """Return whether both identities belong to the same group. An unknown group number matches any group number
    (pitfall 48)."""
    return (
        one.fingerprint == other.fingerprint
        and one.slot == other.slot
        and (one.group_number == other.group_number or not one.group_number or not other.group_number)
    )


def version_of(frame: bytes) -> int:
    """Return the protocol version of a frame that was successfully decoded."""
    return frame[len(MAGIC)]


@lru_cache(HEADERS_KEPT)
def common_header(kind: int, sender: Identity, recipient: str, recipient_incarnation: int, term: int) -> bytes:
    """Encode the part of the header that starts at the kind field. This part is constant for a given kind, sender,
    recipient and term."""
    fixed = _COMMON.pack(
        kind,
        len(sender.name),
        len(recipient),
        sender.max_version,
        sender.slot,
        sender.fingerprint,
        sender.group_number,
        sender.incarnation,
        recipient_incarnation,
        term,
    )
    return fixed + f"{sender.name}{recipient}".encode("ascii")


def read_header(frame: bytes, max_version: int) -> Header:
    """Parse the header. Raises BadFrame for a wrong length or a version above `max_version`. Does not check the CRC."""
    size = len(frame)
    if not HEADER_BYTES <= size <= FRAME_BYTES_MAX:
        raise BadFrame("length", f"invalid frame size: {size} bytes")
    preamble, length, sender_length, recipient_length = _START.unpack_from(frame)
    header = _read_common(preamble, frame[KIND_AT : HEADER_BYTES + sender_length + recipient_length], max_version)
    if length != size:
        raise BadFrame("length", f"the frame has {size} bytes, but its header specifies {length}")
    return header


@lru_cache(HEADERS_KEPT)
def _read_common(preamble: bytes, common: bytes, max_version: int) -> Header:
    version = preamble[len(MAGIC)]
    if not OLDEST <= version <= max_version or preamble != PREAMBLES[version]:
        _refuse_preamble(preamble, max_version)
    (
        kind,
        sender_length,
        recipient_length,
        newest,
        slot,
        group_fingerprint,
        group_number,
        incarnation,
        recipient_incarnation,
        term,
    ) = _COMMON.unpack_from(common)
    names = common[_COMMON.size :].decode("latin-1")
    sender = Identity(names[:sender_length], incarnation, group_fingerprint, group_number, slot, newest)
    body = HEADER_BYTES + sender_length + recipient_length
    return Header(version, kind, sender, names[sender_length:], recipient_incarnation, term, body)


def _refuse_preamble(frame: bytes, newest: int) -> None:
    if frame[: len(MAGIC)] != MAGIC:
        raise BadFrame("magic", f"the frame starts with {frame[: len(MAGIC)]!r} instead of the magic number")
    supported = f"{OLDEST} to {newest}" if newest > OLDEST else f"{OLDEST}"
    raise BadFrame(
        "version", f"the frame uses protocol version {frame[len(MAGIC)]}, but this member supports {supported}"
    )
