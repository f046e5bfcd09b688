"""Defines `Batch`, a run of consecutive log entries that belong to one term and are encoded together.

The log, replication and storage all work in whole batches. A leader builds a batch from entries that its callers
encoded. The same bytes are then written to its disk, sent to every follower, written to their disks, and sent to any
follower that catches up later. No code inspects individual entries between proposal and apply.

Layout, little endian::

    crc32 4 | body length 4 | kind 1 | zero 3 | count 4 | term 8 | first index 8 | cluster time 8 | body

The CRC covers everything after the CRC field. The body has `count` entries, each a 4-byte length and a payload.
"""

import struct
import zlib
from collections.abc import Iterable, Iterator

#: Entry kinds. All entries in a batch have the same kind.
COMMANDS, NOOP, MEMBERSHIP = 0, 1, 2
KINDS = (COMMANDS, NOOP, MEMBERSHIP)

_HEADER = struct.Struct("<IIB3xIQQQ")
_LENGTH = struct.Struct("<I")
HEADER_BYTES = _HEADER.size
ENTRY_OVERHEAD_BYTES = _LENGTH.size
#: A header that declares a longer body is rejected, even if its CRC is valid.
BATCH_BYTES_MAX = 64 << 20


class DamagedBatch(ValueError):
    """Raised when bytes cannot be decoded as a complete, valid batch."""


def encode_entry(payload: bytes) -> bytes:
    """Return `payload` with the length prefix that it has in a batch body."""
    return _LENGTH.pack(len(payload)) + payload


class Batch:
    """An immutable sequence of `count` entries from one term, with log indexes `first` to `last`.

    Invariant: each (index, term) belongs to the same batch on every member. A leader never regroups entries after
    appending them, so logs always share whole batches and are truncated only at batch boundaries.
    """

    __slots__ = ("data", "first", "kind", "last", "term", "time")

    def __init__(self, kind: int, term: int, first: int, count: int, time: int, data: bytes) -> None:
        assert count > 0
        self.kind = kind
        self.term = term
        self.first = first
        self.last = first + count - 1
        #: Cluster time in nanoseconds at which the leader created the batch. It never decreases along the log.
        self.time = time
        #: The whole encoding, header included.
        self.data = data

    def __repr__(self) -> str:
        return f"Batch({self.first}-{self.last} t{self.term} kind{self.kind} {len(self.data)}B)"

    def __eq__(self, other: object) -> bool:
        return isinstance(other, Batch) and self.data == other.data

    def __hash__(self) -> int:
        return hash(self.data)

    @property
    def count(self) -> int:
        return self.last - self.first + 1

    def payloads(self) -> Iterator[bytes]:
        """Return an iterator over the entry payloads, in order."""
        if self.last == self.first:
            return iter((self.data[HEADER_BYTES + ENTRY_OVERHEAD_BYTES :],))
        data, offset, found = self.data, HEADER_BYTES, []
        for _ in range(self.count):
            start = offset + ENTRY_OVERHEAD_BYTES
            offset = start + _LENGTH.unpack_from(data, offset)[0]
            found.append(data[start:offset])
        return iter(found)


def make_batch(kind: int, term: int, first: int, time: int, entries: Iterable[bytes], count: int) -> Batch:
    """Build a batch from `count` entries that were encoded with `encode_entry`."""
    body = b"".join(entries)
    rest = _HEADER.pack(0, len(body), kind, count, term, first, time)[4:]
    crc = zlib.crc32(body, zlib.crc32(rest))
    return Batch(kind, term, first, count, time, _LENGTH.pack(crc) + rest + body)


def read_batch(buffer: bytes | memoryview, offset: int = 0) -> Batch:
    """Validate and return a copy of the batch that starts at `offset`. Raise `DamagedBatch` if it is invalid."""
    size = len(buffer)
    if size - offset < HEADER_BYTES:
        raise DamagedBatch("the data is too short to contain a batch header")
    crc, length, kind, count, term, first, time = _HEADER.unpack_from(buffer, offset)
    end = offset + HEADER_BYTES + length
    if length > BATCH_BYTES_MAX or end > size:
        raise DamagedBatch(f"the batch header specifies an invalid body length of {length} bytes")
    data = bytes(buffer[offset:end])
    if zlib.crc32(memoryview(data)[4:]) != crc:
        raise DamagedBatch("the batch checksum does not match")
    if kind not in KINDS or not 0 < count <= length // ENTRY_OVERHEAD_BYTES or first < 1:
        raise DamagedBatch(f"invalid batch header: kind {kind}, {count} entries, first index {first}, {length} bytes")
    _check_lengths(data, count)
    return Batch(kind, term, first, count, time, data)


def _check_lengths(data: bytes, count: int) -> None:
    """Validate the entry lengths. The CRC has already matched, so a wrong length indicates a bug in the sender and not
    disk corruption."""
    offset, end, unpack_from = HEADER_BYTES, len(data), _LENGTH.unpack_from
    for _ in range(count):
        if offset + ENTRY_OVERHEAD_BYTES > end:
            raise DamagedBatch("the entries extend past the end of the batch")
        offset += ENTRY_OVERHEAD_BYTES + unpack_from(data, offset)[0]
    if offset != end:
        raise DamagedBatch("the entry lengths do not add up to the length of the batch")
