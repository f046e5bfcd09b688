"""Finds the segments and records of a log on a simulated disk, and cuts that disk's power."""

from coord._consensus.storage.records import SEGMENT_HEADER_BYTES, read_record, read_segment_header
from coord.testing.memory_disk import MemoryDisk
from support.disk_faults import crash_states
from support.storage_builders import PATH


def segments(disk: MemoryDisk) -> list[str]:
    return [name for name in disk.names(PATH) if name.startswith("wal-") and "." not in name]


def last_segment(disk: MemoryDisk) -> str:
    return f"{PATH}/{segments(disk)[-1]}"


def record_offsets(disk: MemoryDisk, path: str) -> list[int]:
    """Where each record of a segment starts, and where the last one ends."""
    data = disk.read(path, 0, disk.size(path))
    seed = read_segment_header(data).seed
    offsets = [SEGMENT_HEADER_BYTES]
    while True:
        try:
            offsets.append(read_record(data, offsets[-1], seed, None).end)
        except ValueError:
            return offsets


def power_cut(disk: MemoryDisk) -> MemoryDisk:
    """Return the disk after a power cut that loses everything that was not synced."""
    return next(crash_states(disk))


def used(disk: MemoryDisk) -> int:
    return sum(disk.size(f"{PATH}/{name}") for name in disk.names(PATH))
