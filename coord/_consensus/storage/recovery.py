"""Reads the write-ahead log, rebuilds the state that it describes, and classifies damage. Never writes.

Startup and `coord wal verify` both use this module, so they always agree.

Damage is classified by the last record known to be durable (pitfall 40). A damaged record after that point was never
acknowledged, so it is a torn tail and is truncated. A damaged record at or before that point may contain a vote or an
acknowledged entry, so it is reported as corruption and never truncated. One case is ambiguous: if the last records
before a crash are corrupted, no later record states that they were durable, and they are treated as a torn tail.
"""

import struct
from bisect import bisect_right
from dataclasses import dataclass, field
from zlib import crc32

from coord._consensus.raft.batch import BATCH_BYTES_MAX, COMMANDS, ENTRY_OVERHEAD_BYTES, HEADER_BYTES, MEMBERSHIP, Batch
from coord._consensus.raft.membership import membership_in
from coord._consensus.raft.messages import HardState
from coord._consensus.storage import acceptor
from coord._consensus.storage.extents import Extent, StoredBatch
from coord._consensus.storage.files import Files
from coord._consensus.storage.records import (
    CHECKPOINT,
    NUMBER_LIMIT,
    PERSIST,
    PLAIN_FORMAT,
    RECORD_HEADER_BYTES,
    SEGMENT_HEADER_BYTES,
    Contents,
    DamagedRecord,
    SegmentHeader,
    WalRecord,
    end_of_content,
    find_records,
    read_contents,
    read_record,
    read_segment_header,
)

SEGMENT_PREFIX = "wal-"
#: The newest segments are loaded until their sizes add up to this. Older ones are verified, but their contents stay on
#: disk, so that a log of any length can be read.
LOADED_BYTES = 48 << 20

#: The start of a record that contains only one entry: the record header (`coord._consensus.storage.records`), the batch
#: header (`coord._consensus.raft.batch`), and the entry's length. In each header, 8 bytes identify the kind and count.
_ONE_ENTRY = struct.Struct("<IIII8sQQQ" + "II8sQQQ" + "I")
_ONE_BATCH = struct.pack("<BBHI", PERSIST, 0, 0, 1)
_ONE_COMMAND = struct.pack("<B3xI", COMMANDS, 1)
#: How many bytes of a record, and of a batch, its checksum leaves out.
_RECORD_UNCHECKED, _BATCH_UNCHECKED = 8, 4


def segment_name(number: int) -> str:
    return f"{SEGMENT_PREFIX}{number:016x}"


def is_segment_name(name: str) -> bool:
    digits = name.removeprefix(SEGMENT_PREFIX)
    return name.startswith(SEGMENT_PREFIX) and len(digits) == 16 and set(digits) <= set("0123456789abcdef")


class Violation(ValueError):
    """An intact record is inconsistent with the preceding records. Either a bug wrote it, or records are missing."""


class Replay:
    """The Raft state rebuilt from the records that have been read so far."""

    def __init__(self) -> None:
        self.hard_state = HardState()
        #: The index and term just before the first batch. Term 0 means unknown, or that there is no such entry.
        self.base = (0, 0)
        #: Consecutive batches with non-decreasing terms.
        self.batches: list[Batch] = []
        self.commit = 0
        self._started = False

    @property
    def last(self) -> tuple[int, int]:
        """Index and term of the last entry."""
        return (self.batches[-1].last, self.batches[-1].term) if self.batches else self.base

    def term_at(self, index: int) -> int | None:
        """Return the term of entry `index`, or None if the log does not contain it."""
        if index == self.base[0]:
            return self.base[1]
        at = bisect_right(self.batches, index, key=lambda batch: batch.first) - 1
        return self.batches[at].term if at >= 0 and index <= self.batches[at].last else None

    def apply(self, record: WalRecord, contents: Contents) -> None:
        """Apply the next record. Raises Violation if it is inconsistent with the previous records."""
        if record.kind == CHECKPOINT:
            self._apply_checkpoint(contents)
        else:
            self._apply_persist(contents)
        # Pitfall 43: entries and the commit index share one stream, so only a bug can store a commit index before its
        # entries. Ignore such an index, or entries appended later would count as committed too.
        if record.commit <= self.last[0]:
            self.commit = max(self.commit, record.commit)

    def _apply_checkpoint(self, contents: Contents) -> None:
        hard_state, position = contents.hard_state, contents.position
        if hard_state is None or position is None:
            raise Violation("a checkpoint record is missing its hard state or its log position")
        if not self._started:
            self._started, self.hard_state, self.base = True, hard_state, position
        elif not self.batches and position[0] == self.base[0] and not self.base[1] and hard_state == self.hard_state:
            self.base = position
        elif (hard_state, position) != (self.hard_state, self.last):
            raise Violation(
                f"a segment starts with {hard_state} at {position}, but the previous segment ends with "
                f"{self.hard_state} at {self.last}"
            )

    def _apply_persist(self, contents: Contents) -> None:
        if contents.position is not None:
            self.batches.clear()
            self.base = contents.position
        if contents.truncate_from is not None:
            self._truncate(contents.truncate_from)
        for batch in contents.batches:
            index, term = self.last
            if batch.first != index + 1 or batch.term < term:
                raise Violation(f"{batch} is out of order: it follows the entry with index {index} and term {term}")
            if batch.kind == MEMBERSHIP:
                membership_in(batch)  # raises ValueError for a membership that no member could start with
            self.batches.append(batch)
        if contents.hard_state is not None:
            before, after = self.hard_state, contents.hard_state
            # Pitfall 3: a vote never changes within a term.
            if after.term < before.term or (after.term == before.term and before.vote not in ("", after.vote)):
                raise Violation(f"{after} follows {before}")
            self.hard_state = after

    def _truncate(self, index: int) -> None:
        if index < 1:
            raise Violation(f"a record truncates the log at index {index}, but indexes start at 1")
        if index <= self.base[0]:
            # The truncated entries were in a deleted segment, and a snapshot covers their replacements. `DiskStorage`
            # checks that the snapshot reaches this index.
            self.base = (index - 1, 0)
            self.batches.clear()
        while self.batches and self.batches[-1].first >= index:
            self.batches.pop()
        if self.last[0] >= index:
            raise Violation(f"a record truncates the log at index {index}, in the middle of {self.batches[-1]}")


@dataclass(slots=True)
class SegmentFile:
    """A segment on disk."""

    name: str
    number: int
    first_sequence: int
    size: int
    #: The highest index in this segment that may still be part of the log, or 0.
    last_index: int = 0
    #: The number of the acceptor's last write in this segment, or 0.
    last_write: int = 0


@dataclass(slots=True)
class TornTail:
    """A torn tail: bytes that were being written when the process or the machine stopped."""

    name: str
    offset: int
    data: bytes
    reason: str

    def __str__(self) -> str:
        return f"{self.name}, byte {self.offset}: {len(self.data)} bytes of an unfinished write ({self.reason})"


@dataclass(slots=True, eq=False, repr=False)
class LogReading:
    """The result of reading the log."""

    replay: Replay = field(default_factory=Replay)
    #: In order; the last is where writing stopped.
    segments: list[SegmentFile] = field(default_factory=list)
    #: Segments rewritten by an earlier start and not yet deleted.
    superseded: list[str] = field(default_factory=list)
    #: The records of the last segment, unless there is `damage`.
    tail: list[WalRecord] = field(default_factory=list)
    next_sequence: int = 1
    #: Records up to this sequence are known to have been on disk.
    durable: int = 0
    torn_tail: TornTail | None = None
    #: The location and description of any corruption; empty if the log is intact.
    damage: str = ""
    #: The format version of the last segment.
    version: int = PLAIN_FORMAT
    #: The acceptor's writes in the log, and the result of `acceptor.load` for them and the acceptor's snapshot.
    writes: list[tuple[int, bytes | Extent]] = field(default_factory=list)
    acceptor: tuple[int, int, list[bytes | Extent]] = field(default_factory=lambda: (0, 0, []))


def read_log(files: Files, directory: str) -> LogReading:
    """Read every segment in `directory`. Damage is reported in the result. Raises OSError if a read fails, and
    IdentityError for an unknown format."""
    reading = LogReading()
    headers, header_damage = _read_headers(files, directory)
    first_loaded = _first_loaded(files, directory, headers)
    for at, (name, header) in enumerate(headers):
        limit = headers[at + 1][1].first_sequence if at + 1 < len(headers) else None
        if limit == header.first_sequence:
            reading.superseded.append(name)
            continue
        if reading.segments and header.first_sequence != reading.next_sequence:
            reading.damage = (
                f"{name}: starts with record {header.first_sequence}, but record {reading.next_sequence} was expected "
                f"after {reading.segments[-1].name}, so records are missing"
            )
            break
        _read_segment(files, directory, name, header, limit, reading, load=at >= first_loaded)
        if reading.damage:
            break
    reading.damage = reading.damage or header_damage or _read_acceptor(files, directory, reading)
    if reading.damage:
        reading.torn_tail, reading.tail = None, []
    return reading


def _first_loaded(files: Files, directory: str, headers: list[tuple[str, SegmentHeader]]) -> int:
    """Return the position in `headers` of the oldest segment to load into memory.

    The last segment is always loaded, because it is rewritten at startup.
    """
    at, size = len(headers), 0
    while at and size < LOADED_BYTES:
        at -= 1
        size += files.size(f"{directory}/{headers[at][0]}")
    return at


def _read_acceptor(files: Files, directory: str, reading: LogReading) -> str:
    if reading.version == PLAIN_FORMAT:
        return ""
    try:
        reading.acceptor = acceptor.load(files, directory, reading.writes)
    except ValueError as error:
        return str(error)
    return "" if reading.acceptor[1] else f"{acceptor.NAME}: the snapshot of the registers is missing"


def _read_headers(files: Files, directory: str) -> tuple[list[tuple[str, SegmentHeader]], str]:
    headers: list[tuple[str, SegmentHeader]] = []
    for name in filter(is_segment_name, files.names(directory)):
        try:
            header = read_segment_header(files.read(f"{directory}/{name}", 0, SEGMENT_HEADER_BYTES))
        except DamagedRecord as error:
            # A segment gets its name only once its header is on disk, so this is never a torn write.
            return headers, f"{name}, byte 0: {error}"
        if segment_name(header.number) != name:
            return headers, f"{name}, byte 0: the header says that this is segment {header.number}"
        headers.append((name, header))
    return headers, ""


def _read_segment(
    files: Files, directory: str, name: str, header: SegmentHeader, limit: int | None, reading: LogReading, load: bool
) -> None:
    """Read the records of one segment.

    limit: the sequence number at which the next segment starts, or None to read to the end.
    load: if False, keep only the file positions of batches and register writes, instead of their data.
    """
    path = f"{directory}/{name}"
    data = files.read(path, 0, files.size(path))
    segment = SegmentFile(name, header.number, header.first_sequence, len(data))
    reading.segments.append(segment)
    tail: list[WalRecord] = []
    reading.tail, reading.version = tail, header.version
    reading.durable = max(reading.durable, header.through)
    offset, previous, sequence = SEGMENT_HEADER_BYTES, header.seed, header.first_sequence
    while limit is None or sequence < limit:
        if load and sequence > header.first_sequence:
            found = _read_single_entries(reading, data, offset, header.seed, previous, sequence, limit)
            if found:
                offset, previous, sequence = tail[-1].end, tail[-1].crc, sequence + found
                continue
        try:
            record = read_record(data, offset, header.seed, previous)
            if record.sequence != sequence:
                raise DamagedRecord(f"a record is numbered {record.sequence} instead of {sequence}")
        except DamagedRecord as error:
            _classify_damage(reading, segment, data, offset, header.seed, sequence, limit, str(error))
            break
        try:
            contents = read_contents(record)
            if (record.kind == CHECKPOINT) != (sequence == header.first_sequence):
                raise Violation("a checkpoint is missing or out of place")
            if not load:
                contents.batches = _stored(files, path, record, contents.batches)
            reading.replay.apply(record, contents)
        except ValueError as error:
            reading.damage = f"{name}, byte {offset}: {error}"
            break
        _record_indexes(reading.segments, record, contents)
        if contents.acceptor is not None:
            number, rows = contents.acceptor
            reading.writes.append((number, rows if load else Extent(files, path, record.end - len(rows), len(rows))))
            segment.last_write = number
        tail.append(record)
        reading.durable = max(reading.durable, record.durable)
        offset, previous, sequence = record.end, record.crc, sequence + 1
    reading.next_sequence = sequence


def _stored(files: Files, path: str, record: WalRecord, batches: list[Batch]) -> list[Batch]:
    """Return on-disk references to `batches`, which are stored at the end of `record`."""
    offset = record.end - sum(len(batch.data) for batch in batches)
    stored: list[Batch] = []
    for batch in batches:
        stored.append(StoredBatch(batch, Extent(files, path, offset, len(batch.data))))
        offset += len(batch.data)
    return stored


def _read_single_entries(
    reading: LogReading, data: bytes, offset: int, seed: int, previous: int, sequence: int, limit: int | None
) -> int:
    """Read consecutive single-entry records starting at `offset`, and return how many were read.

    With few concurrent callers, most records contain a single entry. This fast path does the work of `read_record`,
    `read_contents` and `Replay.apply` in half the time. It stops at any record that they would reject.
    """
    replay, segment, tail, view = reading.replay, reading.segments[-1], reading.tail, memoryview(data)
    batches, (last, last_term), taken = replay.batches, replay.last, 0
    room = len(data) - _ONE_ENTRY.size
    while offset <= room and (limit is None or sequence < limit):
        fields = _ONE_ENTRY.unpack_from(data, offset)
        found_seed, crc, before, size, what, number, durable, commit = fields[:8]
        batch_crc, batch_size, batch_what, term, first, time, entry_size = fields[8:]
        begin = offset + RECORD_HEADER_BYTES
        end = begin + size
        if (
            found_seed != seed
            or before != previous
            or number != sequence
            or what != _ONE_BATCH
            or batch_what != _ONE_COMMAND
            or first != last + 1
            or term < last_term
            or first | term | time >= NUMBER_LIMIT
            or not size - HEADER_BYTES == batch_size == entry_size + ENTRY_OVERHEAD_BYTES <= BATCH_BYTES_MAX
            or end > len(data)
            or crc32(view[offset + _RECORD_UNCHECKED : end], seed) != crc
            or crc32(view[begin + _BATCH_UNCHECKED : end]) != batch_crc
        ):
            break
        batches.append(Batch(COMMANDS, term, first, 1, time, data[begin:end]))
        found = offset, (before, size, PERSIST, 0, 0, 1, number, durable, commit), crc
        if limit is None:
            tail.append(WalRecord(data, *found))
        if replay.commit < commit <= first:
            replay.commit = commit
        if durable > reading.durable:
            reading.durable = durable
        last, last_term, taken = first, term, taken + 1
        offset, previous, sequence = end, crc, sequence + 1
    if taken:
        if limit is not None:
            tail.append(WalRecord(data, *found))  # for earlier segments, only the last record is needed
        segment.last_index = max(segment.last_index, last)
    return taken


def _classify_damage(
    reading: LogReading,
    segment: SegmentFile,
    data: bytes,
    offset: int,
    seed: int,
    sequence: int,
    limit: int | None,
    reason: str,
) -> None:
    """Determine why record `sequence` is invalid: the log has ended, its tail is torn, or it is corrupt."""
    durable = reading.durable if limit is None else limit - 1
    for later in find_records(data, offset, seed):
        durable = max(durable, later.durable)
    if durable >= sequence:
        reading.damage = (
            f"{segment.name}, byte {offset}: {reason}, but record {sequence} was on disk: "
            f"all records up to {durable} had been synced"
        )
        return
    rest = data[offset : end_of_content(data, offset)].rstrip(b"\0")
    if rest:
        reading.torn_tail = TornTail(segment.name, offset, rest, reason)


def _record_indexes(segments: list[SegmentFile], record: WalRecord, contents: Contents) -> None:
    if contents.position is not None and record.kind != CHECKPOINT:
        for segment in segments:
            segment.last_index = 0
    if contents.batches:
        segments[-1].last_index = max(segments[-1].last_index, contents.batches[-1].last)
