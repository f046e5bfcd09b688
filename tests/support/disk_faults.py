"""Enumerates the states in which a crash can leave a `MemoryDisk`, and damages its files."""

import hashlib
import random
from collections.abc import Iterator, Sequence
from itertools import combinations, pairwise

from coord._consensus.storage.recovery import SEGMENT_PREFIX
from coord._consensus.storage.snapshots import PREFIX as SNAPSHOT_PREFIX
from coord.testing.disk import DATA, SimDisk
from coord.testing.memory_disk import SECTOR_BYTES, MemoryDisk, NameChange, _Change, _MemoryFile, _PendingWrite, _Resize

#: Where the exhaustive enumeration tears a write: every this many bytes, up to `_TORN_BYTES_MAX`, and at its end.
_TORN_STEP = 64
_TORN_BYTES_MAX = 4096
#: If a write has at most this many sectors, `crash_subsets` leaves out every combination of them.
_SECTORS_MAX = 4


class _Extend(_Resize):
    """The result of an interrupted write that extended a file: the new size reached the disk, but the data did not."""

    __slots__ = ()

    def apply(self, file: _MemoryFile) -> None:
        file.durable_size = max(file.durable_size, self.size)


def crash_states(disk: MemoryDisk) -> Iterator[MemoryDisk]:
    """Yield a selection of post-crash disk states, for use in the exhaustive crash tests.

    These are each prefix of the unsynced changes, all changes with one omitted, each prefix followed by a torn
    write or by a write without its first sector, only the directory changes, and only the data changes.
    """
    pending = disk._pending
    for count in range(len(pending) + 1):
        yield disk._survivor(pending[:count])
    for omitted in range(len(pending) - 1):
        yield disk._survivor(pending[:omitted] + pending[omitted + 1 :])
    for count, change in enumerate(pending):
        if not isinstance(change, _PendingWrite):
            continue
        for cut in range(_TORN_STEP, min(len(change.data), _TORN_BYTES_MAX), _TORN_STEP):
            yield disk._survivor([*pending[:count], _PendingWrite(change.file, change.offset, change.data[:cut])])
        edge = SECTOR_BYTES - change.offset % SECTOR_BYTES
        if edge < len(change.data):
            late = _PendingWrite(change.file, change.offset + edge, change.data[edge:])
            yield disk._survivor([*pending[:count], late])
    yield disk._survivor([change for change in pending if isinstance(change, NameChange)])
    yield disk._survivor([change for change in pending if not isinstance(change, NameChange)])


def crash_subsets(disk: MemoryDisk, *, whole_up_to: int = 10, torn_step: int = _TORN_STEP) -> Iterator[MemoryDisk]:
    """Yield disks in the different states that a crash could leave behind.

    The enumeration is as complete as is practical, and may yield the same state more than once.

    With at most `whole_up_to` unsynced changes, yields every subset. With more, yields each prefix, each single
    change, and each subset that omits one or two changes. Then tears each write, once with only the earlier changes
    and once with all others. A torn write is truncated (every `torn_step` bytes and at sector boundaries), lacks
    some sectors, or leaves only its new file size.
    """
    pending = disk._pending
    for kept in _subsets(pending, whole_up_to):
        yield disk._survivor(kept)
    for at, change in enumerate(pending):
        if not isinstance(change, _PendingWrite):
            continue
        for torn in _every_tear(change, torn_step):
            yield disk._survivor([*pending[:at], *torn])
            if at + 1 < len(pending):
                yield disk._survivor([*pending[:at], *torn, *pending[at + 1 :]])


def truncate(disk: MemoryDisk, path: str, size: int) -> None:
    """Simulate corruption by truncating both the visible and the durable contents to `size` bytes."""
    file = disk._file(path)
    del file.data[size:], file.durable_data[size:]
    file.size = min(file.size, size)
    file.durable_size = min(file.durable_size, size)


def content_hash(disk: MemoryDisk) -> bytes:
    """Return a hash of the visible file names, sizes and contents."""
    digest = hashlib.blake2b(digest_size=16)
    for directory, names in sorted(disk._names.items()):
        for name, file in sorted(names.items()):
            # Trailing zeros count the same whether or not they were written.
            data = bytes(file.data).rstrip(b"\0")
            digest.update(f"{directory}/{name}\0{file.size}\0{len(data)}\0".encode())
            digest.update(data)
    return digest.digest()


def _subsets(pending: Sequence[_Change], whole_up_to: int) -> Iterator[list[_Change]]:
    count = len(pending)
    if count <= whole_up_to:
        for bits in range(1 << count):
            yield [change for at, change in enumerate(pending) if bits >> at & 1]
        return
    for length in range(count + 1):
        yield list(pending[:length])
    for change in pending:
        yield [change]
    for size in (1, 2):
        for omitted in combinations(range(count), size):
            yield [change for at, change in enumerate(pending) if at not in omitted]


def _every_tear(write: _PendingWrite, step: int) -> Iterator[list[_Change]]:
    """Yield the partial results that an interrupted write can leave."""
    file, start, data = write.file, write.offset, write.data
    end = start + len(data)
    edges = list(range(start - start % SECTOR_BYTES + SECTOR_BYTES, end, SECTOR_BYTES))
    for cut in sorted({*range(start + 1, end, step), *edges, end - 1} - {start}):
        prefix = _PendingWrite(file, start, data[: cut - start])
        yield [prefix]
        yield [prefix, _Extend(file, end)]
    yield [_Extend(file, end)]
    bounds = [start, *edges, end]
    sectors: list[_Change] = [
        _PendingWrite(file, low, data[low - start : high - start]) for low, high in pairwise(bounds)
    ]
    missing = range(1, len(sectors)) if len(sectors) <= _SECTORS_MAX else (1,)
    for size in missing:
        for omitted in combinations(range(len(sectors)), size):
            yield [sector for at, sector in enumerate(sectors) if at not in omitted]


def rot(disk: SimDisk, rng: random.Random) -> str:
    """Flip one bit in the newest snapshot or in the log. Return its location, or "" if there is no data to corrupt.

    Only log data that is marked durable is eligible, because corruption in later data would look like a torn write.
    """
    names = [name for name in disk._names.get(DATA, {}) if not name.endswith((".tmp", ".broken"))]
    logs = sorted(name for name in names if name.startswith(SEGMENT_PREFIX))
    places = [(name, disk._names[DATA][name].size) for name in logs[:-1]]
    if logs and logs[-1] == disk.last_commit[0]:
        places.append(disk.last_commit)
    snapshots = [(name, disk._names[DATA][name].size) for name in sorted(names) if name.startswith(SNAPSHOT_PREFIX)]
    places = [(name, size) for name, size in (*places, *snapshots[-1:]) if size > 0]
    if not places:
        return ""
    name, size = rng.choice(places)
    held = len(disk._names[DATA][name].data)
    offset = rng.randrange(min(size, held) or 1)
    disk.flip(f"{DATA}/{name}", offset, 1 << rng.randrange(8))
    disk.corruption = f"a bit in {name} was flipped"
    return f"{name} at {offset}"
