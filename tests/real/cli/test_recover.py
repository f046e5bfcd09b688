"""Tests for `coord recover --force-new-cluster`, and for crashes during a recovery or a restore."""

import errno
import json
import os
import pty
import shutil
import subprocess
import sys
import threading
from collections.abc import Callable, Iterator
from hashlib import sha256
from pathlib import Path

import pytest

from coord._backends.control.errors import FAILED, NO_QUORUM, USAGE
from coord._consensus.machine.lock_table import EPOCH_SHIFT
from coord._consensus.raft.membership import membership_of
from coord._consensus.raft.messages import HardState, Persist, SnapshotMeta
from coord._consensus.storage.base import Recovered
from coord._consensus.storage.directory import IDENTITY, StoredIdentity, open_directory
from coord._consensus.storage.disk import DiskStorage
from coord._consensus.storage.offline import MARKER, make_directory, open_stopped
from coord._entry_points.node import Node
from coord._features.fencing.guard import FenceGuard
from coord.errors import CoordError, StaleToken, StorageError
from coord.testing.memory_disk import MemoryDisk
from real.cli.recovered_groups import token_of, wait_for_leader
from simulated.storage.crash_workload import CHANGING
from support.command_line import (
    NAMES,
    QUICK,
    StartNode,
    Trio,
    environment,
    error_line,
    output,
    parsed,
    run,
)
from support.disk_faults import content_hash, crash_subsets
from support.storage_builders import PATH, appended, batch, counter_mint, fresh_storage, put, take_snapshot, voted
from support.waiting import MAX_WAIT, until

# The state of the disk after a crash at any point.

SEGMENT_BYTES = 600
CONTENT = b"".join(sha256(b"%d" % number).digest() for number in range(40))
MEMBERSHIP = membership_of({"a": "ipc:///tmp/a"})
#: The state that a member recovers from its disk at startup.
Start = tuple[HardState, SnapshotMeta | None, tuple[bytes, ...], int]


def meta_at(index: int, term: int) -> SnapshotMeta:
    return SnapshotMeta(index, term, 7, MEMBERSHIP, index, len(CONTENT), sha256(CONTENT).digest(), 99)


def start_on(disk: MemoryDisk) -> Start:
    """Recover the disk as a starting node does. Raises CoordError if the node would refuse to start."""
    directory = open_directory(PATH, group="g", name="a", fingerprint=77, mint=counter_mint(), files=disk)
    storage = DiskStorage(directory, mint=counter_mint(), fsync="inline", segment_bytes=SEGMENT_BYTES)
    try:
        recovered = storage.recover()
        if recovered.damage:
            raise StorageError(recovered.damage)
        snapshot = recovered.snapshot
        if snapshot is not None:
            size = len(storage.read_snapshot(snapshot.index, 0, snapshot.size))
            assert size == snapshot.size, "the recovered snapshot is incomplete"
        return seen(recovered)
    finally:
        storage.close()


def seen(recovered: Recovered) -> Start:
    batches = tuple(each.data for each in recovered.batches)
    return recovered.hard_state, recovered.snapshot, batches, recovered.commit


def survivors(disk: MemoryDisk, act: Callable[[], None]) -> Iterator[MemoryDisk]:
    """Yield each distinct disk state that a power failure during `act` can leave."""
    seen_already: set[bytes] = set()
    kept: list[MemoryDisk] = []

    def look(kind: str) -> None:
        if kind in CHANGING:
            for survivor in crash_subsets(disk, torn_step=16):
                mark = content_hash(survivor)
                if mark not in seen_already:
                    seen_already.add(mark)
                    kept.append(survivor)

    disk.before = look
    act()
    disk.before = None
    look("sync")
    yield from kept


def restore_on(disk: MemoryDisk) -> None:
    make_directory(
        PATH,
        StoredIdentity("g", "a", 5, 77, group_number=9),
        meta_at(1000, 4),
        [CONTENT[:100], CONTENT[100:]],
        HardState(6),
        [batch(1001, 5)],
        mint=counter_mint(),
        files=disk,
        segment_bytes=SEGMENT_BYTES,
    )


def test_a_restore_is_atomic_across_crashes() -> None:
    """No member may start on a partial directory. Two that treated it as empty would bootstrap an empty group."""
    restored: Start = (HardState(6), meta_at(1000, 4), (batch(1001, 5).data,), 1000)
    outcomes: dict[str, int] = {"fresh": 0, "refused": 0, "whole": 0}
    disk = MemoryDisk()
    for survivor in survivors(disk, lambda: restore_on(disk)):
        names = set(survivor.names(PATH)) if PATH in survivor._names else set()
        if IDENTITY in names:
            outcomes["whole"] += 1
            assert start_on(survivor) == restored, f"with {sorted(names)}"
            continue
        if names <= {"LOCK"}:
            outcomes["fresh"] += 1
        else:
            outcomes["refused"] += 1
            with pytest.raises(CoordError):
                start_on(survivor)
            assert IDENTITY not in survivor.names(PATH), f"a refused start formatted {sorted(names)}"
        survivor.restart()
        restore_on(survivor)
        assert start_on(survivor) == restored, f"the repeated restore, after a crash that left {sorted(names)}"
    assert min(outcomes.values()) > 0, outcomes
    assert outcomes["refused"] > 20, f"too few crash states were checked: {outcomes}"
    assert start_on(disk) == restored
    assert MARKER not in disk.names(PATH)


def test_a_restore_fails_cleanly_on_every_error() -> None:
    """Whichever disk operation fails, the directory is either complete or can be restored again."""
    restored: Start = (HardState(6), meta_at(1000, 4), (batch(1001, 5).data,), 1000)
    failed = 0
    for kind in ("create", "write", "sync", "rename", "sync_directory"):
        for nth in range(1, 12):
            disk = MemoryDisk()
            disk.fail(kind, nth)
            try:
                restore_on(disk)
            except CoordError:
                failed += 1
                if IDENTITY not in disk.names(PATH):
                    disk.restart()
                    restore_on(disk)
            disk.restart()
            assert start_on(disk) == restored, f"call {nth} of {kind} failed"
    assert failed > 20, "too few failures were injected"


def old_member() -> MemoryDisk:
    """A member's disk with a snapshot, a log after it, and a vote."""
    disk, storage = fresh_storage(SEGMENT_BYTES)
    put(storage, voted(1, 1, "a"), *(appended(seq, seq - 1, 1) for seq in range(2, 8)))
    put(storage, Persist(8, commit=6))
    take_snapshot(storage, 4, 1)
    storage.compact(4)
    put(storage, voted(9, 3, "b"), appended(10, 7, 3), appended(11, 8, 3))
    storage._directory.set_group_number(4)
    storage.close()
    return disk


def test_a_recovery_is_atomic_across_crashes() -> None:
    new = meta_at(8 + (1 << 30), 3)
    disk = old_member()
    before = start_on(disk)
    after: Start = (HardState(3, "b"), new, (), new.index)

    def recover() -> None:
        stopped = open_stopped(PATH, mint=counter_mint(), files=disk, segment_bytes=SEGMENT_BYTES)
        stopped.replace_data(new, [CONTENT])
        stopped.close()

    outcomes = {before: 0, after: 0}
    assert len(outcomes) == 2
    for survivor in survivors(disk, recover):
        outcomes[start_on(survivor)] += 1  # a KeyError means a mix of the old and the new state
    assert min(outcomes.values()) > 5, "too few crash states were checked"
    assert start_on(disk) == after


def test_a_copy_has_an_identity_only_when_it_is_complete() -> None:
    copy = "/copy"
    disk = old_member()
    stopped = open_stopped(PATH, mint=counter_mint(), files=disk, segment_bytes=SEGMENT_BYTES)
    whole = 0
    for survivor in survivors(disk, lambda: stopped.copy_to(copy)):
        names = survivor.names(copy) if copy in survivor._names else []
        if IDENTITY in names:
            whole += 1
            assert names == sorted({*names, *disk.names(copy)}), "the copy has an identity but lacks other files"
            found = open_stopped(copy, mint=counter_mint(), files=survivor, segment_bytes=SEGMENT_BYTES)
            assert (found.batches, found.snapshot) == (stopped.batches, stopped.snapshot)
            found.close()
    assert whole > 0
    stopped.close()


# With real members.


class Load:
    """Writes continuously through one member, and records the revision of each acknowledged write."""

    def __init__(self, *at: str) -> None:
        self.acknowledged: dict[str, int] = {}
        self._writer = subprocess.Popen(
            [sys.executable, "-c", _WRITER, at[1]], stdout=subprocess.PIPE, text=True, env=environment()
        )
        self._thread = threading.Thread(target=self._work, daemon=True)
        self._thread.start()

    def _work(self) -> None:
        assert self._writer.stdout is not None
        with self._writer.stdout as lines:
            for line in lines:
                key, revision = line.split()
                self.acknowledged[key] = int(revision)

    @property
    def newest(self) -> int:
        return max(self.acknowledged.values())

    def wait_for(self, more: int) -> None:
        """Wait until `more` further writes are acknowledged."""
        count = len(self.acknowledged) + more
        until(lambda: len(self.acknowledged) >= count, f"{count} writes acknowledged")

    def end(self) -> None:
        self._writer.kill()
        self._writer.wait(MAX_WAIT)
        self._thread.join()


_WRITER = """
import sys
from coord._backends.control.client import ControlClient, control_address
with ControlClient(control_address(None, sys.argv[1])) as client:
    for number in range(1_000_000):
        revision = client.call("put", 10.0, key=f"k{number}", value=number, revision=None, ttl=None)
        print(f"k{number}", revision, flush=True)
"""


def test_recovery_after_the_loss_of_two_disks_under_load(workdir: Path, start_node: StartNode) -> None:
    """The third member continues alone, and rejects a member of the old group."""
    group = Trio(workdir, start_node, QUICK)
    group.start(*NAMES)
    wait_for_leader(*group.at("c"))
    output("put", "service", "up", *group.at("c"))
    before = token_of("job", *group.at("c"))
    load = Load(*group.at("c"))
    load.wait_for(30)
    saved, last_before = str(workdir / "saved"), load.newest
    output("snapshot", "save", saved, *group.at("b"))
    load.wait_for(30)
    newest = load.newest
    # The recovery must keep every key that c has applied.
    held = set(output("ls", *group.at("c")).split())

    # The directory of a is lost. A forgotten copy of b's directory survives.
    for name in ("a", "b"):
        group.nodes[name].end(9)
    load.end()
    group.nodes["c"].end(9)
    shutil.move(group.path("b"), workdir / "old-b")
    shutil.rmtree(group.path("a"))

    # A dry run reports the member's state.
    seen_first = parsed("recover", "--dry-run", *group.at("c"))
    assert (seen_first["group"], seen_first["name"]) == ("trio", "c")
    assert seen_first["last_index"] >= newest
    told = output("recover", "--force-new-cluster", *group.at("c"), "--yes-i-know", "trio")
    assert f"the member's log ends with entry {seen_first['last_index']} of term" in told
    assert "are lost, even if they were acknowledged" in told
    assert f"the original directory is backed up in {group.path('c')}.before-recovery" in told

    # The member starts with its usual command, and becomes the leader.
    group.start("c")
    assert wait_for_leader(*group.at("c")) == "c"
    [status] = [json.loads(output("status", "-o", "json", *group.at("c")))]
    assert [member["name"] for member in status["members"]] == ["c"]
    assert set(output("ls", *group.at("c")).split()) >= held, "the recovery lost keys"
    assert output("get", "service", "--linearizable", *group.at("c")) == "up\n"

    # The new tokens are higher than all tokens of the old group, which a guard now rejects.
    after = token_of("job", *group.at("c"))
    assert after >> EPOCH_SHIFT > before >> EPOCH_SHIFT
    guard = FenceGuard()
    guard.check("job", after)
    with pytest.raises(StaleToken):
        guard.check("job", before)
    revision = int(output("put", "service", "again", *group.at("c")))
    assert revision > newest + (1 << 29), "a revision that clients have seen could be reused"
    refused = error_line(FAILED, "watch", "--from-revision", str(newest + 1), *group.at("c"))
    assert "Read the current state, then watch from its revision" in refused

    # A returning member of the old group is rejected, although its name and address are right.
    group.start("b", directory=str(workdir / "old-b"))
    until(lambda: "dropped a frame: cluster: " in group.nodes["c"].errors, "c rejects the old member")
    assert run("leader", "--data-dir", str(workdir / "old-b")).returncode == NO_QUORUM
    assert wait_for_leader(*group.at("c")) == "c"
    assert parsed("members", *group.at("c"))[0]["name"] == "c"

    # The backup contains every write that was acknowledged before it was requested.
    assert parsed("snapshot", "inspect", saved)["index"] >= last_before


def test_the_typed_confirmation(workdir: Path) -> None:
    directory = str(workdir / "data")
    member(directory)
    said = error_line(USAGE, "recover", "--force-new-cluster", "-d", directory)
    assert said.endswith("Cannot prompt without a terminal, so nothing was changed. Confirm with --yes-i-know 'g 1'.")
    said = error_line(USAGE, "recover", "--force-new-cluster", "-d", directory, "--yes-i-know", "g")
    assert said.endswith("The group is named 'g 1', not 'g', so nothing was changed.")
    assert "Pass --force-new-cluster" in error_line(USAGE, "recover", "-d", directory)
    assert error_line(USAGE, "recover", "--force-new-cluster").endswith("Pass --data-dir DIR, or set COORD_DATA_DIR.")
    assert at_a_terminal(directory, "g 2\n") == USAGE
    index = parsed("recover", "--dry-run", "-d", directory)["last_index"]
    assert index < 1 << 20, "a refused confirmation changed something"
    assert not os.path.exists(f"{directory}.before-recovery")
    assert at_a_terminal(directory, "g 1\n") == 0
    assert parsed("recover", "--dry-run", "-d", directory)["last_index"] > 1 << 30


def member(directory: str) -> None:
    """Create the data directory of a stopped single-member group named "g 1"."""
    with Node(data_dir=directory, group="g 1", registry=None) as node:
        node.config["k"] = "v"


def at_a_terminal(directory: str, run_shell: str) -> int:
    ours, theirs = pty.openpty()
    try:
        process = subprocess.Popen(
            [sys.executable, "-m", "coord.cli", "recover", "--force-new-cluster", "-d", directory],
            stdin=theirs,
            stdout=subprocess.PIPE,
            stderr=subprocess.PIPE,
            env=environment(),
        )
        os.write(ours, run_shell.encode())
        out, err = process.communicate(timeout=MAX_WAIT)
        assert b"Type the name of the group (g 1) to continue: " in out, (out, err)
        return process.returncode
    finally:
        os.close(ours)
        os.close(theirs)


def test_a_log_with_commands_of_a_later_protocol_version_is_recovered(workdir: Path) -> None:
    directory = str(workdir / "data")
    member(directory)
    with Node(data_dir=directory, group="g 1", registry=None) as node, node.config.transaction() as changes:
        changes.require_exists("k")
        changes.put("since version 2", True)
    assert parsed("recover", "--dry-run", "-d", directory)["keys"] == 2


def test_recovery_backs_up_the_original_directory(workdir: Path) -> None:
    directory = str(workdir / "data")
    member(directory)
    index = parsed("recover", "--dry-run", "-d", directory)["last_index"]
    arguments = ("recover", "--force-new-cluster", "-d", directory, "--yes-i-know", "g 1")
    output(*arguments)
    copy = f"{directory}.before-recovery"
    assert parsed("recover", "--dry-run", "-d", copy)["last_index"] == index
    assert output(*arguments, "--backup", str(workdir / "mine")).count(str(workdir / "mine")) == 1
    output(*arguments)
    assert os.path.isdir(f"{copy}-2"), "the second backup overwrote the first"
    output(*arguments, "--no-backup")
    assert not os.path.exists(f"{copy}-3")
    assert "already contains 'identity'" in error_line(USAGE, *arguments, "--backup", copy)
    # Each recovery creates a new group with higher indexes.
    rows = [parsed("recover", "--dry-run", "-d", each)["last_index"] for each in (copy, f"{copy}-2", directory)]
    assert rows == sorted(set(rows))


def test_an_unwritable_parent_directory_names_the_backup_flag(workdir: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    def refuse_backup(path: str, *arguments: int, **options: int) -> None:  # permissions do not stop root
        if "before-recovery" in str(path):
            raise PermissionError(errno.EACCES, "Permission denied")
        mkdir(path, *arguments, **options)

    directory = str(workdir / "data")
    member(directory)
    before = parsed("recover", "--dry-run", "-d", directory)
    mkdir = os.mkdir
    monkeypatch.setattr(os, "mkdir", refuse_backup)
    arguments = ("recover", "--force-new-cluster", "-d", directory, "--yes-i-know", "g 1")
    assert "Permission denied. Nothing was changed. Pass --backup DIR" in error_line(USAGE, *arguments)
    assert parsed("recover", "--dry-run", "-d", directory) == before
    output(*arguments, "--backup", str(workdir / "mine"))


def test_unusable_directories_are_rejected(workdir: Path, start_node: StartNode) -> None:
    yes = ("--force-new-cluster", "--yes-i-know", "coord")
    assert "cannot be read" in error_line(USAGE, "recover", *yes, "-d", str(workdir / "nowhere"))
    empty = workdir / "empty"
    empty.mkdir()
    assert "contains no member's data" in error_line(USAGE, "recover", *yes, "-d", str(empty))
    assert not list(empty.iterdir()), "the rejected command created files"

    directory = str(workdir / "data")
    node = start_node("--data-dir", directory)
    said = error_line(FAILED, "recover", *yes, "-d", directory)
    assert f"is in use by another process (pid {node.process.pid})" in said
    for value in ("one", "two"):
        # A later record proves that the first one was durable, so the damage below cannot be a torn write.
        output("put", "k", value, "-d", directory)
    node.end()

    # This member never reached its peers, so its log is empty.
    alone = str(workdir / "alone")
    node = start_node(
        *("--name", "a", "--bind", f"ipc://{workdir}/a.sock", "--data-dir", alone),
        *("--peers", f"a=ipc://{workdir}/a.sock,b=ipc://{workdir}/b.sock,c=ipc://{workdir}/c.sock"),
    )
    node.end()
    assert "was never part of a running group" in error_line(USAGE, "recover", *yes, "-d", alone)

    before = contents(directory)
    segment = next(path for path in sorted(Path(directory).iterdir()) if path.name.startswith("wal-"))
    with open(segment, "r+b") as file:
        file.seek(100)
        file.write(b"\xff\xff\xff\xff")
    said = error_line(FAILED, "recover", *yes, "-d", directory)
    assert "is damaged" in said
    assert "Nothing was changed" in said
    assert contents(directory) == before


def contents(directory: str) -> list[tuple[str, int]]:
    """Return the names and sizes of the files, except for LOCK, which holds the id of the last process to open it."""
    return sorted((path.name, path.stat().st_size) for path in Path(directory).iterdir() if path.name != "LOCK")
