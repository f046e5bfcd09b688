"""The header of every frame, of members and of clients: its version, sender, recipient, length and checksum.

Layout, little endian::

    magic 3 | version 1 | crc32 4 | length 4 | kind 1 | sender's name length 1 | recipient's name length 1 | speaks 1
    slot 4 | fingerprint 8 | group number 8 | sender's incarnation 8 | recipient's incarnation 8 | term 8
    sender's name | recipient's name | what the kind of message has

`version` is that of the frame, at most the one in force in the group (`coord.wire.version`); `speaks` is the newest one
that the sender understands. Magic, version and speaks stay in these places in every future version. `length` is that of
the whole frame.

The recipient is named because ZeroMQ reconnects to any process that answers at an address (trap 48). A heartbeat
commits only what one follower is known to have in its log (trap 17), so no other follower may act on it.

What must not live here: messages (`coord.wire.peer_codec`, `coord.wire.client_codec`).
"""

from __future__ import annotations

import hashlib
import struct
import zlib
from collections.abc import Collection
from functools import lru_cache
from typing import NamedTuple

from coord.wire.version import NEWEST, OLDEST

MAGIC = b"crd"
#: For each version, the first bytes of a frame, and their crc, from which that of the whole frame is continued.
PREAMBLES = [MAGIC + bytes([version]) for version in range(256)]
PREAMBLE_CRCS = [zlib.crc32(preamble) for preamble in PREAMBLES]
CRC = struct.Struct("<I")
CRC_START = len(MAGIC) + 1
CRC_END = CRC_START + CRC.size
_LENGTH = struct.Struct("<I")
#: The start of a frame: magic and version, length, and the lengths of both names.
_START = struct.Struct("<4s4xIxBB")
#: What follows the length: the part of the header that all messages of one kind, way and term have in common.
_COMMON = struct.Struct("<BBBBIQQQQQ")
#: Offsets in a frame.
KIND_AT = CRC_END + _LENGTH.size
HEADER_BYTES = KIND_AT + _COMMON.size
_SENDER_LENGTH_AT, _RECIPIENT_AT = KIND_AT + 1, KIND_AT + 32
#: Headers remembered, since the same few come again and again: a group of twenty members has some two hundred.
HEADERS_KEPT = 1024
#: Longer frames are refused.
FRAME_BYTES_MAX = 128 << 20
#: Terms, indexes, rounds and times stay below this, so that one more still fits everywhere they are written.
NUMBER_LIMIT = 1 << 63

#: Why a frame was refused: every word `BadFrame.reason` can be.
REASONS = (
    "length",  # shorter, or longer, than it says
    "magic",  # not ours at all
    "version",  # ours, of a protocol version this member does not speak
    "checksum",  # damaged on the way
    "kind",  # no message of its version
    "sender",  # not a possible name or incarnation
    "cluster",  # another group's
    "recipient",  # for another member of the group
    "batch",  # a damaged batch, or batches that do not follow each other
    "field",  # a field out of its range, or not as `encode` writes it
)


class BadFrame(ValueError):
    """These bytes are no message for this member. `reason` is one of REASONS, for counting; the text says more.
    `stranger`: the sender, if it is of another group, takes this member for one of its own, and may be told so."""

    def __init__(self, reason: str, detail: str, stranger: Identity | None = None) -> None:
        assert reason in REASONS, reason
        super().__init__(f"{reason}: {detail}")
        self.reason = reason
        self.stranger = stranger


class Identity(NamedTuple):
    """Who a member is. The cluster id is `fingerprint` and `group_number` side by side: 128 bits."""

    name: str
    #: Random, minted when the data directory was formatted; never 0.
    incarnation: int
    #: 64 bits, the same for every member of the group from its founding on; see `fingerprint`.
    fingerprint: int
    #: Random, chosen by the group's first leader; 0 while this member has not yet learned it.
    group_number: int = 0
    #: Which of several groups in one process; 0 while a process has only one.
    slot: int = 0
    #: The newest protocol version its software speaks.
    speaks: int = NEWEST

    @property
    def cluster_id(self) -> str:
        return f"{self.fingerprint:016x}{self.group_number:016x}"

    def __str__(self) -> str:
        return f"{self.name}, incarnation {self.incarnation:016x}, cluster_id {self.cluster_id}"


class Header(NamedTuple):
    """What a frame says before its message. Whether that is true has not been checked yet."""

    version: int
    kind: int
    sender: Identity
    recipient: str
    recipient_incarnation: int
    term: int
    #: The offset of the message's own fields.
    body: int


def fingerprint(group: str, names: Collection[str]) -> int:
    """64 bits of the group's name and its founding members' names. Addresses are left out: they may change."""
    parts = [part.encode() for part in (group, *sorted(names))]
    framed = b"".join(len(part).to_bytes(4, "little") + part for part in parts)
    return int.from_bytes(hashlib.blake2b(framed, digest_size=8, person=b"coord group").digest(), "little")


def group_hash(group: str) -> int:
    """64 bits of the group's name alone: all that a process knows of the group before it has joined."""
    digest = hashlib.blake2b(group.encode(), digest_size=8, person=b"coord name").digest()
    return int.from_bytes(digest, "little")


def sender_name(frame: bytes) -> str:
    """The name of the sender as the frame gives it, without any check; "" if the frame is too short."""
    end = HEADER_BYTES + (frame[_SENDER_LENGTH_AT] if len(frame) >= HEADER_BYTES else 0)
    return frame[HEADER_BYTES:end].decode("latin-1")


def is_for_one(frame: bytes) -> bool:
    """Whether a frame that was decoded is for one data directory, and not for whichever has the recipient's name."""
    return any(frame[_RECIPIENT_AT : _RECIPIENT_AT + 8])


def same_cluster(one: Identity, other: Identity) -> bool:
    """Whether both are of one group. A group number not yet known fits any (trap 48)."""
    return (
        one.fingerprint == other.fingerprint
        and one.slot == other.slot
        and (one.group_number == other.group_number or not one.group_number or not other.group_number)
    )


def version_of(frame: bytes) -> int:
    """The version of the protocol in which a frame is written, once it is decoded."""
    return frame[len(MAGIC)]


def write_header(
    kind: int, sender: Identity, recipient: str, recipient_incarnation: int, term: int, body_bytes: int
) -> bytes:
    """The part of the header after the crc, for a body of `body_bytes` bytes."""
    common = common_header(kind, sender, recipient, recipient_incarnation, term)
    return _LENGTH.pack(KIND_AT + len(common) + body_bytes) + common


@lru_cache(HEADERS_KEPT)
def common_header(kind: int, sender: Identity, recipient: str, recipient_incarnation: int, term: int) -> bytes:
    """The header from the kind on: equal in all such messages of one sender to one recipient in a term."""
    fixed = _COMMON.pack(
        kind,
        len(sender.name),
        len(recipient),
        sender.speaks,
        sender.slot,
        sender.fingerprint,
        sender.group_number,
        sender.incarnation,
        recipient_incarnation,
        term,
    )
    return fixed + f"{sender.name}{recipient}".encode("ascii")


def read_header(frame: bytes, speaks: int) -> Header:
    """Read the header. BadFrame unless `frame` is whole and of a version up to `speaks`. The caller checks the crc."""
    size = len(frame)
    if not HEADER_BYTES <= size <= FRAME_BYTES_MAX:
        raise BadFrame("length", f"{size} bytes")
    preamble, length, sender_length, recipient_length = _START.unpack_from(frame)
    header = _read_common(preamble, frame[KIND_AT : HEADER_BYTES + sender_length + recipient_length], speaks)
    if length != size:
        raise BadFrame("length", f"{size} bytes that say they are {length}")
    return header


@lru_cache(HEADERS_KEPT)
def _read_common(preamble: bytes, common: bytes, speaks: int) -> Header:
    version = preamble[len(MAGIC)]
    if not OLDEST <= version <= speaks or preamble != PREAMBLES[version]:
        _refuse_preamble(preamble, speaks)
    (
        kind,
        sender_length,
        recipient_length,
        newest,
        slot,
        founding,
        group_number,
        incarnation,
        recipient_incarnation,
        term,
    ) = _COMMON.unpack_from(common)
    names = common[_COMMON.size :].decode("latin-1")
    sender = Identity(names[:sender_length], incarnation, founding, group_number, slot, newest)
    body = HEADER_BYTES + sender_length + recipient_length
    return Header(version, kind, sender, names[sender_length:], recipient_incarnation, term, body)


def _refuse_preamble(frame: bytes, newest: int) -> None:
    if frame[: len(MAGIC)] != MAGIC:
        raise BadFrame("magic", f"starts with {frame[: len(MAGIC)]!r}")
    speaks = f"{OLDEST} to {newest}" if newest > OLDEST else f"{OLDEST}"
    raise BadFrame("version", f"a frame of protocol version {frame[len(MAGIC)]}; this member speaks {speaks}")
