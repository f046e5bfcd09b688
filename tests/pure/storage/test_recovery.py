"""With any combination of damage to a data directory, a member refuses to start or recovers an acknowledged state.

`tests/simulated/storage/test_every_byte` tries each kind of damage alone. The kinds are changed bytes, zeroed or
swapped sectors, misplaced stale bytes, and truncated, swapped, removed or renamed files.
"""

from hypothesis import given, settings
from hypothesis import strategies as st

from coord.testing.memory_disk import SECTOR_BYTES, MemoryDisk
from simulated.storage.damage import Made, directory, is_state, start
from support.disk_faults import truncate
from support.storage_builders import PATH

MADE = {
    (clean, snapshots): directory(clean=clean, snapshots=snapshots) for clean in (True, False) for snapshots in (0, 2)
}
PROPERTIES = settings.get_profile("properties")


def overwrite(disk: MemoryDisk, path: str, at: int, data: bytes) -> None:
    """Overwrite the bytes at offset `at`, without extending the file."""
    present = disk.read(path, at, len(data))
    for step, (old, new) in enumerate(zip(present, data, strict=False)):
        disk.flip(path, at + step, old ^ new)


@st.composite
def harmed(draw: st.DrawFn, names: st.SearchStrategy[str], disk: MemoryDisk) -> str:
    """Damage `disk` in one random way, and return a description of the damage."""
    name = draw(names)
    path, size = f"{PATH}/{name}", disk.size(f"{PATH}/{name}")
    what = draw(st.sampled_from(["flip", "flip", "change", "zero", "stale", "cut", "swap", "remove"]))
    # Prefer offsets that contain data.
    used = len(disk.read(path, 0, size).rstrip(b"\0"))
    at = draw(st.integers(0, max(used - 1, 0)) | st.integers(0, max(size - 1, 0)))
    if what == "flip":
        disk.flip(path, at, draw(st.integers(1, 255)))
    elif what == "change":
        overwrite(disk, path, at, draw(st.binary(min_size=1, max_size=40)))
    elif what == "zero":
        low = at - at % SECTOR_BYTES if draw(st.booleans()) else at
        overwrite(disk, path, low, bytes(draw(st.sampled_from([1, 48, SECTOR_BYTES, 2 * SECTOR_BYTES]))))
    elif what == "stale":
        source = f"{PATH}/{draw(names)}"
        begin = draw(st.integers(0, max(disk.size(source) - 1, 0)))
        overwrite(disk, path, at, disk.read(source, begin, draw(st.sampled_from([48, 150, SECTOR_BYTES]))))
    elif what == "cut":
        truncate(disk, path, at)
    elif what == "swap":
        other = draw(names)
        if other != name:
            for old, new in ((path, f"{PATH}/x"), (f"{PATH}/{other}", path), (f"{PATH}/x", f"{PATH}/{other}")):
                disk.rename(old, new)
    else:
        disk.unlink(path)
    return f"{what} {name} at {at}"


@PROPERTIES
@given(st.sampled_from(sorted(MADE)), st.integers(1, 4), st.data())
def test_any_damage_is_refused_or_leaves_an_acknowledged_state(
    which: tuple[bool, int], times: int, data: st.DataObject
) -> None:
    """A start never returns data that was not written, and raises only the documented errors."""
    made = MADE[which]
    disk = made.again()
    for _ in range(times):
        names = [name for name in disk.names(PATH) if name != "LOCK"]
        if names:
            data.draw(harmed(st.sampled_from(names), disk), label="harm")
    found = start(disk)
    if not found.refusal:
        assert any(is_state(found, state) for state in made.states), f"{found} was never the state"


@PROPERTIES
@given(st.sampled_from(sorted(MADE)), st.integers(1, 3), st.data())
def test_damage_before_the_last_segment_is_refused_or_loses_nothing(
    which: tuple[bool, int], times: int, data: st.DataObject
) -> None:
    """Later segments and snapshots prove that the earlier data existed, so its loss is always detected."""
    made = MADE[which]
    disk = made.again()
    older = made.segments[:-1] + made.files("snapshot-")[:1]
    for _ in range(times):
        left = sorted(set(older) & set(disk.names(PATH)))
        if left:
            data.draw(harmed(st.sampled_from(left), disk), label="harm")
    found = start(disk)
    assert found.refusal or is_state(found, made.states[-1]), f"{found}, but {made.states[-1]} was promised"


@PROPERTIES
@given(st.sampled_from(sorted(MADE)), st.data())
def test_a_refused_directory_is_unchanged_and_refused_again(which: tuple[bool, int], data: st.DataObject) -> None:
    disk = MADE[which].again()
    segments = MADE[which].segments
    data.draw(harmed(st.sampled_from(segments), disk), label="harm")
    before = logs(disk)
    first = start(disk)
    if first.refusal:
        assert logs(disk) == before, "a log that is not trusted was changed"
        disk.restart()
        assert start(disk).refusal == first.refusal, "the second start had a different result"


def logs(disk: MemoryDisk) -> dict[str, bytes]:
    return {name: disk.read(f"{PATH}/{name}", 0, 1 << 20) for name in disk.names(PATH) if name != "LOCK"}


def test_the_undamaged_directories_match_their_description() -> None:
    for (clean, snapshots), made in MADE.items():
        assert isinstance(made, Made)
        assert len(made.segments) >= 2, f"{clean}, {snapshots}: too few segments to tell the last from the others"
        assert is_state(start(made.again()), made.states[-1]), f"{clean}, {snapshots}: damaged from the start"
