"""Tests for `coord snapshot`: backup files, and restored groups that never reuse a token or a revision."""

import errno
import fcntl
import json
import os
import threading
from collections.abc import Callable, Iterator
from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest

import coord
from coord._backends.backup.new_group import INDEX_GAP, derive_initial_state, raise_tokens
from coord._backends.backup.restore import plan_restore
from coord._backends.control.errors import FAILED, NO_QUORUM, USAGE, CommandError
from coord._backends.control.state_export import BackupMetadata
from coord._consensus.machine import command_checks, commands
from coord._consensus.machine.lock_table import EPOCH_SHIFT
from coord._consensus.machine.state_machine import Machine
from coord._consensus.machine.state_snapshot import read_state
from coord._consensus.storage.offline import open_stopped
from coord._entry_points.node import Node
from coord._member.epoch import initial_epoch
from coord.cli.recovery import snapshot
from coord.cli.recovery.restore_history import HISTORY_SUFFIX, RestoreHistory, locked
from coord.cli.recovery.snapshot import read_file, write_file
from real.cli.recovered_groups import PEERS, Old, saved_file, token_of, wait_for_leader
from support.command_line import QUICK, Process, StartNode, Trio, error_line, output, parsed, run
from support.waiting import until

# The state that a restored group inherits.


def test_a_restore_ends_all_sessions_and_holds() -> None:
    old = Old()
    last = old.machine.applied_index
    cut = derive_initial_state(old.machine, 3, INDEX_GAP, commands.set_epoch(41))
    state = read_state(cut.chunks())
    assert cut.index == last + INDEX_GAP + 3, "the gap, one entry for the epoch, and one for each ended session"
    assert not state.sessions.live
    assert set(state.sessions.ended) == {Old.A, Old.B}
    # The old holder may still be working, so its lock-delay applies.
    copied = state.locks.copy()
    assert (copied.holds, copied.queues) == ([], [])
    assert [(name, owner) for name, _, _, _, owner in copied.delays] == [("job", "a")]
    assert state.store.get("mine") is None
    record = state.store.get("ours")
    assert record is not None
    assert record.revision == 5, "an unchanged key must keep its revision"
    assert state.time == 7000, "cluster time must not advance without a leader"
    # A request for the changes since any earlier revision finds them compacted.
    new = Machine()
    new.install(state)
    assert new.compacted == cut.index
    assert new.changes_since(cut.index - 1) is None
    assert new.changes_since(cut.index) == []


@pytest.mark.parametrize("delay", [0, 5])
def test_every_later_token_is_higher(delay: int) -> None:
    old = Old(delay=delay)
    before = old.token
    new = Machine()
    new.install(read_state(derive_initial_state(old.machine, 3, INDEX_GAP, commands.set_epoch(41)).chunks()))
    index, later = new.applied_index, new.time + 10
    new.apply(index + 1, 9, later, commands.open_session(5, "c", 1, 1000))
    new.apply(index + 2, 9, later, commands.tick())
    new.apply(index + 3, 9, later, commands.acquire(5, 1, 0, "job", delay=0, wait=True))
    [hold] = new.locks.copy().holds
    assert hold.owner == "c"
    assert hold.token > before
    assert hold.token == (41 << EPOCH_SHIFT) + index + 3
    # A late write from the old group is rejected, because its session has ended.
    answer = new.apply(index + 4, 9, later, commands.put(Old.A, 9, 0, "ours", b"\xc2"))
    assert answer is not None
    assert answer[2][0] == coord._consensus.machine.replies.SESSION_ENDED


def test_the_plan_of_a_restore_is_deterministic() -> None:
    def make(group: str = "g", peers: dict[str, str] = PEERS, attempt: int = 1, digest: str = "d") -> Any:
        state = read_state(Old().machine.capture().chunks())
        return plan_restore(digest, state, 8, 1, group, peers, attempt)

    one, other = make(), make(peers=dict(reversed(PEERS.items())))
    assert one == replace(other, token_command=one.token_command)
    assert one.meta.membership.group_number > 0
    assert all(record.voter and not record.incarnation for record in one.meta.membership.members.values())
    different = [
        make(),
        make(group="h"),
        make(peers={**PEERS, "c": "ipc:///tmp/d"}),
        make(attempt=2),
        make(attempt=3),
        make(digest="e"),
    ]
    assert len({each.meta.membership.group_number for each in different}) == len(different)
    assert [each.meta.index // INDEX_GAP for each in (make(), make(attempt=2), make(attempt=3))] == [1, 2, 3]
    assert one.epoch in (initial_epoch(), initial_epoch() + 1), "the epoch must be the current minute plus one"


def test_a_restore_raises_an_older_protocol_version_and_then_has_its_own_group_number() -> None:
    """0.10.0 keeps the version of the backup, so its members would apply the first entries differently."""
    state = Old().machine.capture()
    raised, kept = (
        plan_restore("d", read_state(state.chunks()), 8, one, "g", PEERS, 1).meta.membership for one in (1, 6)
    )
    assert raised.protocol == kept.protocol == 6
    assert raised.group_number != kept.group_number


def test_a_restore_fails_if_no_higher_token_is_left() -> None:
    machine = Machine()
    machine.apply(1, 1, 0, commands.set_epoch(commands.EPOCH_MAX))
    with pytest.raises(CommandError, match="Check this machine's clock"):
        raise_tokens(machine)


# Files.


def test_inspect_describes_the_backup(tmp_path: Path) -> None:
    path = tmp_path / "saved"
    saved = saved_file(path)
    read, state = read_file(str(path))
    assert read == saved
    assert state.index == 7
    assert parsed("snapshot", "inspect", str(path)) == {
        "file": str(path),
        "group": "g",
        "cluster_id": "0" * 32,
        "from": "a",
        "index": 7,
        "term": 1,
        "time": 7e-6,
        "size": saved.size,
        "sha256": saved.sha256.hex(),
        "state_hash": f"{saved.state_hash:016x}",
        "members": PEERS,
        "verified": True,
        "revision": 5,
        "epoch": 40,
        "keys": 2,
        "sessions": 2,
        "locks": 1,
        "holds": 1,
        "waiting": 1,
    }
    text = output("snapshot", "inspect", str(path))
    assert "state hash  " in text
    assert f"member      b {PEERS['b']}" in text


def test_every_corruption_is_detected(tmp_path: Path) -> None:
    """Change each byte, and truncate at each length. Reading the file must always fail with a `CommandError`."""
    path = tmp_path / "saved"
    saved_file(path)
    whole = path.read_bytes()
    for place in range(len(whole)):
        path.write_bytes(whole[:place] + bytes([whole[place] ^ 0x20]) + whole[place + 1 :])
        with pytest.raises(CommandError, match=r"is damaged|is not a coord backup|has format version"):
            read_file(str(path))
    for length in range(len(whole)):
        path.write_bytes(whole[:length])
        with pytest.raises(CommandError, match=r"is damaged|is not a coord backup"):
            read_file(str(path))
    assert "is damaged" in error_line(FAILED, "snapshot", "inspect", str(path))


def test_a_file_of_another_version_is_not_called_damaged(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    path = tmp_path / "saved"
    with monkeypatch.context() as patched:
        patched.setattr(snapshot, "FORMAT_VERSION", 2)
        saved_file(path)
    said = error_line(FAILED, "snapshot", "inspect", str(path))
    assert said.endswith(
        "has format version 2, but this release supports only version 1. The file is not damaged. "
        "Use the release that wrote it, or "
        "a newer one."
    )


def test_a_backup_is_written_atomically(tmp_path: Path) -> None:
    path = tmp_path / "saved"
    saved = saved_file(path)
    before = path.read_bytes()

    def breaks() -> Iterator[bytes]:
        yield b"half of it"
        raise CommandError("the member went away")

    with pytest.raises(CommandError, match="went away"):
        write_file(str(path), saved, breaks())
    assert path.read_bytes() == before, "a partial backup replaced the existing file"
    assert [each.name for each in tmp_path.iterdir()] == ["saved"]
    with pytest.raises(CommandError, match=r"cannot be written: Is a directory\. The backup failed"):
        write_file(str(tmp_path), saved, [])


def test_invalid_paths_and_files_are_rejected(tmp_path: Path) -> None:
    (tmp_path / "text").write_text("not at all a snapshot, but long enough to be one\n")
    assert "the magic number is wrong" in error_line(FAILED, "snapshot", "inspect", str(tmp_path / "text"))
    assert "No such file" in error_line(FAILED, "snapshot", "inspect", str(tmp_path / "none"))
    assert "Is a directory" in error_line(FAILED, "snapshot", "inspect", str(tmp_path))
    said = error_line(USAGE, "snapshot", "save", str(tmp_path / "no" / "where"), "-d", str(tmp_path))
    assert "there is no directory" in said
    said = error_line(USAGE, "snapshot", "save", str(tmp_path / "x"), "-d", str(tmp_path))
    assert "contains no member's data" in said


# The restore history, which numbers the groups that are restored from one backup.


def restore_history(path: Path, group: str = "g", digest: str = "d") -> RestoreHistory:
    return RestoreHistory.read(str(path), {"snapshot": digest, "group": group, "peers": PEERS}, required=True)


def test_attempt_numbers_agree_between_hosts(tmp_path: Path) -> None:
    """The numbers are the same whether the members share one history file, or each host has its own."""
    for rounds, attempt in enumerate((1, 2, 3)):
        for name in PEERS:
            together = restore_history(tmp_path / "together")
            apart = restore_history(tmp_path / f"apart-{name}")
            assert together.attempt_for(name) == apart.attempt_for(name) == attempt, (rounds, name)
            together.add(attempt, name, 100 + attempt, required=True)
            apart.add(attempt, name, 100 + attempt, required=True)


def test_restoring_as_a_different_group_is_a_new_attempt(tmp_path: Path) -> None:
    """The tokens of the second group must also be higher than those of the first."""
    path = tmp_path / "notes"
    restore_history(path).add(1, "a", 500, required=True)
    assert restore_history(path).attempt_for("b") == 1
    assert restore_history(path, group="h").attempt_for("b") == 2
    assert restore_history(path, digest="other").attempt_for("a") == 1
    restore_history(path, group="h").add(2, "b", 400, required=True)
    # The first attempt is no longer the newest, so a member that joins it late needs `--attempt`.
    assert restore_history(path).attempt_for("b") == 3
    # The epoch increases even if the clock was set back.
    assert [restore_history(path).least_epoch(attempt) for attempt in (1, 2, 3)] == [0, 501, 501]
    assert restore_history(path, digest="other").least_epoch(3) == 0


@pytest.mark.parametrize("content", ["{", "[1]", '[{"attempt": 1}]', '{"a": 1}', "null"])
def test_an_unreadable_restore_history(tmp_path: Path, content: str) -> None:
    path = tmp_path / "notes"
    path.write_text(content)
    with pytest.raises(CommandError, match=r"cannot be used: .* or pass --attempt \(1 if this backup was never"):
        restore_history(path)
    # With `--attempt`, the history is not needed.
    assert RestoreHistory.read(str(path), {"snapshot": "d"}, required=False).attempt_for("a") == 1


def test_two_restores_of_one_file_are_serialized(tmp_path: Path) -> None:
    path = tmp_path / "saved"
    saved_file(path)
    entered = threading.Event()

    def second() -> None:
        with locked(str(path), required=True):
            entered.set()

    with locked(str(path), required=True):
        thread = threading.Thread(target=second)
        thread.start()
        with open(path, "rb") as third, pytest.raises(BlockingIOError):
            fcntl.flock(third.fileno(), fcntl.LOCK_EX | fcntl.LOCK_NB)
        assert not entered.is_set()
    thread.join()
    assert entered.is_set()


@pytest.fixture
def backup_on_nfs(tmp_path, monkeypatch):
    """A backup on which an exclusive lock needs write access, as flock(2) describes for NFS."""
    flock = fcntl.flock

    def nfs_flock(descriptor, operation):
        if operation & fcntl.LOCK_EX and fcntl.fcntl(descriptor, fcntl.F_GETFL) & os.O_ACCMODE == os.O_RDONLY:
            raise OSError(errno.EBADF, os.strerror(errno.EBADF))
        flock(descriptor, operation)

    monkeypatch.setattr(fcntl, "flock", nfs_flock)
    saved_file(tmp_path / "saved")
    return str(tmp_path / "saved")


def restore_command(backup, directory):
    return ["snapshot", "restore", backup, "-d", str(directory), "--name", "a", "--peers", "a=ipc:///tmp/a"]


def test_a_backup_on_nfs_is_restored_under_its_lock(backup_on_nfs, tmp_path, monkeypatch):
    add = RestoreHistory.add

    def add_under_lock(*arguments, **options):
        with open(backup_on_nfs, "rb") as other, pytest.raises(BlockingIOError):
            fcntl.flock(other, fcntl.LOCK_SH | fcntl.LOCK_NB)
        add(*arguments, **options)

    monkeypatch.setattr(RestoreHistory, "add", add_under_lock)
    assert [parsed(*restore_command(backup_on_nfs, tmp_path / name))["attempt"] for name in "xy"] == [1, 2]


def test_a_read_only_backup_on_nfs_needs_an_attempt_number(backup_on_nfs, tmp_path, monkeypatch):
    os_open = os.open

    def open_read_only(path, flags, *arguments, **options):
        if path == backup_on_nfs and flags & os.O_ACCMODE != os.O_RDONLY:
            raise OSError(errno.EROFS, os.strerror(errno.EROFS))
        return os_open(path, flags, *arguments, **options)

    monkeypatch.setattr(os, "open", open_read_only)
    assert parsed("snapshot", "inspect", backup_on_nfs)["verified"]
    command = restore_command(backup_on_nfs, tmp_path / "new")
    assert "pass --attempt" in error_line(USAGE, *command)
    assert not (tmp_path / "new").exists()
    assert parsed(*command, "--attempt", "1")["attempt"] == 1


# With real members.


def test_save_and_restore_a_group_of_one(workdir: Path) -> None:
    directory, saved = str(workdir / "data"), str(workdir / "saved")

    def token(node: Node) -> int:
        with node.lock("job") as hold:
            return hold.token

    with Node(data_dir=directory, group="one", registry=None) as node:
        node.config["k"] = "v"
        said = output("snapshot", "save", saved, "-d", directory)
        assert said.endswith("from member node (confirmed by a quorum)\n")
        assert os.stat(saved).st_mode & 0o777 == 0o600, "only the owner may read a backup"
        assert parsed("snapshot", "save", saved, "--local", "-d", directory)["group"] == "one"
        index = parsed("snapshot", "inspect", saved)["index"]
        tokens = [token(node)]

    # A stopped member can be backed up too, and starts normally afterwards.
    stopped = str(workdir / "stopped")
    said = output("snapshot", "save", stopped, "-d", directory)
    assert said.endswith("from member node (stopped)\n")
    assert parsed("snapshot", "inspect", stopped)["index"] > index
    assert parsed("snapshot", "inspect", stopped)["keys"] == 1
    with Node(data_dir=directory, group="one", registry=None) as node:
        assert node.config["k"] == "v"

    # Tokens keep increasing even if one file is restored several times within a minute.
    for name in ("first", "second", "third"):
        peers = {"n": f"ipc://{workdir}/{name}.sock"}
        output("snapshot", "restore", saved, "-d", str(workdir / name), "--name", "n", "--peers", f"n={peers['n']}")
        with Node("n", bind=peers["n"], peers=peers, data_dir=workdir / name, group="one", registry=None) as node:
            assert node.config["k"] == "v"
            tokens += [token(node) for _ in range(3)]
    assert tokens == sorted(set(tokens)), tokens
    assert [row["attempt"] for row in json.loads(Path(saved + HISTORY_SUFFIX).read_text())] == [1, 2, 3]


def test_a_new_group_of_three(workdir: Path, start_node: StartNode) -> None:
    """A backup of a running group is restored on three members. They form a group that is separate from the old one."""
    old = Trio(workdir, start_node, QUICK)
    old.start("a", "b", "c")
    wait_for_leader(*old.at("a"))
    for number in range(20):
        output("put", f"k{number}", f"v{number}", *old.at("a"))
    before = token_of("job", *old.at("b"))
    holder = Process("lock", "run", "kept", *old.at("b"), "--", "sleep", "600")
    until(lambda: parsed("lock", "ls", "kept", *old.at("b")), "the lock is held")
    saved = str(workdir / "saved")
    output("snapshot", "save", saved, *old.at("c"))
    newest = int(output("put", "after", "the file was written", *old.at("a")))
    for name in ("a", "b"):
        old.nodes[name].end(9)
    holder.end()

    new = Trio(workdir, start_node, data="new")
    rows = [
        parsed("snapshot", "restore", saved, "-d", new.path(name), "--name", name, "--peers", new.peers)
        for name in ("a", "b", "c")
    ]
    agreed = [{key: row[key] for key in ("attempt", "group", "group_number", "index", "state_hash")} for row in rows]
    assert agreed[0] == agreed[1] == agreed[2]
    files = [Path(new.path(name), f"snapshot-{agreed[0]['index']:020d}").read_bytes() for name in ("a", "b", "c")]
    assert files[0] == files[1] == files[2], "the members have different initial snapshots"

    # A member of the old group is still running, with the name and the address of the new c.
    new.start("a", "b")
    wait_for_leader(*new.at("a"))
    until(lambda: run("leader", *old.at("c")).returncode == NO_QUORUM, "the old c has lost its quorum")
    old.nodes["c"].end()
    new.start("c")
    assert output("ls", *new.at("b")).split() == sorted(f"k{number}" for number in range(20))
    output("put", "again", "written", *new.at("c"))
    assert token_of("job", *new.at("c")) > before
    assert parsed("hash", *(part for name in ("a", "b", "c") for part in new.at(name)))["verdict"] == "equal"

    # The lock that was held in the backup is granted again after its lock-delay.
    assert token_of("kept", *new.at("a")) > before
    # A watch from a revision of the old group fails instead of waiting.
    for revision in (5, newest, newest + 1000):
        said = error_line(FAILED, "watch", "--from-revision", str(revision), *new.at("b"))
        assert "are no longer available" in said
    groups = {json.loads(output("status", "-o", "json", *new.at(name)))["cluster_id"] for name in ("a", "b", "c")}
    assert len(groups) == 1
    assert groups.pop() != parsed("snapshot", "inspect", saved)["cluster_id"]


def test_members_restored_at_different_times_get_different_terms(workdir: Path) -> None:
    """Members restored in different minutes differ in one uncommitted batch, whose term lets Raft resolve that."""
    saved = str(workdir / "saved")
    saved_file(Path(saved))
    peers = ",".join(f"{name}=ipc://{workdir}/{name}.sock" for name in PEERS)
    terms, epochs = {}, {}
    for minute, name in enumerate(PEERS):
        with pytest.MonkeyPatch.context() as patched:
            patched.setattr("coord._backends.backup.restore.initial_epoch", lambda minute=minute: 1_000_000 + minute)
            output("snapshot", "restore", saved, "-d", str(workdir / name), "--name", name, "--peers", peers)
        stopped = open_stopped(str(workdir / name), mint=lambda: 77)
        [batch] = stopped.batches
        payload, *_ = batch.payloads()
        _, epochs[name] = command_checks.decode(payload)
        terms[name] = batch.term
        assert stopped.snapshot is not None
        assert stopped.commit == stopped.snapshot.index == batch.first - 1
        assert stopped.hard_state.vote == ""
        assert stopped.hard_state.term > max(terms.values()), "an election could reuse the term of an existing entry"
        stopped.close()
    assert len(set(terms.values())) == 3, "Raft would treat different entries with the same index and term as equal"
    assert list(epochs.values()) == [1_000_001, 1_000_002, 1_000_003]


def test_invalid_restores_are_rejected(workdir: Path) -> None:
    saved, directory = str(workdir / "saved"), str(workdir / "data")
    saved_file(Path(saved))
    peers = ",".join(f"{name}={address}" for name, address in PEERS.items())
    arguments = ("snapshot", "restore", saved, "-d", directory)
    assert "does not name this member, 'x'" in error_line(USAGE, *arguments, "--name", "x", "--peers", peers)
    twice = error_line(USAGE, *arguments, "--name", "a", "--peers", "a=ipc:///a,b=ipc:///a,c=ipc:///c")
    assert "to more than one member" in twice
    assert "--peers: 'a' is not NAME=ADDRESS" in error_line(USAGE, *arguments, "--name", "a", "--peers", "a")
    for attempt in ("0", "100"):
        said = error_line(USAGE, *arguments, "--name", "a", "--peers", peers, "--attempt", attempt)
        assert "--attempt must be between 1 and 99" in said
    assert not os.path.exists(directory)
    os.mkdir(directory)
    Path(directory, "precious").write_text("not yours")
    said = error_line(USAGE, *arguments, "--name", "a", "--peers", peers)
    assert "is not empty: it contains 'precious'. Nothing was changed" in said
    assert os.listdir(directory) == ["precious"]
    os.unlink(f"{directory}/precious")
    assert not os.path.exists(saved + HISTORY_SUFFIX), "a rejected restore was recorded as an attempt"
    output(*arguments, "--name", "a", "--peers", peers)
    said = error_line(USAGE, *arguments, "--name", "a", "--peers", peers)
    assert "already contains a member's data. Nothing was changed" in said
    assert [row["attempt"] for row in json.loads(Path(saved + HISTORY_SUFFIX).read_text())] == [1]
    other = parsed(
        "snapshot", "restore", saved, "-d", directory + "2", "--name", "a", "--peers", peers, "--attempt", "7"
    )
    assert other["attempt"] == 7
    again = parsed("snapshot", "restore", saved, "-d", directory + "3", "--name", "a", "--peers", peers)
    assert again["attempt"] == 8
    assert again["epoch"] > other["epoch"]


def test_save_needs_a_quorum_unless_local(workdir: Path, start_node: StartNode) -> None:
    group = Trio(workdir, start_node, QUICK)
    group.start("a", "b", "c")
    wait_for_leader(*group.at("a"))
    output("put", "k", "v", *group.at("a"))
    for name in "bc":
        group.nodes[name].end(9)
    saved = str(workdir / "saved")
    until(lambda: run("leader", *group.at("a")).returncode == NO_QUORUM, "a has lost its quorum")
    code = run("snapshot", "save", saved, "--timeout", "0.2", *group.at("a")).returncode
    assert code == NO_QUORUM
    assert not os.path.exists(saved)
    output("snapshot", "save", saved, "--local", *group.at("a"))
    assert parsed("snapshot", "inspect", saved)["keys"] == 1


def test_a_large_state_is_saved_during_writes(workdir: Path) -> None:
    """The values are close to the size limit, so the backup needs many frames."""
    directory, saved = str(workdir / "data"), str(workdir / "saved")
    options = coord.Options(max_value_bytes=900_000, max_transaction_bytes=1_000_000)
    over = threading.Event()

    def write() -> None:
        while not over.wait(0.001):
            node.config["busy"] = 1

    with Node(data_dir=directory, options=options, registry=None) as node:
        for number in range(6):
            node.config[f"large/{number}"] = "x" * 890_000
        thread = threading.Thread(target=write)
        thread.start()
        try:
            until(lambda: "busy" in node.config, "others write")
            size = parsed("snapshot", "save", saved, "-d", directory)["size"]
        finally:
            over.set()
            thread.join()
    assert size > 6 * 890_000
    assert parsed("snapshot", "inspect", saved)["keys"] == 7


def test_the_digest_covers_the_metadata(tmp_path: Path) -> None:
    """Backups of different states must never bootstrap the same group."""
    saved = saved_file(tmp_path / "saved")
    changed: list[Callable[[BackupMetadata], BackupMetadata]] = [
        lambda one: replace(one, index=one.index + 1),
        lambda one: replace(one, member="b"),
        lambda one: replace(one, sha256=bytes(32)),
        lambda one: replace(one, cluster_id="1" * 32),
    ]
    digests = {saved.digest, *(change(saved).digest for change in changed)}
    assert len(digests) == len(changed) + 1
