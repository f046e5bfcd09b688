"""Compares every disk and wire format with its golden file, because the next release must be able to read them.

Any change of a format fails this test. If the format is unreleased, run `pytest tests/pure/golden --rewrite` and review
the diff. The files of a released version never change: add files for a new version. See CONTRIBUTING.md.
"""

import socket
from functools import partial
from pathlib import Path
from typing import get_args

import pytest

from coord._backends.control import protocol
from coord._consensus.machine import command_checks
from coord._consensus.machine.state_machine import Machine
from coord._consensus.raft.batch import KINDS, read_batch
from coord._consensus.raft.membership import membership_in
from coord._consensus.storage.directory import read_identity
from coord._consensus.storage.recovery import read_log
from coord._consensus.storage.snapshots import read_meta, verify_content
from coord._consensus.wire import client_codec
from coord._consensus.wire.client_messages import ClientMessage
from coord._consensus.wire.peer_codec import decode
from coord._consensus.wire.version import NEWEST, OLDEST
from coord.cli.recovery import snapshot as saved_snapshot
from pure.golden import samples
from pure.golden.client_samples import CLIENT_IDENTITY, FROM_CLIENT, FROM_HOME, HOME
from pure.golden.samples import BATCHES, COMMANDS_IN_ORDER, COMMANDS_OF, CONTROL, IDENTITY, PATH, VOTE
from pure.golden.text_form import HERE, agrees, from_text, to_text
from pure.wire.samples import SAMPLES, A, B, sent, since

#: The supported protocol versions.
VERSIONS = range(OLDEST, NEWEST + 1)
#: Golden files that tests/simulated/paxos/test_input.py checks.
OF_PAXOS = {"acceptor_v1.txt", "paxos_v2.txt", "segment_v2.txt"}


def lines(golden: str) -> dict[str, str]:
    return dict(line.split(": ", 1) for line in golden.splitlines())


@pytest.mark.parametrize("version", VERSIONS)
def test_frames(version: int, rewrite: bool) -> None:
    """One frame of each kind that members exchange."""
    sender = A._replace(max_version=version)
    known = {name: message for name, message in SAMPLES.items() if since(message) <= version}
    now = "".join(f"{name}: {sent(message, sender).hex()}\n" for name, message in known.items())
    golden = agrees(f"wire_v{version}.txt", now, rewrite)
    for name, frame in lines(golden).items():
        assert decode(bytes.fromhex(frame), B) == (sender, SAMPLES[name])


@pytest.mark.parametrize("version", VERSIONS)
def test_frames_of_clients(version: int, rewrite: bool) -> None:
    """One frame of each kind, in both directions."""
    client, home = CLIENT_IDENTITY._replace(max_version=version), HOME._replace(max_version=version)
    encode = partial(client_codec.encode, version=version)
    said = {
        **{name: (encode(client, home.name, m), m) for name, m in FROM_CLIENT.items()},
        **{name: (encode(home, client.name, m), m) for name, m in FROM_HOME.items()},
    }
    assert {type(message) for _, message in said.values()} == set(get_args(ClientMessage)), "a sample of each"
    if version < 2:
        del said["long ask"], said["renewed with age"], said["side submit"], said["side ask"]
    if version < 3:
        del said["outcomes"], said["declined"]
    now = "".join(f"{name}: {frame.hex()}\n" for name, (frame, _) in said.items())
    read = {name: bytes.fromhex(frame) for name, frame in lines(agrees(f"client_v{version}.txt", now, rewrite)).items()}
    for name in FROM_CLIENT.keys() & said.keys():
        assert client_codec.decode_from_client(read[name], HOME) == (client, FROM_CLIENT[name])
    for name in FROM_HOME.keys() & said.keys():
        assert client_codec.decode_from_member(read[name], CLIENT_IDENTITY) == (home, FROM_HOME[name])


@pytest.mark.parametrize("version", COMMANDS_OF)
def test_commands_and_what_they_do(version: int, rewrite: bool) -> None:
    """Replies and state hashes are recorded too: if a command changed its meaning, two releases would diverge."""
    assert {decoded[0] for some in COMMANDS_OF.values() for _, _, decoded in some} == command_checks._CHECKS.keys(), (
        "a sample of each"
    )
    now = ""
    for (name, payload, _), (machine, outcome) in zip(COMMANDS_OF[version], samples.replay(version), strict=True):
        now += f"{name}: {payload.hex()} -> {outcome}, state {machine.state_hash:016x}\n"
    golden = agrees(f"commands_v{version}.txt", now, rewrite)
    for name, _, decoded in COMMANDS_OF[version]:
        written, _, _ = lines(golden)[name].partition(" -> ")
        assert command_checks.decode(bytes.fromhex(written), version) == decoded


@pytest.mark.parametrize(
    ("version", "name"), [(2, "state_v3.txt"), (3, "state_v4.txt"), (4, "state_v5.txt"), (6, "state_v6.txt")]
)
def test_the_state_of_a_protocol_version(version: int, name: str, rewrite: bool) -> None:
    *_, (machine, _) = samples.replay(version)
    _, data = from_text(agrees(name, to_text("state", b"".join(machine.capture().chunks())), rewrite))
    restored = Machine()
    restored.restore([data])
    assert restored.state_hash == machine.state_hash


def test_batches(rewrite: bool) -> None:
    assert {batch.kind for batch in BATCHES.values()} == set(KINDS), "a sample of each"
    golden = agrees("batches_v1.txt", "".join(f"{name}: {b.data.hex()}\n" for name, b in BATCHES.items()), rewrite)
    read = {name: read_batch(bytes.fromhex(data)) for name, data in lines(golden).items()}
    assert read == BATCHES
    for name, batch in read.items():
        for field in ("kind", "term", "first", "last", "time"):
            assert getattr(batch, field) == getattr(BATCHES[name], field)
    assert membership_in(read["membership"]) == samples.MEMBERSHIP_SAMPLE


@pytest.fixture
def golden_files(rewrite: bool) -> dict[str, tuple[str, bytes]]:
    """The files of a member's data directory, read from the golden files."""
    written = samples.write_directory().files
    assert list(written) == ["identity", "segment", "snapshot"]
    golden = {what: agrees(f"{what}_v1.txt", to_text(*file), rewrite) for what, file in written.items()}
    return {what: from_text(text) for what, text in golden.items()}


def test_a_data_directory(golden_files: dict[str, tuple[str, bytes]]) -> None:
    disk = samples.disk_with(golden_files)
    assert read_identity(disk, PATH) == IDENTITY
    reading = read_log(disk, PATH)
    assert (reading.damage, reading.torn_tail) == ("", None)
    assert reading.replay.batches == list(BATCHES.values())
    assert reading.replay.hard_state == VOTE
    assert reading.replay.commit == BATCHES["more commands"].last
    path = f"{PATH}/{golden_files['snapshot'][0]}"
    meta = read_meta(disk, path)
    assert meta == samples.write_directory().meta
    verify_content(disk, path, meta)


def test_a_member_starts_on_the_golden_directory_with_its_old_state(golden_files: dict[str, tuple[str, bytes]]) -> None:
    meta = samples.write_directory().meta
    storage = samples.storage_on(samples.disk_with(golden_files))
    recovered = storage.recover()
    assert (recovered.damage, recovered.notes) == ("", [])
    assert (recovered.hard_state, recovered.snapshot, recovered.commit) == (VOTE, meta, 24)
    assert recovered.batches == list(BATCHES.values())[1:]
    machine, before = Machine(), samples.machine_at(meta.index)
    machine.restore([storage.read_snapshot(meta.index, 0, meta.size)])
    assert (machine.applied_index, machine.state_hash) == (meta.index, before.state_hash)
    for name in (*before.locks.names(), *machine.locks.names()):
        assert (machine.locks.holders(name), machine.locks.queue(name)) == (
            before.locks.holders(name),
            before.locks.queue(name),
        )
    for index, (_, payload, _) in enumerate(COMMANDS_IN_ORDER[meta.index :], start=meta.index + 1):
        after = before.apply(index, samples.TERM, samples.time_of(index), payload)
        assert machine.apply(index, samples.TERM, samples.time_of(index), payload) == after
    assert machine.state_hash == before.state_hash


def test_the_snapshot_has_rows_of_every_kind() -> None:
    """Otherwise the golden file would not cover some kinds of rows."""
    counts = samples.machine_at(samples.write_directory().meta.index).capture()._header[-8:]
    assert all(counts), counts


def test_a_saved_snapshot(tmp_path: Path, rewrite: bool) -> None:
    """The file that `coord snapshot save` writes."""
    machine = samples.machine_at(22)
    said = saved_snapshot.BackupMetadata(
        *("orders", f"{A.fingerprint:016x}{samples.GROUP_NUMBER:016x}", "a", 22, samples.TERM, machine.time),
        *(samples.MEMBERSHIP_SAMPLE, 4, 0, b"", machine.state_hash),
    )
    path = tmp_path / "saved"
    said = saved_snapshot.write_file(str(path), said, machine.capture().chunks())
    name, data = from_text(agrees("backup_v1.txt", to_text("saved", path.read_bytes()), rewrite))
    path.with_name("golden").write_bytes(data)
    read, state = saved_snapshot.read_file(str(path.with_name("golden")))
    assert (name, read) == ("saved", said)
    assert (state.index, state.digest()) == (22, machine.state_hash)


def test_control_frames(rewrite: bool) -> None:
    ours, theirs = socket.socketpair()
    with ours, theirs:
        now = {}
        for name, message in CONTROL.items():
            protocol.send_frame(ours, message)
            now[name] = theirs.recv(1 << 16).hex()
        golden = agrees("control_v1.txt", "".join(f"{name}: {frame}\n" for name, frame in now.items()), rewrite)
        for name, frame in lines(golden).items():
            ours.sendall(bytes.fromhex(frame))
            assert protocol.receive_frame(theirs) == CONTROL[name]


def test_every_golden_file_is_checked() -> None:
    names = {f"{name}_v{version}.txt" for name in ("wire", "client") for version in VERSIONS}
    names |= {f"commands_v{version}.txt" for version in COMMANDS_OF}
    names |= {f"{name}_v1.txt" for name in ("batches", "identity", "segment", "snapshot", "backup", "control")}
    names.add("postgres_v1.txt")  # see test_postgres.py
    assert {path.name for path in HERE.glob("*.txt")} == names | {f"state_v{n}.txt" for n in (3, 4, 5, 6)} | OF_PAXOS
