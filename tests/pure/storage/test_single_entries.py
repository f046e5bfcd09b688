"""The fast path for single-entry records recovers the same result as the general path, for any log."""

import random
import struct
import zlib
from collections.abc import Iterator
from typing import Any

import pytest

from coord._consensus.raft.batch import BATCH_BYTES_MAX, COMMANDS, MEMBERSHIP, NOOP, encode_entry, make_batch
from coord._consensus.storage import recovery
from coord._consensus.storage.records import CHECKPOINT, MARK, NUMBER_LIMIT, PERSIST, SegmentHeader, encode_record
from coord._consensus.storage.recovery import LogReading, read_log, segment_name
from coord.testing.memory_disk import MemoryDisk
from support.sample_sizes import seeds
from support.storage_builders import PATH, appended, fresh_storage, put, take_snapshot

SEED, HUGE = 77, NUMBER_LIMIT


def account(reading: LogReading) -> dict[str, Any]:
    """Return the result of reading a log in a comparable form."""
    replay = reading.replay
    return {
        "state": (replay.hard_state, replay.base, replay.commit, replay.last),
        "batches": [(one.kind, one.term, one.first, one.last, one.time, one.data) for one in replay.batches],
        "tail": [[getattr(record, name) for name in record.__slots__ if name != "data"] for record in reading.tail],
        "segments": reading.segments,
        "rest": (reading.superseded, reading.next_sequence, reading.durable, str(reading.torn_tail), reading.damage),
    }


def both_ways(disk: MemoryDisk, monkeypatch: pytest.MonkeyPatch) -> dict[str, Any]:
    """Read the log on both paths and compare the results. "short" is the number of entries on the fast path."""
    short, taken = recovery._read_single_entries, 0

    def counted(*arguments: Any) -> int:
        nonlocal taken
        found = short(*arguments)
        taken += found
        return found

    with monkeypatch.context() as patch:
        patch.setattr(recovery, "_read_single_entries", counted)
        found = account(read_log(disk, PATH))
        patch.setattr(recovery, "_read_single_entries", lambda *_: 0)
        assert found == account(read_log(disk, PATH))
    return {**found, "short": taken}


def test_both_paths_agree_on_a_valid_log(monkeypatch: pytest.MonkeyPatch) -> None:
    disk, storage = fresh_storage(segment_bytes=1500)
    for index in range(1, 100):
        put(storage, appended(index, index, 1 + index // 30, size=index % 50))
        if index == 40:
            take_snapshot(storage, 40, 2)
            storage.compact(40)
    found = both_ways(disk, monkeypatch)
    assert len(found["segments"]) > 3 and not found["rest"][-1]
    assert found["short"] > 80


def record(rng: random.Random, sequence: int, previous: int, first: int, term: int, odd: float) -> tuple[bytes, int]:
    """Return a record with one entry, and its CRC.

    `odd` is the probability that each field is wrong. The checksums mostly stay valid.
    """

    def maybe(usual: int, *others: int) -> int:
        return rng.choice(others) if rng.random() < odd else usual

    entry = encode_entry(rng.randbytes(rng.randrange(9)))
    kind = maybe(COMMANDS, NOOP, MEMBERSHIP, 3)
    one = make_batch(
        kind,
        maybe(term, term - 1, term + 1, HUGE),
        maybe(first, first - 1, first + 1, HUGE),
        maybe(5, HUGE - 1, HUGE),
        [entry, encode_entry(b"x")] if rng.random() < odd else [entry],
        maybe(1, 2, 0 if odd > 0.01 else 1) or 1,
    )
    data = bytearray(one.data)
    if rng.random() < odd:
        data[-len(entry)] ^= 1  # the length of the entry
    if rng.random() < odd:
        data[4:8] = struct.pack("<I", rng.choice([len(entry) - 1, len(entry) + 1, BATCH_BYTES_MAX + 1]))
    spare = bytes(3) if rng.random() < odd else b""
    covered = data[4:] + (spare if rng.random() < 0.5 else b"")
    struct.pack_into("<I", data, 0, zlib.crc32(covered) ^ (rng.random() < odd))
    numbers = (maybe(sequence, sequence - 1, sequence + 1), sequence - 1, maybe(first - 1, first, first + 40, 0))
    kind, parts, count = maybe(PERSIST, MARK, CHECKPOINT, 9), maybe(0, 1, 4, 8), maybe(1, 0, 2)
    body = bytes(data) + spare
    header, crc = encode_record(SEED, maybe(previous, 1), kind, parts, count, numbers, [body])
    if rng.random() < odd:  # somewhere in the header, with or without its seed
        at = rng.randrange(len(header))
        header = header[:at] + bytes([header[at] ^ 1]) + header[at + 1 :]
    return header + body, crc


def segment(rng: random.Random, odd: float) -> Iterator[bytes]:
    yield SegmentHeader(1, SEED, 1, 1).encode()
    crc, first = SEED, 1
    if rng.random() >= odd:
        yield (begun := checkpoint(SEED, 1, 0, 0))
        crc, first = struct.unpack_from("<I", begun, 4)[0], 2
    for number in range(30):
        data, crc = record(rng, number + first, crc, number + 1, 3 + number // 10, odd)
        yield data


def checkpoint(seed: int, sequence: int, index: int, term: int) -> bytes:
    """The record that begins a segment."""
    body = struct.pack("<QH", 3, 0) + struct.pack("<QQ", index, term)
    return encode_record(seed, seed, CHECKPOINT, 3, 0, (sequence, sequence - 1, 0), [body])[0] + body


def write(disk: MemoryDisk, number: int, data: bytes) -> None:
    handle = disk.create(f"{PATH}/{segment_name(number)}", 0)
    disk.write(handle, 0, [data])
    disk.close(handle)


def test_both_paths_agree_on_invalid_logs(monkeypatch: pytest.MonkeyPatch) -> None:
    taken, damaged = 0, set()
    for seed in seeds(1500):
        rng = random.Random(seed)
        disk = MemoryDisk()
        data = b"".join(segment(rng, rng.choice([0.0, 0.003, 0.01])))
        if rng.random() < 0.2:
            data = data[: rng.randrange(len(data) - 400, len(data))]
        disk.make_directory(PATH)
        write(disk, 1, data + bytes(rng.choice([0, 200])))
        if rng.random() < 0.2:  # the next segment begins before this one ends
            first = rng.randrange(2, 32)
            header = SegmentHeader(2, SEED + 1, first, first).encode()
            write(disk, 2, header + checkpoint(SEED + 1, first, first - 2, 3 + max(0, first - 3) // 10))
        found = both_ways(disk, monkeypatch)
        taken += found["short"]
        damaged.add(found["rest"][-1].partition(": ")[2][:20])
    assert taken > 10_000
    assert len(damaged) > 5, damaged


def test_a_record_longer_than_its_file_is_rejected(monkeypatch: pytest.MonkeyPatch) -> None:
    """Its checksums are valid for the bytes that exist."""
    begun = checkpoint(SEED, 1, 0, 0)
    entry = struct.pack("<I", 30) + bytes(20)
    one = bytearray(make_batch(COMMANDS, 3, 1, 5, [entry], 1).data)
    struct.pack_into("<I", one, 4, 34)
    struct.pack_into("<I", one, 0, zlib.crc32(one[4:]))
    header, _ = encode_record(SEED, struct.unpack_from("<I", begun, 4)[0], PERSIST, 0, 1, (2, 1, 0), [bytes(one)])
    claimed = bytearray(header)
    struct.pack_into("<I", claimed, 12, len(one) + 10)
    struct.pack_into("<I", claimed, 4, zlib.crc32(bytes(claimed[8:]) + one, SEED))
    disk = MemoryDisk()
    disk.make_directory(PATH)
    write(disk, 1, SegmentHeader(1, SEED, 1, 1).encode() + begun + claimed + one)
    assert both_ways(disk, monkeypatch)["batches"] == []
