"""Target `snapshot`: a state is restored completely or rejected, and a restored state works and can be saved again.

The first byte selects whether the rest is a state or a whole snapshot file, and whether lengths and hashes are repaired
first.
"""

import hashlib
import re
import struct
import zlib

import msgpack

from coord._consensus.machine import commands
from coord._consensus.machine.state_machine import Machine
from coord._consensus.machine.state_snapshot import MAGIC, DamagedState
from coord._consensus.storage.snapshots import DamagedSnapshot, SnapshotStore, read_meta, verify_content
from coord._consensus.storage.wal import Reserve
from coord._consensus.wire.version import NEWEST
from coord.errors import IdentityError
from pure.golden import samples

AS_IT_IS, FILE = 0x80, 0x40
_DIRECTORY = samples.write_directory()
_NAME, _WHOLE = _DIRECTORY.files["snapshot"]
_PATH = f"{samples.PATH}/{_NAME}"
_HEADER_BYTES = 16
_COMMANDS = [*samples.COMMANDS_OF[4], *samples.COMMANDS_IN_ORDER]
#: The log index of the lagging member that receives the snapshot.
_BEHIND = 7
_LENGTH = struct.Struct("<I")
_HASHES = re.compile(r"contents hash to (0x[0-9a-f]+), but the header specifies (0x[0-9a-f]+)")


def seeds() -> list[bytes]:
    """Return the state after each sample command, and one snapshot file."""
    machines = (machine for version in samples.COMMANDS_OF for machine, _ in samples.replay(version))
    states = [b"\0" + b"".join(machine.capture().chunks()) for machine in machines]
    return [*states, bytes([FILE]) + _WHOLE]


def run(data: bytes) -> None:
    if not data:
        return
    if data[0] & FILE:
        _read_file(data[1:] if data[0] & AS_IT_IS else repaired_file(data[1:]))
    else:
        _read_state(data[1:], repair=not data[0] & AS_IT_IS)


def _read_state(data: bytes, *, repair: bool) -> None:
    if repair and len(data) > len(MAGIC) + 5:
        at = len(MAGIC) + 1
        data = data[:at] + _LENGTH.pack(len(data) - at - 4) + data[at + 4 :]
    machine = Machine()
    try:
        machine.restore([data])
    except DamagedState as error:
        wrong = _HASHES.search(str(error))
        if not repair or wrong is None:
            return
        right, said = (msgpack.packb(int(number, 16)) for number in wrong.groups())
        data = data.replace(said, right, 1)
        try:
            machine.restore([data])
        except DamagedState:
            return
    _take_over(data, machine)
    _work(machine)


def _take_over(data: bytes, read: Machine) -> None:
    """Restore the state on a lagging member, which derives watch events from the difference."""
    machine = samples.machine_at(_BEHIND)
    if machine.applied_index > read.applied_index:
        return
    machine.restore([data])
    for change in machine.take_changes():
        assert change.revision <= read.applied_index
    machine.take_session_events()
    machine.take_lock_events()
    assert machine.state_hash == read.state_hash


def _work(machine: Machine) -> None:
    """Apply every kind of command to the state, let everything in it expire, and check that it can be saved."""
    index, time = machine.applied_index, machine.time
    if index > 1 << 62 or time > 1 << 61:
        return  # no real group reaches such an index or time
    sessions = list(machine.sessions)
    machine.protocol = NEWEST
    for number, (_, payload, _) in enumerate(_COMMANDS, start=1):
        machine.apply(index + number, samples.TERM, time + number, payload)
    index += len(_COMMANDS)
    for session in sessions:
        index += 1
        machine.apply(index, samples.TERM, time, commands.expire_session(session, samples.TERM))
    for later in (1 << 32, 1 << 40, 1 << 62):
        index += 1
        machine.apply(index, samples.TERM, time + later, commands.tick())
    whole = b"".join(machine.capture().chunks())
    again = Machine()
    again.restore([whole])
    assert again.state_hash == machine.state_hash


def repaired_file(data: bytes) -> bytes:
    """Return `data` with a correct content hash and a correct metadata checksum."""
    if len(data) < _HEADER_BYTES * 2:
        return data
    length = min(_LENGTH.unpack_from(data, len(data) - 16)[0], len(data) - 2 * _HEADER_BYTES)
    content, meta = data[_HEADER_BYTES : -16 - length], data[-16 - length : -16]
    try:
        row = msgpack.unpackb(meta)
        row[6], row[7] = len(content), hashlib.sha256(content).digest()
        meta = msgpack.packb(row)
    except ValueError, TypeError, IndexError, KeyError, msgpack.UnpackException:
        pass
    return data[:_HEADER_BYTES] + content + meta + struct.pack("<II", len(meta), zlib.crc32(meta)) + data[-8:]


def _read_file(data: bytes) -> None:
    disk = samples.disk_with({"snapshot": (_NAME, data)})
    store = SnapshotStore(disk, samples.PATH, Reserve(disk, samples.PATH, 0))
    try:
        newest, broken = store.load()
    except IdentityError:
        return
    assert (newest is None) == (len(broken) == 1)
    if newest is None:
        return
    try:
        assert read_meta(disk, _PATH) == newest
        verify_content(disk, _PATH, newest)
        Machine().restore([store.read(newest.index, 0, newest.size)])
    except DamagedSnapshot, DamagedState:
        return
