"""On one machine, TTLs run while no process does, and no wait that protects a lock becomes shorter."""

import shutil
import time
from pathlib import Path
from types import SimpleNamespace

import pytest

import coord
from coord._consensus.machine.cluster_clock import NANOSECONDS
from coord._consensus.machine.state_machine import TICK_KEYS_MAX
from coord._consensus.storage import position
from coord._consensus.storage.directory import boot_id, is_locked
from coord._consensus.storage.unsynced import MARKER
from coord._member import downtime
from coord._member.replica import Replica, member_of
from coord.cli.main import main
from support.downtime import age_record
from support.node_group import Group
from support.waiting import MAX_WAIT, until

HOUR, DAY = 3600, 86_400
#: Every wait for a lock outlasts the test.
OPTIONS = coord.Options(session_ttl=300, session_grace=600, default_timeout=MAX_WAIT, wal_segment_bytes=64 << 10)
#: The lock-delay with these options, and the wait for unknown holders, in seconds.
DELAY, GATE = 60, 600

needs_boot_id = pytest.mark.skipif(not boot_id(), reason="platform: only a boot ID proves that a clock is the same")


@pytest.fixture
def data(directory):
    return Path(directory, "data")


def member(data) -> coord.Node:
    until(lambda: not is_locked(str(data)))
    return coord.Node(data_dir=data, options=OPTIONS, registry=None)


def store_keys(data) -> None:
    with member(data) as node:
        node.config.put("hour", True, ttl=HOUR)
        node.config.put("week", True, ttl=7 * DAY)


def lock_wait(node: coord.Node) -> float:
    """Return the seconds until the next lock-delay, hold or wait of the gate ends."""
    loop = node._caller.running_loop()
    replica = member_of(loop)
    return loop.call(lambda: (replica.machine.locks.next_due() or 0) - replica.group_time(), MAX_WAIT) / NANOSECONDS


def leave_a_holder(data) -> None:
    """Leave a held lock in the log, whose holder the next member cannot prove dead."""
    with member(data) as node:
        node.config.put("hour", True, ttl=HOUR)
        node.lock("x").acquire()
        shutil.copytree(data, data.with_name("copy"), ignore=shutil.ignore_patterns("*.sock*", "alive-*", "boot"))
    until(lambda: not is_locked(str(data)))
    shutil.rmtree(data)
    data.with_name("copy").rename(data)
    position.adopt(str(data))


@pytest.mark.parametrize("reboot", [False, True])
def test_keys_expire_while_the_member_is_stopped(data, reboot):
    store_keys(data)
    for days in (1, 2):
        age_record(data, DAY, reboot=reboot)
        with member(data) as node:
            assert node.config.keys() == ["week"]
            assert (6 - days) * DAY < node.config.entry("week").expires <= (7 - days) * DAY


def test_no_request_precedes_the_expiry(data):
    """The write of another process can arrive while the member starts. The keys need more than one tick."""
    with member(data) as node:
        futures = [node.config.put_async(f"k{number:04}", 0, ttl=HOUR) for number in range(2 * TICK_KEYS_MAX + 1)]
        futures[-1].result(MAX_WAIT)
    age_record(data, DAY)
    with member(data) as node:
        (session,) = member_of(node._caller.loop).machine.sessions.values()
        assert len(node.config) == 0 and node.config.revision < session.opened


def test_commands_omit_the_expired_keys_of_a_stopped_member(data, capsys):
    store_keys(data)
    until(lambda: not is_locked(str(data)))
    age_record(data, DAY)
    assert main(["ls", "-d", str(data)]) == 0
    listed = capsys.readouterr().out
    assert "week" in listed and "hour" not in listed


def test_local_reads_wait_for_the_expiry(data, monkeypatch):
    store_keys(data)
    age_record(data, DAY)
    iterate, readable = Replica.iterate, set()

    def iterate_and_read(replica, now, *inputs):
        due = iterate(replica, now, *inputs)
        if not replica.status.is_loading(now):
            readable.update(replica.machine.store.keys(""))
        return due

    monkeypatch.setattr(Replica, "iterate", iterate_and_read)
    with member(data):
        assert until(lambda: readable) == {"week"}


@needs_boot_id
@pytest.mark.parametrize("clocks", [(0, DAY), (DAY, 0)], ids=["wall clock", "time namespace"])
def test_one_clock_that_jumps_expires_nothing(data, clocks):
    store_keys(data)
    age_record(data, clocks[0], wall=clocks[1])
    with member(data) as node:
        assert node.config.keys() == ["hour", "week"]


def test_a_step_of_the_wall_clock_is_recorded(data, monkeypatch):
    """A machine may boot with a wrong date, which would count as downtime after the next reboot."""
    monkeypatch.setattr(downtime, "time", SimpleNamespace(time=lambda: time.time() - DAY))
    with member(data) as node:
        node.config.put("hour", True, ttl=HOUR)
        before = (data / "clock").read_text()
        monkeypatch.undo()
        until(lambda: (data / "clock").read_text() != before)
    age_record(data, 0, reboot=True)
    with member(data) as node:
        assert "hour" in node.config


@pytest.mark.parametrize("content", [b"", b"\xff" * 192, b"- 1 2 3 nan nan"])
def test_a_damaged_record_is_ignored(data, content):
    store_keys(data)
    (data / "clock").write_bytes(content)
    with member(data) as node:
        assert node.config.keys() == ["hour", "week"]


def test_the_ttls_of_a_larger_group_still_pause(directory):
    group = Group(directory, durable=True)
    try:
        group.start()
        group.leader().config["k"] = 1
    finally:
        group.close()
    assert not any(downtime._read(f"{directory}/{name}.data") for name in "abc")


# -- the waits that protect a lock


@pytest.mark.parametrize("reboot", [False, True])
def test_a_lock_delay_starts_after_the_downtime(data, reboot):
    leave_a_holder(data)
    age_record(data, DAY, reboot=reboot)
    with member(data) as node:
        assert "hour" not in node.config
        assert not node.lock("x").acquire(blocking=False)


def test_a_running_lock_delay_counts_only_time_that_has_certainly_passed(data):
    leave_a_holder(data)
    with member(data):
        pass
    age_record(data, DAY, reboot=True)
    with member(data) as node:
        assert not node.lock("x").acquire(blocking=False)
    age_record(data, 10)
    with member(data) as node:
        assert lock_wait(node) <= DELAY - 10
        assert not node.lock("x").acquire(blocking=False)
    age_record(data, DELAY - 10)
    with member(data) as node:
        assert node.lock("x").acquire(blocking=False)


def test_a_takeover_keeps_the_session_and_the_hold_of_a_surviving_worker(data):
    settings = {"data_dir": data, "options": OPTIONS, "mode": "thread", "registry": None, "timeout": MAX_WAIT}
    with coord.open(**settings) as first, coord.open(process="second", **settings) as second:
        second.config.put("hour", True, ttl=HOUR)
        holds = [second.lock("plain").acquire(), second.lock("timed", ttl=DAY).acquire()]
        age_record(data, 2 * HOUR)  # much longer than the session's TTL
        first.stop()
        assert second.config.get("hour", linearizable=True) is None
        with coord.open(process="third", **settings) as third:
            assert not any(third.lock(name).acquire(blocking=False) for name in ("plain", "timed"))
        assert all(hold.held() for hold in holds)


@pytest.mark.parametrize("crashes", [False, True], ids=["", "crash after the repair"])
def test_the_wait_after_a_power_failure_starts_after_the_downtime(data, monkeypatch, crashes):
    store_keys(data)
    (data / MARKER).write_text("another-boot 0")
    age_record(data, DAY, reboot=True)
    if crashes:
        crash_after_repair(data, monkeypatch)
    with member(data) as node:
        assert "hour" not in node.config or crashes
        assert lock_wait(node) > GATE - MAX_WAIT


def crash_after_repair(data, monkeypatch) -> None:
    def crash(*arguments):
        raise coord.StorageError("injected")

    with monkeypatch.context() as patch:
        patch.setattr(Replica, "_command_handlers", crash)
        with pytest.raises(coord.StorageError, match="injected"):
            member(data).start()


def test_a_repair_that_ignored_the_record_keeps_its_wait(data, monkeypatch):
    """An earlier release repairs the log with the old cluster time, and crashes before it starts a new term."""
    store_keys(data)
    (data / MARKER).write_text("another-boot 0")
    with monkeypatch.context() as patch:
        patch.setattr(downtime, "_read", lambda path: None)
        crash_after_repair(data, monkeypatch)
    age_record(data, DAY)
    with member(data) as node:
        assert lock_wait(node) > GATE - MAX_WAIT


@pytest.mark.parametrize("how", ["recover", "restored files"])
def test_the_wait_after_a_recovery_is_complete(data, how):
    leave_a_holder(data)
    if how == "recover":
        assert main(["recover", "--force-new-cluster", "--yes-i-know", "coord", "--data-dir", str(data)]) == 0
    else:
        position.mark_restored(str(data))
    age_record(data, DAY)
    with member(data) as node:
        assert not node.lock("x").acquire(blocking=False)
        assert how == "recover" or lock_wait(node) > GATE - MAX_WAIT


def test_a_lock_delay_that_started_under_a_leader_without_a_record_is_complete(harness):
    host = harness.host("a")
    leave_a_holder(host.data_dir)
    age_record(host.data_dir, DAY)
    record = host.data_dir / "clock"
    content = record.read_bytes()
    record.unlink()
    with member(host.data_dir) as node:
        assert node.config["hour"]
    until(lambda: not is_locked(str(host.data_dir)))
    record.write_bytes(content)
    with member(host.data_dir) as node:
        assert "hour" in node.config
        assert not node.lock("x").acquire(blocking=False)
    age_record(host.data_dir, DAY)
    with member(host.data_dir) as node:
        assert "hour" not in node.config
