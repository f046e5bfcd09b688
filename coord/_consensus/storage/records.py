"""The format of the write-ahead log: segment headers, and the records inside a segment.

Each `Persist` is one record, so term, vote, truncation and batches become durable atomically (pitfalls 3 to 5).

Segment header, little endian::

    magic 8 | format version 2 | algorithm 1 | zero 1 | seed 4 | number 8 | first sequence 8 | through 8 | crc32 4

The magic, version and CRC keep these positions in all future versions.

Each segment has a random `seed`, which starts every record and initializes every checksum. A record from another
segment or from a recycled block therefore fails validation (pitfall 41). `through` is the last sequence number that was
on disk before the segment was renamed into place.

Record::

    seed 4 | crc32 4 | previous crc 4 | body length 4 | kind 1 | parts 1 | zero 2 | batches 4 | sequence 8 | durable 8
    | commit 8 | body

The CRC covers everything after it. `durable` is the last sequence number that was on disk when this record was written.
Recovery uses it to distinguish a torn tail from corruption (pitfall 40). The body contains the parts flagged in
`parts`, in this order::

    HARD_STATE: term 8 | vote length 2 | vote        POSITION: index 8 | term 8        TRUNCATE: index 8
    then the batches, each encoded by `coord._consensus.raft.batch`

The body of an ACCEPTOR record is an 8-byte number followed by data. From the first such record on, segments use format
version 2.
"""

import struct
import zlib
from collections.abc import Callable, Collection, Iterator, Sequence
from typing import NamedTuple

from coord._consensus.raft.batch import Batch, read_batch
from coord._consensus.raft.messages import HardState, Persist
from coord.errors import IdentityError

MAGIC = b"coordwal"
FORMAT_VERSION = 2
#: The format version of a log that has never contained an ACCEPTOR record.
PLAIN_FORMAT = 1
CRC32 = 1

#: Record kinds. PERSIST stores a write from the Raft core. CHECKPOINT starts every segment and repeats the hard state
#: and the last index and term, so that older segments can be dropped. MARK has only the header. ACCEPTOR stores the
#: promises and values of registers.
PERSIST, CHECKPOINT, MARK, ACCEPTOR = 1, 2, 3, 4
KIND_NAMES = {PERSIST: "persist", CHECKPOINT: "checkpoint", MARK: "mark", ACCEPTOR: "acceptor"}

#: Parts of a body. In a CHECKPOINT, POSITION is the current end of the log. In a PERSIST, it is the index and term of
#: a snapshot, and means that the log is discarded and restarts after that snapshot.
HARD_STATE, POSITION, TRUNCATE = 1, 2, 4

_SEGMENT = struct.Struct("<8sHBBIQQQ")
_CRC = struct.Struct("<I")
_SEED_AND_CRC = struct.Struct("<II")
_REST = struct.Struct("<IIBBHIQQQ")
_TERM_AND_LENGTH = struct.Struct("<QH")
_INDEX_AND_TERM = struct.Struct("<QQ")
_INDEX = struct.Struct("<Q")
SEGMENT_HEADER_BYTES = _SEGMENT.size + _CRC.size
RECORD_HEADER_BYTES = _SEED_AND_CRC.size + _REST.size

#: Terms, indexes, times and sequence numbers stay below this limit, so that incrementing them cannot overflow.
NUMBER_LIMIT = 3 << 62

type Buffer = bytes | memoryview


class AcceptorWrite(NamedTuple):
    """A write by the Paxos acceptor. These writes are stored in the same log as the Raft core's `Persist` records."""

    #: The sequence number of the last preceding Persist.
    seq: int
    number: int
    data: bytes

    def body(self) -> list[Buffer]:
        return [_INDEX.pack(self.number), self.data]


class DamagedRecord(ValueError):
    """A record or segment header is incomplete or corrupt."""


def unknown_format(file: str, version: int, readable: Collection[int]) -> IdentityError:
    """Return the error for a file that is intact but has a format version that this release cannot read."""
    known = ", ".join(map(str, sorted(readable)))
    age = "newer" if version > max(readable) else "older"
    return IdentityError(
        f"{file} was written by {age} software. Its format version is {version}, and this release supports {known}. "
        f"Nothing was changed, and nothing is damaged. Install a release that reads version {version}."
    )


class SegmentHeader:
    __slots__ = ("first_sequence", "number", "seed", "through", "version")

    def __init__(self, number: int, seed: int, first_sequence: int, through: int, version: int = PLAIN_FORMAT) -> None:
        assert 0 < seed < 1 << 32, "the seed must be a non-zero 32-bit number, or unused space would look like a record"
        self.number = number
        self.seed = seed
        self.first_sequence = first_sequence
        self.through = through
        self.version = version

    def encode(self) -> bytes:
        fields = (self.seed, self.number, self.first_sequence, self.through)
        header = _SEGMENT.pack(MAGIC, self.version, CRC32, 0, *fields)
        return header + _CRC.pack(zlib.crc32(header))


def read_segment_header(data: bytes) -> SegmentHeader:
    """Parse a segment header. Raises DamagedRecord if it is invalid, or IdentityError if its version is unsupported."""
    if len(data) < SEGMENT_HEADER_BYTES:
        raise DamagedRecord(f"the segment ends after {len(data)} bytes, inside its header")
    magic, version, _, _, _, number, _, _ = _SEGMENT.unpack_from(data)
    if magic != MAGIC:
        raise DamagedRecord("the segment has the wrong magic number")
    if _CRC.unpack_from(data, _SEGMENT.size)[0] != zlib.crc32(data[: _SEGMENT.size]):
        raise DamagedRecord("the segment header's checksum does not match")
    if version not in _HEADER_READERS:
        raise unknown_format(f"segment wal-{number:016x} of the log", version, _HEADER_READERS)
    return _HEADER_READERS[version](data)


def _read_header_1(data: bytes) -> SegmentHeader:
    _, version, algorithm, zero, seed, number, first_sequence, through = _SEGMENT.unpack_from(data)
    if (
        algorithm != CRC32
        or zero
        or not seed
        or not 0 < first_sequence <= through < NUMBER_LIMIT
        or number >= NUMBER_LIMIT
    ):
        raise DamagedRecord(
            f"the segment header is invalid: checksum algorithm {algorithm}, seed {seed}, first record {first_sequence}"
        )
    return SegmentHeader(number, seed, first_sequence, through, version)


#: The header reader for each supported format version. The header must also indicate any change to the record format.
_HEADER_READERS: dict[int, Callable[[bytes], SegmentHeader]] = {
    PLAIN_FORMAT: _read_header_1,
    FORMAT_VERSION: _read_header_1,
}


class WalRecord:
    """A record read from a segment. It occupies `data[start:end]`."""

    __slots__ = ("batch_count", "commit", "crc", "data", "durable", "end", "kind", "parts", "sequence", "start")

    def __init__(self, data: bytes, start: int, header: tuple[int, ...], crc: int) -> None:
        _, length, self.kind, self.parts, _, self.batch_count, self.sequence, self.durable, self.commit = header
        self.data = data
        self.start = start
        self.end = start + RECORD_HEADER_BYTES + length
        self.crc = crc

    @property
    def body(self) -> memoryview:
        return memoryview(self.data)[self.start + RECORD_HEADER_BYTES : self.end]


class Contents:
    """The decoded body of a record."""

    __slots__ = ("acceptor", "batches", "hard_state", "position", "truncate_from")

    def __init__(self) -> None:
        self.hard_state: HardState | None = None
        self.position: tuple[int, int] | None = None
        self.truncate_from: int | None = None
        self.batches: list[Batch] = []
        #: (number, bytes)
        self.acceptor: tuple[int, bytes] | None = None


def read_record(data: bytes, start: int, seed: int, previous: int | None) -> WalRecord:
    """Return the record at `start`, after verifying its checksum and its link to the previous record.

    `previous` is the CRC of the previous record, or None to skip that check. Raises DamagedRecord if there is no valid
    record. The length is checked against the segment's size before anything is allocated (pitfall 42).
    """
    if len(data) - start < RECORD_HEADER_BYTES:
        raise DamagedRecord("the rest of the segment is too short for a record")
    found_seed, crc = _SEED_AND_CRC.unpack_from(data, start)
    if found_seed != seed:
        raise DamagedRecord("there is no record at this offset")
    header = _REST.unpack_from(data, start + _SEED_AND_CRC.size)
    end = start + RECORD_HEADER_BYTES + header[1]
    if end > len(data):
        raise DamagedRecord(f"a record with a length of {header[1]} bytes extends beyond the end of its segment")
    if zlib.crc32(memoryview(data)[start + _SEED_AND_CRC.size : end], seed) != crc:
        raise DamagedRecord("a record's checksum does not match")
    if previous is not None and header[0] != previous:
        raise DamagedRecord("a record does not link to the previous record")
    return WalRecord(data, start, header, crc)


def read_contents(record: WalRecord) -> Contents:
    """Decode the record's body. Raises ValueError (such as DamagedBatch) if it is malformed, which indicates a bug."""
    contents = Contents()
    data, offset, parts = record.data, record.start + RECORD_HEADER_BYTES, record.parts
    try:
        if record.kind == ACCEPTOR:
            contents.acceptor = _INDEX.unpack_from(record.body)[0], data[offset + _INDEX.size : record.end]
            offset = record.end
        if parts & HARD_STATE:
            term, length = _TERM_AND_LENGTH.unpack_from(data, offset)
            offset += _TERM_AND_LENGTH.size
            contents.hard_state = HardState(term, data[offset : offset + length].decode())
            offset += length
        if parts & POSITION:
            index, term = _INDEX_AND_TERM.unpack_from(data, offset)
            contents.position = (index, term)
            offset += _INDEX_AND_TERM.size
        if parts & TRUNCATE:
            (contents.truncate_from,) = _INDEX.unpack_from(data, offset)
            offset += _INDEX.size
    except struct.error as error:
        raise DamagedRecord(f"a record is too short for the fields that its header declares: {error}") from error
    for _ in range(record.batch_count):
        batch = read_batch(data, offset)
        contents.batches.append(batch)
        offset += len(batch.data)
    _check_numbers(contents)
    if offset != record.end or record.kind not in KIND_NAMES or parts >= TRUNCATE << 1:
        raise DamagedRecord(
            f"the body of the record ending at byte {record.end} does not match its kind ({record.kind}) and flags "
            f"({parts})"
        )
    return contents


def _check_numbers(contents: Contents) -> None:
    numbers = [contents.truncate_from or 0, *(contents.position or ())]
    if contents.hard_state is not None:
        numbers.append(contents.hard_state.term)
    for batch in contents.batches:
        numbers += (batch.last, batch.term, batch.time)
    if max(numbers) >= NUMBER_LIMIT:
        raise DamagedRecord(f"a record contains a number that is out of range: {max(numbers)}")


_ZEROS = bytes(32 << 10)


def end_of_content(data: bytes, start: int) -> int:
    """Return an offset after which `data` contains only zeros. The offset is at least `start`.

    Most of a log file is preallocated space, which this function skips much faster than `rstrip` would.
    """
    end = len(data)
    while data.endswith(_ZEROS, start, end):
        end -= len(_ZEROS)
    return end


def find_records(data: bytes, start: int, seed: int) -> Iterator[WalRecord]:
    """Yield every intact record from offset `start` on, including records that follow damaged bytes."""
    needle, end = _CRC.pack(seed), end_of_content(data, start) + _CRC.size
    at = data.find(needle, start, end)
    while at >= 0:
        try:
            record = read_record(data, at, seed, None)
        except DamagedRecord:
            at = data.find(needle, at + 1, end)
        else:
            yield record
            at = data.find(needle, record.end, end)


def encode_record(
    seed: int,
    previous: int,
    kind: int,
    parts: int,
    batch_count: int,
    numbers: tuple[int, int, int],
    body: Sequence[Buffer],
) -> tuple[bytes, int]:
    """Return the header and CRC of a record with this body. `numbers` is (sequence, durable, commit)."""
    length = 0
    for piece in body:
        length += len(piece)
    rest = _REST.pack(previous, length, kind, parts, 0, batch_count, *numbers)
    crc = zlib.crc32(rest, seed)
    for piece in body:
        crc = zlib.crc32(piece, crc)
    return _SEED_AND_CRC.pack(seed, crc) + rest, crc


def encode_persist(persist: Persist) -> tuple[int, list[Buffer]]:
    """Encode `persist` as a record body, and return its flags and buffers. The batch data is not copied."""
    reset = persist.reset
    if reset is None and persist.hard_state is None and persist.truncate_from is None and len(persist.batches) == 1:
        return 0, [persist.batches[0].data]
    position = None if reset is None else (reset.index, reset.term)
    parts, fixed = encode_parts(persist.hard_state, position, persist.truncate_from)
    body: list[Buffer] = [fixed] if fixed else []
    for batch in persist.batches:
        body.append(batch.data)
    return parts, body


def encode_parts(
    hard_state: HardState | None, position: tuple[int, int] | None, truncate_from: int | None
) -> tuple[int, bytes]:
    parts, fixed = 0, b""
    if hard_state is not None:
        vote = hard_state.vote.encode()
        parts |= HARD_STATE
        fixed = _TERM_AND_LENGTH.pack(hard_state.term, len(vote)) + vote
    if position is not None:
        parts |= POSITION
        fixed += _INDEX_AND_TERM.pack(*position)
    if truncate_from is not None:
        parts |= TRUNCATE
        fixed += _INDEX.pack(truncate_from)
    return parts, fixed
