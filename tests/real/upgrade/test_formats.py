"""Files of a newer format are rejected with their version and left unchanged. They are not treated as corrupt."""

import struct
import zlib
from collections.abc import Callable
from pathlib import Path

import msgpack
import pytest

import coord
from coord._consensus.machine import state_snapshot as state
from coord._consensus.machine.state_machine import Machine
from coord._consensus.storage import directory, records, snapshots
from coord.cli.main import main
from coord.testing.memory_disk import MemoryDisk
from pure.golden import samples
from pure.golden.samples import PATH


def newer_segment(data: bytes) -> bytes:
    changed = bytearray(data)
    struct.pack_into("<H", changed, 8, records.FORMAT_VERSION + 1)
    header = bytes(changed[: records.SEGMENT_HEADER_BYTES - 4])
    struct.pack_into("<I", changed, len(header), zlib.crc32(header))
    return bytes(changed)


def newer_identity(data: bytes) -> bytes:
    version, *row = msgpack.unpackb(data[16:])
    payload: bytes = msgpack.packb([version + 1, *row, "what a later version adds"])
    return struct.pack("<8sII", directory.MAGIC, len(payload), zlib.crc32(payload)) + payload


def newer_snapshot(data: bytes) -> bytes:
    length, _, end = struct.unpack("<II8s", data[-16:])
    version, *row = msgpack.unpackb(data[-16 - length : -16])
    description: bytes = msgpack.packb([version + 1, *row, "what a later version adds"])
    begin = struct.pack("<8sH6x", snapshots.MAGIC, version + 1) + data[16 : -16 - length]
    return begin + description + struct.pack("<II8s", len(description), zlib.crc32(description), end)


#: For each kind of file, the function that converts it to a newer format, and the pattern of the expected error.
NEWER: dict[str, tuple[Callable[[bytes], bytes], str]] = {
    "identity": (
        newer_identity,
        rf"{directory.IDENTITY} was written by newer software\. Its format version is {directory.FORMAT_VERSION + 1}, "
        rf"and this release supports {directory.FORMAT_VERSION}\.",
    ),
    "segment": (
        newer_segment,
        r"wal-0{15}1 of the log was written by newer software\. Its format version is "
        rf"{records.FORMAT_VERSION + 1}, and this release supports 1, {records.FORMAT_VERSION}\.",
    ),
    "snapshot": (
        newer_snapshot,
        rf"snapshot-0{{18}}22 was written by newer software\. Its format version is {snapshots.FORMAT_VERSION + 1}, "
        rf"and this release supports {snapshots.FORMAT_VERSION}\.",
    ),
}


def contents(disk: MemoryDisk) -> dict[str, bytes]:
    return {name: disk.read(f"{PATH}/{name}", 0, 1 << 20) for name in disk.names(PATH) if name != directory.LOCK}


@pytest.mark.parametrize("what", NEWER)
def test_a_file_of_a_newer_format_is_refused_and_not_touched(what: str) -> None:
    files = samples.write_directory().files
    change, text = NEWER[what]
    name, data = files[what]
    disk = samples.disk_with({**files, what: (name, change(data))})
    before = contents(disk)
    with pytest.raises(coord.IdentityError, match=text) as caught:
        samples.storage_on(disk).recover()
    assert "Nothing was changed, and nothing is damaged" in str(caught.value)
    assert contents(disk) == before


@pytest.mark.parametrize("what", ["identity", "segment"])
def test_a_corrupt_version_is_reported_as_damage(what: str) -> None:
    """The checksum distinguishes a flipped bit from a newer format."""
    files = samples.write_directory().files
    name, data = files[what]
    changed = bytearray(data)
    changed[8 if what == "segment" else 17] ^= 0x02
    disk = samples.disk_with({**files, what: (name, bytes(changed))})
    if what == "identity":
        with pytest.raises(coord.StorageError, match="is damaged or unreadable"):
            samples.storage_on(disk)
    else:
        assert "checksum does not match" in samples.storage_on(disk).recover().damage


def test_a_snapshot_with_a_corrupt_version_is_set_aside() -> None:
    files = samples.write_directory().files
    name, data = files["snapshot"]
    changed = bytearray(data)
    changed[8] ^= 0x02
    disk = samples.disk_with({**files, "snapshot": (name, bytes(changed))})
    recovered = samples.storage_on(disk).recover()
    assert (recovered.damage, recovered.snapshot) == ("", None)
    assert [note for note in recovered.notes if f"{name} is unreadable and was set aside" in note]


@pytest.fixture
def newer_directory(tmp_path: Path) -> Path:
    """Return the data directory of a stopped single-member group whose log has a newer format."""
    with coord.Node(data_dir=tmp_path / "data", registry=None) as node:
        node.config["k"] = 1
    for path in (tmp_path / "data").glob("wal-*"):
        path.write_bytes(newer_segment(path.read_bytes()))
    return tmp_path / "data"


def test_a_member_does_not_start_on_newer_data(newer_directory: Path) -> None:
    before = {path.name: path.read_bytes() for path in newer_directory.glob("wal-*")}
    with pytest.raises(coord.IdentityError, match="was written by newer software") as caught:
        coord.Node(data_dir=newer_directory, registry=None).start()
    assert f"Install a release that reads version {records.FORMAT_VERSION + 1}" in str(caught.value)
    assert {path.name: path.read_bytes() for path in newer_directory.glob("wal-*")} == before


@pytest.mark.parametrize("command", ["verify", "dump"])
def test_the_wal_commands_report_a_newer_format(
    newer_directory: Path, command: str, capsys: pytest.CaptureFixture[str]
) -> None:
    assert main(["wal", command, str(newer_directory)]) != 0
    output = capsys.readouterr()
    assert "was written by newer software" in output.err
    assert "damaged" not in output.out


def test_a_newer_state_is_refused_by_its_version() -> None:
    chunks = list(samples.machine_at(5).capture().chunks())
    assert chunks[0] == state.MAGIC + bytes([state.PLAIN_FORMAT])
    newer = [state.MAGIC + bytes([state.FORMAT_VERSION + 1]), *chunks[1:]]
    machine = Machine()
    with pytest.raises(
        state.DamagedState, match=f"^unsupported format version {state.FORMAT_VERSION + 1}; this release reads"
    ):
        machine.restore(newer)
    assert machine.applied_index == 0


@pytest.mark.parametrize(
    ("readers", "newest"),
    [
        pytest.param(records._HEADER_READERS, records.FORMAT_VERSION, id="segment"),
        pytest.param(directory._READERS, directory.FORMAT_VERSION, id="identity"),
        pytest.param(snapshots._READERS, snapshots.FORMAT_VERSION, id="snapshot"),
        pytest.param(state._READERS, state.FORMAT_VERSION, id="state"),
    ],
)
def test_the_newest_format_has_a_reader(readers: dict[int, object], newest: int) -> None:
    """Each format has a table of readers by version. The newest version is the one that coord writes."""
    assert max(readers) == newest


def test_an_older_version_is_read_by_its_own_reader(monkeypatch: pytest.MonkeyPatch) -> None:
    """Simulates a later release, for which the current format is the older version."""
    files = samples.write_directory().files
    name, data = files["identity"]
    monkeypatch.setitem(directory._READERS, directory.FORMAT_VERSION + 1, lambda row: directory._read_1(row[:-1]))
    for each in (data, newer_identity(data)):
        disk = samples.disk_with({"identity": (name, each)})
        assert directory.read_identity(disk, PATH) == samples.IDENTITY
