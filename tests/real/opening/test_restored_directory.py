"""A copy of a data directory neither proves that a process has died, nor sets fencing tokens back."""

import shutil
import subprocess
import sys
import threading
from collections.abc import Callable
from contextlib import ExitStack, suppress
from dataclasses import replace
from pathlib import Path

import pytest

import coord
from coord._backends.backup import foreign
from coord._backends.host import Host
from coord._consensus.machine.transaction_rows import stem_of
from coord._consensus.storage import liveness
from coord._consensus.storage.directory import read_identity
from coord._consensus.storage.files import OsFiles
from coord._host.processes import this_process
from coord._member.clients.dead_owners import _Neighbour, _read_dead_member
from coord._member.replica import member_of
from coord._platform.clock import clock
from support.command_line import run_forked
from support.ports import free_addresses
from support.waiting import MAX_WAIT, until

SHORT = coord.Options(
    wal_segment_bytes=64 << 10, session_ttl=1.0, election_timeout=(0.3, 0.5), heartbeat=0.05, default_timeout=MAX_WAIT
)
LONG = coord.Options(wal_segment_bytes=64 << 10, session_ttl=5 * MAX_WAIT, default_timeout=MAX_WAIT)


def copy(source: Path, target: Path) -> Path:
    shutil.copytree(source, target, ignore=shutil.ignore_patterns("*.sock*", "*.tmp"), dirs_exist_ok=True)
    return target


def replace_files(backup: Path, data: Path, but: tuple[str, ...] = ()) -> None:
    """Give each file a new inode, as tar does. The files that reveal the restore come last."""
    staged = copy(backup, backup.with_name("staged"))
    for file in data.iterdir():
        if file.name.startswith(("wal-", "snapshot-")) and not (staged / file.name).exists():
            file.unlink()
    for file in sorted(staged.iterdir(), key=lambda file: (file.name == "LOCK", file.name == "position")):
        if file.name not in but:
            file.replace(data / file.name)


def replace_changed_files(backup: Path, data: Path) -> None:
    """Leave the lock file alone, as rsync does."""
    replace_files(backup, data, but=("LOCK",))


def token_of(here: coord.Coordinator) -> int:
    def attempt() -> int:
        with suppress(coord.CoordError), here.lock("media", timeout=5) as hold:
            return hold.token
        return 0

    return until(attempt, "the lock is granted")


def transaction_prefix(node: coord.Node) -> str:
    replica = member_of(node._caller.loop)
    return stem_of(replica.machine, replica.lease.session, replica.identity.group_number).partition("-")[0]


def has_lost(here: coord.Coordinator, key: str) -> bool:
    with suppress(coord.CoordError):
        return here.config.get(key, timeout=1) is None
    return False


def test_only_the_original_lock_file_proves_a_death(tmp_path: Path) -> None:
    (data := tmp_path / "data").mkdir()
    program = f"import {liveness.__name__} as m; m.LivenessLock({str(data)!r}, 'w', 3); print(flush=True); input()"
    with subprocess.Popen([sys.executable, "-c", program], stdin=-1, stdout=-1) as child:
        child.stdout.readline()
        assert int((data / "alive-w").read_bytes()[:8]) == 3, "older releases read this field"
        copy(copy(data, tmp_path / "backup"), data)
        assert not liveness.is_dead(str(data), "w")
        assert not liveness.is_dead(str(tmp_path / "backup"), "w")
        child.kill()
    assert liveness.is_dead(str(data), "w")


@pytest.mark.parametrize("restore", [replace_files, replace_changed_files])
def test_workers_wait_for_the_leases_and_get_higher_tokens(directory: Path, restore: Callable[..., None]) -> None:
    data = directory / "data"
    settings = {"data_dir": data, "options": SHORT, "registry": None, "mode": "thread"}
    with coord.open(**settings) as one, coord.open(**settings, cache=[""]) as other:
        one.config["kept"] = 1
        backup = copy(data, directory / "backup")
        for _ in range(2):
            one.config["lost"] = 1
            until(lambda: "lost" in other.config)
            before = max(token_of(one) for _ in range(10))
            until(lambda: (data / "position").read_bytes() != (backup / "position").read_bytes(), "a new position")
            restored_at = clock()
            restore(backup, data)
            until(lambda: has_lost(other, "lost") and has_lost(one, "lost"), "the member runs on the backup")
            assert token_of(other) > before
            assert clock() >= restored_at + 2 * SHORT.session_ttl
            assert other.config["kept"] == 1


def swap_in(backup: Path, data: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """Replace the whole directory. No host may check it in between, because a missing directory ends the clients."""
    swapping = threading.Lock()
    check = Host._check_directory_lost

    def check_later(host: Host) -> bool:
        with swapping:
            return check(host)

    monkeypatch.setattr(Host, "_check_directory_lost", check_later)
    with swapping:
        data.rename(data.with_name("replaced"))
        backup.rename(data)


def test_a_single_machine_resumes_on_another_installations_backup(directory: Path, monkeypatch) -> None:
    settings = {"options": SHORT, "registry": None, "mode": "thread"}
    with coord.open(data_dir=directory / "old", **settings) as old:
        old.config["recipes"] = 1
    backup = copy(directory / "old", directory / "backup")
    data = directory / "data"
    with coord.open(data_dir=data, **settings) as one, coord.open(data_dir=data, **settings) as other:
        one.config["lost"] = 1
        before = max(token_of(other) for _ in range(10))
        restored_at = clock()
        swap_in(backup, data, monkeypatch)
        until(lambda: has_lost(other, "lost") and has_lost(one, "lost"), "the member runs on the backup")
        assert token_of(other) > before
        assert clock() >= restored_at + 2 * SHORT.session_ttl
    with coord.open(data_dir=data, **settings) as later:
        assert later.config["recipes"] == 1


def test_a_member_of_a_larger_group_refuses_another_installations_backup(directory: Path, monkeypatch) -> None:
    peers = dict(zip("abc", free_addresses(), strict=False))

    def installation(stack: ExitStack, place: Path) -> coord.Coordinator:
        settings = {"peers": peers, "options": LONG, "registry": None, "mode": "thread"}
        for name in "cba":
            here = stack.enter_context(coord.open(name, bind=peers[name], data_dir=place / name, **settings))
        here.config["place"] = place.name
        return here

    with ExitStack() as stack:
        installation(stack, directory / "old")
    backup = copy(directory / "old/a", directory / "backup")
    identity = read_identity(OsFiles(), str(backup))
    assert not foreign.take_over(str(backup), replace(identity, incarnation=1), LONG), "a single member took it over"
    with ExitStack() as stack:
        here = installation(stack, directory / "new")
        swap_in(backup, directory / "new/a", monkeypatch)
        until(lambda: here.home not in ("a", None), "the handle attaches to another member")
        until(lambda: here._backend._host._failures > 1, "the handle has tried to restart the member")
        assert read_identity(OsFiles(), str(directory / "new/a")) == identity
        assert here.config["place"] == "new"


def test_a_worker_reveals_a_restore_that_left_no_trace(directory: Path) -> None:
    data = directory / "data"
    settings = {"data_dir": data, "options": SHORT, "registry": None, "mode": "thread"}
    with coord.open(**settings) as one, coord.open(**settings) as other:
        backup = copy(data, directory / "backup")
        before = max(token_of(other) for _ in range(20))
        replace_files(backup, data, but=("LOCK", "position"))
        one.stop()
        assert token_of(other) > before


def test_a_copy_does_not_grant_a_lock_that_was_taken_after_the_backup(directory: Path) -> None:
    with coord.Node("a", data_dir=directory / "data", options=LONG, registry=None) as node:
        backup = copy(directory / "data", directory / "backup")
        with node.lock("media"), coord.Node("a", data_dir=backup, options=LONG, registry=None) as clone:
            assert not clone.lock("media").acquire(blocking=False)
            assert transaction_prefix(clone) != transaction_prefix(node)


@pytest.mark.slow
def test_a_cron_job_outlasts_the_wait_after_a_restore(directory: Path) -> None:
    """The wait is in cluster time, which would hardly advance if each call gave up immediately."""
    with coord.open(data_dir=directory / "data", options=SHORT, registry=None):
        backup = copy(directory / "data", directory / "backup")
    done = run_forked("once", "run", "report", "monday", "-d", str(backup), "--", "echo", "ran")
    assert done.stdout == "ran\n", done.stderr


def test_a_directory_that_was_moved_while_stopped_grants_locks_immediately(directory: Path) -> None:
    with coord.open(data_dir=directory / "data", options=LONG, registry=None) as here:
        before = token_of(here)
    with coord.open(data_dir=copy(directory / "data", directory / "moved"), options=LONG, registry=None) as here:
        assert token_of(here) > before


def test_a_member_that_restarts_on_a_copy_keeps_the_lock_delay(directory: Path) -> None:
    peers = dict(zip("abc", free_addresses(), strict=False))

    def member(name: str, place: str) -> coord.Node:
        return coord.Node(name, bind=peers[name], peers=peers, data_dir=directory / place, options=LONG, registry=None)

    with member("b", "b") as b, member("c", "c"):
        with member("a", "a") as a:
            hold = a.lock("media").acquire()
            (directory / "a").rename(directory / "old")
            until(lambda: not hold.held(), "the member has stopped")
        copy(directory / "old", directory / "copy")
        with member("a", "copy") as again:
            again.config["session"] = "open"
            assert not b.lock("media").acquire(blocking=False)


def test_a_neighbour_does_not_trust_the_leases_in_a_copy(directory: Path) -> None:
    data = directory / "data"
    coord.Node("a", data_dir=data, options=LONG, registry=None).start().stop()
    member = _Neighbour(read_identity(OsFiles(), str(data)).incarnation, this_process(), 1, str(data))
    assert _read_dead_member(member) is not None
    assert _read_dead_member(member._replace(directory=str(copy(data, directory / "copy")))) is None
