"""Corrupts every byte of a data directory, and truncates every file at every length.

Recovery must either report the damage or return an acknowledged state. It must never return wrong data, lose data that
a surviving mark declares durable, or raise another error. `test_log` flips two bits of every byte of a log without
snapshots. These tests cover other bits, whole bytes, every length, and directories with snapshots.

Each byte is changed with one of several masks, or with all of them if `COORD_CRASH_POINTS=all`.
"""

import os
from collections.abc import Iterator

import pytest

from coord.testing.memory_disk import MemoryDisk
from simulated.storage.damage import Made, directory, is_state, start
from support.disk_faults import truncate
from support.storage_builders import PATH

ALL = os.environ.get("COORD_CRASH_POINTS") == "all"


def directories(*snapshots: int) -> pytest.MarkDecorator:
    """Parametrize over directories with these numbers of snapshots, with and without a final durability mark."""
    cases = [
        pytest.param(
            (clean, count),
            id=f"{'marked' if clean else 'unmarked'}, {count} snapshots",
            marks=() if ALL or count == snapshots[-1] else pytest.mark.slow,
        )
        for clean in (True, False)
        for count in snapshots
    ]
    return pytest.mark.parametrize("made", cases)


#: A directory with one snapshot tests nothing about the log that one with two does not.
for_segments = directories(0, 1, 2) if ALL else directories(0, 2)


def damaged_or_whole(made: Made, name: str, at: int, what: str, found_in: list[str]) -> None:
    """Damage a segment at byte `at`, check the recovery, and append the kind of its result to `found_in`."""
    disk = made.again()
    if what == "cut":
        truncate(disk, f"{PATH}/{name}", at)
    else:
        disk.flip(f"{PATH}/{name}", at, int(what))
    found = start(disk)
    where = f"{what} at {name}, byte {at}"
    records = made.records(name)
    if found.refusal:
        found_in.append("damage")
        assert at < records[-1].end, f"{where}: nothing was lost, yet {found.refusal}"
        return
    if at >= records[-1].end:
        found_in.append("unused")
        assert is_state(found, made.states[-1]), f"{where}: nothing was lost, but {found} was found"
        return
    # Only the last segment may end early, and it must keep every record that the remaining records declare durable.
    found_in.append("torn")
    assert name == made.segments[-1], f"{where}: a gap in the log was not detected"
    left = [record for record in records if record.end <= at]
    assert left, f"{where}: the loss of a segment's first record was not detected"
    assert is_state(found, made.after(left[-1])), f"{where}: {found}, but the log held up to {left[-1].sequence}"
    statements = [record.durable for record in (left if what == "cut" else records)]
    assert max(statements) <= left[-1].sequence, f"{where}: the loss of durable record {max(statements)} was missed"


def harmed(made: Made, path: str, at: int) -> Iterator[tuple[MemoryDisk, str]]:
    """Yield disks on which the file is truncated or changed at byte `at`, each with a description."""
    disk = made.again()
    truncate(disk, path, at)
    yield disk, "cut"
    masks = (0x01, 0x10, 0x80, 0xFF)
    for mask in masks if ALL else masks[at % 4 :][:1]:
        disk = made.again()
        disk.flip(path, at, mask)
        yield disk, f"changed by {mask:#x}"


def contents(disk: MemoryDisk) -> dict[str, bytes]:
    """Return the contents of all files except LOCK, to which every start writes its process id."""
    paths = [f"{PATH}/{name}" for name in disk.names(PATH) if name != "LOCK"]
    return {path: disk.read(path, 0, disk.size(path)) for path in paths}


@for_segments
def test_every_length_of_every_segment(made: tuple[bool, int]) -> None:
    directory_made = directory(clean=made[0], snapshots=made[1])
    taken: list[str] = []
    for name in directory_made.segments:
        for length in range(directory_made.size(name)):
            damaged_or_whole(directory_made, name, length, "cut", taken)
    assert {"damage", "torn", "unused"} <= set(taken), "a kind of result never occurred"


@for_segments
@pytest.mark.parametrize("masks", [(0x02,), (0x24,), (0xFF,)] if ALL else [(0x02, 0x24, 0xFF)], ids=str)
def test_every_byte_of_every_segment(made: tuple[bool, int], masks: tuple[int, ...]) -> None:
    directory_made = directory(clean=made[0], snapshots=made[1])
    taken: list[str] = []
    for name in directory_made.segments:
        for at in range(directory_made.size(name)):
            damaged_or_whole(directory_made, name, at, str(masks[at % len(masks)]), taken)
    assert taken.count("damage") > 500
    # Only the last record can pass as torn, because no later record declares it durable. It may be the mark itself.
    last = directory_made.records(directory_made.segments[-1])[-1]
    assert taken.count("torn") == last.end - last.start, "more than the last record could be lost undetected"


@directories(1, 2)
def test_every_byte_and_every_length_of_every_snapshot(made: tuple[bool, int]) -> None:
    """A corrupt snapshot loses no data, because the previous snapshot and the log are enough."""
    directory_made = directory(clean=made[0], snapshots=made[1])
    names = directory_made.files("snapshot-")
    assert len(names) == made[1]
    for name in names:
        path, size = f"{PATH}/{name}", directory_made.size(name)
        for at in range(size):
            for disk, what in harmed(directory_made, path, at):
                found = start(disk)
                where = f"{name} {what} at byte {at}"
                assert not found.refusal, f"{where}: {found.refusal}"
                whole = [one for one in directory_made.snapshots if not name.endswith(f"{one[0]:020d}")]
                # Recovery reads the older snapshot only if it needs it, and always verifies the newest.
                newest = directory_made.snapshots[-1]
                expected = {newest} if name != names[-1] else {whole[-1] if whole else (0, 0)}
                assert found.snapshot in expected, f"{where}: snapshot {found.snapshot} was used"
                assert is_state(found, directory_made.states[-1]), f"{where}: {found}"


@pytest.mark.parametrize("clean", [True, False])
def test_every_byte_and_every_length_of_the_identity(clean: bool) -> None:
    made = directory(clean=clean, snapshots=1)
    path = f"{PATH}/identity"
    for at in range(made.size("identity")):
        for disk, what in harmed(made, path, at):
            before = contents(disk)
            assert "is damaged or unreadable" in start(disk).refusal, f"{what} at byte {at}: damage not detected"
            assert contents(disk) == before, f"{what} at byte {at}: the directory was changed"


@pytest.mark.parametrize("name", ["LOCK", "reserve"])
def test_corruption_of_files_without_data_is_harmless(name: str) -> None:
    made = directory(clean=False, snapshots=1)
    for at in range(made.size(name)):
        for cut in (True, False):
            disk = made.again()
            if cut:
                truncate(disk, f"{PATH}/{name}", at)
            else:
                disk.flip(f"{PATH}/{name}", at, 0xFF)
            found = start(disk)
            assert is_state(found, made.states[-1]), f"{name}, byte {at}: {found}"
