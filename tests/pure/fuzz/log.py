"""Target `log`: a member starts on any log or reports an error, and can read back what it then writes.

The first byte selects whether there is a snapshot, whether the log has two segments, and whether checksums, seeds and
record numbers are repaired first. Corruption is caught by the first checksum, but data from a buggy writer gets
further.
"""

import random
import struct
import zlib

from coord._consensus.raft.batch import NOOP, encode_entry, make_batch
from coord._consensus.raft.messages import Append, HardState, Heartbeat, Persist
from coord._consensus.storage.directory import open_directory
from coord._consensus.storage.disk import DiskStorage
from coord._consensus.storage.records import HARD_STATE, POSITION, RECORD_HEADER_BYTES, SEGMENT_HEADER_BYTES, TRUNCATE
from coord._consensus.storage.recovery import segment_name
from coord._consensus.wire.frame import BadFrame, Identity
from coord._consensus.wire.peer_codec import decode, encode
from coord._member.replica import Replica
from coord.errors import CoordError, IdentityError, StorageError
from coord.options import Options
from coord.testing.memory_disk import MemoryDisk
from pure.fuzz.frames import repair_batches
from pure.golden import samples
from pure.wire.frame_strategies import noop_batch

AS_IT_IS, WITH_SNAPSHOT, TWO_SEGMENTS = 0x80, 0x40, 0x20
_FILES = samples.write_directory().files
_LEADER = "b"
_OPTIONS = Options()
_CRC = struct.Struct("<I")
_SEQUENCE = struct.Struct("<Q")
#: The length of the first segment, which precedes both segments in the input.
_SPLIT = struct.Struct("<H")
_PEERS = {name: f"tcp://127.0.0.1:{port}" for port, name in enumerate("abc", 1)}


def seeds() -> list[bytes]:
    """A log with every kind of record, and each shorter one."""
    whole = _FILES["segment"][1].rstrip(b"\0")
    found = []
    at = SEGMENT_HEADER_BYTES
    while at < len(whole):
        at += RECORD_HEADER_BYTES + _CRC.unpack_from(whole, at + 12)[0]
        found += [bytes([flags]) + whole[:at] for flags in (0, WITH_SNAPSHOT)]
    first, second = _two_segments()
    return [*found, bytes([TWO_SEGMENTS]) + _SPLIT.pack(len(first)) + first + second]


def _two_segments() -> tuple[bytes, bytes]:
    """Return two consecutive segments of one log."""
    disk = MemoryDisk()
    directory = open_directory(samples.PATH, group="orders", name="a", fingerprint=1, mint=lambda: 1, files=disk)
    storage = DiskStorage(directory, mint=lambda: 0xBEEF, fsync="inline", segment_bytes=400, reserve_bytes=0)
    storage.recover()
    for index in range(1, 5):
        storage.write(
            Persist(index, HardState(index, "b"), batches=[noop_batch(index, index, b"x" * 20)], commit=index)
        )
    storage.close()
    names = [f"{samples.PATH}/{name}" for name in disk.names(samples.PATH) if name.startswith("wal-")]
    first, second = (disk.read(name, 0, 4096).rstrip(b"\0") for name in names)
    return first, second


def run(data: bytes) -> None:
    if not data:
        return
    segments = [data[1:]]
    if data[0] & TWO_SEGMENTS and len(data) > _SPLIT.size:
        split = _SPLIT.unpack_from(data, 1)[0] + 1 + _SPLIT.size
        segments = [data[1 + _SPLIT.size : split], data[split:]]
    if not data[0] & AS_IT_IS:
        segments = repaired(segments)
    files = {**_FILES}
    for number, segment in enumerate(segments, start=1):
        files[f"segment {number}"] = (segment_name(number), segment.ljust(4096, b"\0"))
    del files["segment"]
    if not data[0] & WITH_SNAPSHOT:
        del files["snapshot"]
    disk = samples.disk_with(files)
    storage = samples.storage_on(disk)
    try:
        replica = _start(storage)
    except StorageError, IdentityError:
        return
    finally:
        storage.close()
    if replica is None:
        return
    core = replica.core
    assert core.log.persisted <= core.log.last_index
    assert core.commit <= core.log.last_index
    again = samples.storage_on(disk)
    recovered = again.recover()
    again.close()
    assert not recovered.damage, f"the member cannot read its own log: {recovered.damage}"
    assert (recovered.hard_state.term, recovered.hard_state.vote) == (core.term, core.vote)
    last = recovered.batches[-1].last if recovered.batches else recovered.snapshot.index if recovered.snapshot else 0
    assert last == core.log.last_index


def _start(storage: DiskStorage) -> Replica | None:
    """Start one member of three, let it campaign, and then follow a leader. Return None if its log is damaged."""
    identity = Identity("a", samples.IDENTITY.incarnation, samples.IDENTITY.fingerprint, samples.GROUP_NUMBER)
    replica = Replica(
        identity,
        _PEERS,
        _OPTIONS,
        storage,
        send=lambda to, frame: True,
        set_peers=lambda addresses: None,
        keep_group_number=lambda number, fingerprint: None,
        background=lambda task: None,
        rng=random.Random(5),
        now=1.0,
        epoch=1,
        alone=False,
        group="orders",
    )
    if storage.failure is not None:
        return None
    for now in (1.0, 9.0):
        replica.iterate(now)
    _follow(replica)
    failure: CoordError | None = replica.failure
    assert failure is None or isinstance(failure, IdentityError), failure
    return replica


def _follow(replica: Replica) -> None:
    """Act as a leader whose log matches the member's, and commit all of it."""
    core = replica.core
    record = core.membership.members.get(_LEADER)
    leader = replica.identity._replace(name=_LEADER, incarnation=(record and record.incarnation) or 0x2222)
    last, term, time = core.log.last_index, core.log.last_term, core.log.last_time
    noop = make_batch(NOOP, core.term + 1, last + 1, time, [encode_entry(b"")], 1)
    for message in (Append(core.term + 1, last, term, last, 1, [noop]), Heartbeat(core.term + 1, last + 1, 2)):
        try:
            frame = encode(leader, core.name, message)
            decode(frame, replica.identity)
        except struct.error, BadFrame:
            return  # no real leader reaches such a term or index
        replica.iterate(10.0, [(b"", frame)])


def repaired(segments: list[bytes]) -> list[bytes]:
    """Return `segments` with consecutive record numbers and correct checksums."""
    found, sequence = [], 0
    for number, segment in enumerate(segments, start=1):
        data = bytearray(segment)
        if len(data) >= SEGMENT_HEADER_BYTES:
            _SEQUENCE.pack_into(data, 16, number)
            if sequence:
                _SEQUENCE.pack_into(data, 24, sequence)
            sequence = _repair(data)
        found.append(bytes(data))
    return found


def _repair(data: bytearray) -> int:
    """Repair one segment in place, and return the number of the next record."""
    _CRC.pack_into(data, SEGMENT_HEADER_BYTES - 4, zlib.crc32(data[: SEGMENT_HEADER_BYTES - 4]))
    previous = seed = _CRC.unpack_from(data, 12)[0]
    sequence = _SEQUENCE.unpack_from(data, 24)[0]
    at = SEGMENT_HEADER_BYTES
    while at + RECORD_HEADER_BYTES <= len(data) and sequence < 1 << 64:
        length = min(_CRC.unpack_from(data, at + 12)[0], len(data) - at - RECORD_HEADER_BYTES)
        end = at + RECORD_HEADER_BYTES + length
        _CRC.pack_into(data, at, seed)
        _CRC.pack_into(data, at + 8, previous)
        _CRC.pack_into(data, at + 12, length)
        _SEQUENCE.pack_into(data, at + 24, sequence)
        _repair_body(data, at, end)
        previous = zlib.crc32(data[at + 8 : end], seed)
        _CRC.pack_into(data, at + 4, previous)
        at, sequence = end, sequence + 1
    return int(sequence) & (1 << 64) - 1


def _repair_body(data: bytearray, at: int, end: int) -> None:
    parts, batches, inside = data[at + 17], _CRC.unpack_from(data, at + 20)[0], at + RECORD_HEADER_BYTES
    if parts & HARD_STATE and inside + 10 <= end:
        inside += 10 + int.from_bytes(data[inside + 8 : inside + 10], "little")
    inside += 16 * bool(parts & POSITION) + 8 * bool(parts & TRUNCATE)
    if inside < end:
        body = data[inside:end]
        repair_batches(body, 0, batches)
        data[inside:end] = body
