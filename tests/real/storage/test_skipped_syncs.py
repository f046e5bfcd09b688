"""Which real members skip the syncs of lock commands, and how they start after a failure."""

import errno
import logging
import shutil
import subprocess
import sys
from types import SimpleNamespace

import pytest

import coord
from coord._backends.host import attach_address
from coord._backends.member import take_commands_at
from coord._consensus.storage import disk, liveness
from coord._consensus.storage.directory import is_locked
from coord._consensus.storage.files import OsFiles
from coord._consensus.storage.unsynced import MARKER
from coord._coordinator import unserved
from coord._features.calls.caller import caller_of
from coord._host import lock_files
from coord._logs import logs
from coord._platform import containers
from coord._platform.own_threads import new_thread
from coord.transports.address import parse_bind
from support.downtime import age_record
from support.waiting import MAX_WAIT, until

pytestmark = pytest.mark.skipif(sys.platform != "linux", reason="platform: only Linux skips syncs")


@pytest.fixture(autouse=True)
def mounts(tmp_path, monkeypatch):
    """The mount table, which shows a local file system. The member never counts as idle."""
    path = tmp_path / "mounts"
    path.write_text("1 0 8:1 / / rw - ext4 /dev/sda rw\n")
    monkeypatch.setattr(containers, "_MOUNTS", str(path))
    monkeypatch.setattr(disk, "_IDLE_SECONDS", 600.0)
    return path


def make_node(data, bind=None, **options) -> coord.Node:
    return coord.Node(data_dir=data, bind=bind, options=coord.Options(default_timeout=MAX_WAIT, **options))


def take_locks(node: coord.Node) -> int:
    for _ in range(disk.BUSY_WRITES):
        with node.lock("x") as hold:
            token = hold.token
    return token


@pytest.mark.parametrize("case", ["default", "option", "inline", "bind", "control", "nfs", "unknown"])
def test_only_a_local_member_skips_syncs(tmp_path, tmp_path_factory, mounts, monkeypatch, case):
    # A member listens before its address is in the membership, so `bind` alone must be enough.
    monkeypatch.setattr("coord._member.discovery.record_address", lambda *arguments: None)
    data = tmp_path / "data"
    address = f"ipc://{tmp_path_factory.mktemp('s')}/s"
    with make_node(data):
        pass  # the membership now has no address
    node = make_node(
        data,
        bind=address if case == "bind" else None,
        sync_locks=case == "option",
        fsync="inline" if case == "inline" else "auto",
    )
    if case == "control":
        take_commands_at(node, parse_bind(address, "control"))
    elif case == "nfs":
        mounts.write_text(mounts.read_text().replace("ext4", "nfs4"))
    elif case == "unknown":
        mounts.unlink()
    with node:
        take_locks(node)
        assert (data / MARKER).exists() == (case == "default")
    until(lambda: not (data / MARKER).exists())


def sweep_before_next_lock(monkeypatch, data):
    """Sweep as a starting member does, just after a worker has created its file."""
    lock = lock_files.lock

    def sweep_and_lock(descriptor):
        monkeypatch.setattr(lock_files, "lock", lock)
        liveness.sweep(str(data))
        lock(descriptor)

    monkeypatch.setattr(lock_files, "lock", sweep_and_lock)


@pytest.mark.parametrize("kind", ["worker", "worker during a sweep", "client"])
def test_syncs_are_skipped_only_for_workers_of_the_directory(tmp_path, monkeypatch, caplog, kind):
    """A client may have come through a forwarded socket, and would then survive the loss of its grant."""
    data = tmp_path / "data"
    settings = {"options": coord.Options(default_timeout=MAX_WAIT), "timeout": MAX_WAIT}
    caplog.set_level(logging.INFO, "coord")
    with coord.open(data_dir=data, mode="thread", registry=None, **settings):
        if kind == "worker during a sweep":
            sweep_before_next_lock(monkeypatch, data)
        if kind != "client":
            other = coord.open(data_dir=data, mode="thread", registry=None, process="other", **settings)
        else:
            other = coord.connect(attach_address(str(data)), **settings)
        with other:
            take_locks(other)
            assert (data / MARKER).exists() == (kind != "client")
    logs.flush(MAX_WAIT)
    assert ("does not share data_dir" in caplog.text) == (kind == "client")


def test_syncs_are_still_skipped_after_an_unused_handle_has_checked_its_work(tmp_path, monkeypatch):
    monkeypatch.setattr(unserved, "_TIMEOUT_SECONDS", MAX_WAIT)
    data = tmp_path / "data"
    settings = {"data_dir": data, "mode": "thread", "registry": None, "timeout": MAX_WAIT}
    with coord.open(options=coord.Options(default_timeout=MAX_WAIT), **settings) as worker:
        files = set(data.glob("alive-*"))
        unused = coord.open(lazy=True, **settings)
        assert caller_of(unused).serving.ask_group() == []
        assert set(data.glob("alive-*")) == files
        take_locks(worker)
        assert (data / MARKER).exists()


@pytest.mark.parametrize("has_data", [False, True])
def test_an_unused_handle_adds_no_file_before_the_member_starts(tmp_path, monkeypatch, has_data):
    """Such a file would prevent the first start, or make a moved directory look like a restored copy."""

    def start(client, timeout):
        raise coord.Unavailable(f"found {set(data.iterdir()) - files}")

    data = tmp_path / "data"
    data.mkdir()
    if has_data:
        coord.Node(data_dir=data, registry=None).start(MAX_WAIT).stop(MAX_WAIT)
        until(lambda: not is_locked(str(data)))
    files = set(data.iterdir())
    unused = coord.open(data_dir=data, lazy=True, registry=None)
    monkeypatch.setattr(coord.Client, "start", start)
    with pytest.raises(coord.Unavailable, match=r"found set\(\)"):
        caller_of(unused).serving.ask_group()


def test_the_wait_after_a_reboot_also_passes_between_short_scripts(tmp_path):
    data = tmp_path / "data"
    with make_node(data, session_ttl=60, session_grace=120) as node:
        token = take_locks(node)

    def try_lock() -> int:
        with make_node(data, session_ttl=60, session_grace=120) as node:
            hold = node.lock("x").acquire(blocking=False)
            return hold.token if hold else 0

    for _ in range(2):
        (data / MARKER).write_text("another-boot 0")
        assert not try_lock()
        assert not try_lock()
        age_record(data, 121)
        # Tokens that jumped ahead of the clock would fall at the next restore.
        assert token < try_lock() < token + 10_000


def test_a_member_leaves_the_marker_of_a_directory_that_replaced_its_own(tmp_path):
    data = tmp_path / "data"
    with make_node(data) as node:
        take_locks(node)
        data.rename(tmp_path / "moved")
        data.mkdir()
        shutil.copy(tmp_path / "moved" / MARKER, data)
    assert (data / MARKER).exists()


def test_the_directory_stays_locked_after_a_loss_that_cannot_be_recorded(tmp_path, monkeypatch):
    def fail(*arguments):
        raise OSError(errno.EIO, "injected")

    def hold_back(target, *, name, **options):
        if name != "coord-unlock":
            return new_thread(target, name=name, **options)
        return SimpleNamespace(start=lambda: held_back.append(target))

    held_back, waits = [], []
    monkeypatch.setattr("coord._backends.member.new_thread", hold_back)
    data = tmp_path / "data"
    with make_node(data) as node:
        take_locks(node)
        monkeypatch.setattr(OsFiles, "sync", fail)
        monkeypatch.setattr(OsFiles, "rename", fail)
    (wait_and_unlock,) = until(lambda: held_back)
    event = SimpleNamespace(wait=lambda seconds: waits.append((seconds, is_locked(str(data)))))
    with monkeypatch.context() as patch:
        patch.setattr("coord._backends.member.threading", SimpleNamespace(Event=lambda: event))
        wait_and_unlock()
    assert waits == [(20, True)]
    assert not is_locked(str(data))


def after_reboot(data, session_ttl):
    """Start a worker whose member was killed before a reboot, while it had sessions with that TTL."""
    with make_node(data):
        pass
    (data / MARKER).write_text("another-boot 0")
    options = coord.Options(default_timeout=MAX_WAIT, session_ttl=session_ttl, session_grace=600)
    return coord.open(data_dir=data, mode="thread", registry=None, options=options, timeout=MAX_WAIT)


def test_jobs_wait_for_the_delay_after_a_reboot(tmp_path):
    data = tmp_path / "data"
    command = [sys.executable, "-m", "coord", "once", "run", "cron", "monday", "-d", data, "--", "true"]
    with after_reboot(data, 10) as here, subprocess.Popen(command) as cron:
        assert here.once("report", key="monday")(lambda: "sent")() == "sent"
        assert cron.wait(MAX_WAIT) == 0
        assert here.config.get("coord/once/cron/monday", linearizable=True)["state"] == "done"


def test_a_timeout_limits_the_wait_of_a_job_after_a_reboot(tmp_path):
    with after_reboot(tmp_path / "data", 300) as here, pytest.raises(coord.Unavailable, match="grants no locks"):
        here.once("report", key="monday", timeout=0.5)(lambda: None)()
