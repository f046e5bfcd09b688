"""Lock commands without a sync: one scenario for each rule, a mutant for each rule, and crashes at any point."""

import errno
from functools import partial

import pytest

from coord._backends.backup.rollback import RollbackDetector
from coord._consensus.storage import disk, unsynced
from coord._consensus.storage.disk import DiskStorage
from coord._consensus.storage.unsynced import UnsyncedMarker
from coord._consensus.storage.wal import WriteAheadLog
from coord._member import unsynced_locks
from coord._member.clients.session_reports import SessionReports
from coord._member.lock_shortcut import LockShortcut
from simulated.member.one_host import ADDRESSES, TTL, Host, Member, PageCache, Violation, Worker, require
from support.rewrite import Edit, rewritten

LIMIT = 16
slow = partial(pytest.param, marks=pytest.mark.slow)


@pytest.fixture(autouse=True)
def low_limits(monkeypatch):
    monkeypatch.setattr(disk, "UNSYNCED_MAX", LIMIT)
    monkeypatch.setattr(unsynced_locks, "UNSYNCED_MAX", LIMIT)
    monkeypatch.setattr(disk, "BUSY_WRITES", 4)
    monkeypatch.setattr(unsynced, "_ENTRIES_MAX", 60)


@pytest.fixture
def host(tmp_path) -> Host:
    return Host(str(tmp_path))


def pairs(worker: Worker, count: int) -> None:
    for _ in range(count):
        worker.acquire("x")
        worker.release("x")
        worker.host.run(0.004)


def put(worker: Worker) -> None:
    count = len(worker.host.keys)
    worker.put()
    worker.host.run_until(lambda: len(worker.host.keys) > count)


def busy_worker(host: Host) -> Worker:
    """Return a worker whose next lock commands are not synced. All earlier ones are."""
    worker = Worker(host)
    pairs(worker, 3)
    put(worker)
    return worker


def pause_a_holder(host: Host) -> None:
    """Leave a holder whose grant is only in the page cache, and that cannot reveal a loss by attaching."""
    worker = busy_worker(host)
    host.disk.write_back()
    pairs(worker, 5)
    worker.acquire("x")
    worker.is_running = False
    assert host.member.storage._log.has_unsynced


def check_successor(host: Host) -> None:
    worker = Worker(host)
    put(worker)
    worker.acquire("x")
    host.check_keys()


def run(host: Host, scenario) -> None:
    scenario(host)
    check_successor(host)


# -- Scenarios


def power_fails_after_a_put(host):
    worker = busy_worker(host)
    pairs(worker, 2)
    put(worker)
    host.lose_power()


def power_fails_after_many_pairs(host):
    pairs(busy_worker(host), LIMIT - 1)
    host.lose_power()


def power_fails_during_a_hold(host):
    pause_a_holder(host)
    host.lose_power()


def power_fails_as_soon_as_syncs_are_skipped(host):
    busy_worker(host).acquire("x")
    host.lose_power()


def power_fails_during_a_hold_with_a_long_delay(host):
    busy_worker(host).acquire("x", delay=5 * TTL)
    host.lose_power()


def power_fails_after_a_grant_to_a_waiter_with_a_long_delay(host):
    waiter = Worker(host)
    holder = busy_worker(host)
    holder.acquire("x")
    waiter.request("x", delay=5 * TTL)
    host.run(0.02)
    holder.release("x")
    host.run_until(lambda: waiter.holds)
    host.lose_power()


def power_fails_after_a_release(host):
    worker = busy_worker(host)
    worker.acquire("x")
    put(worker)
    worker.release("x")
    host.run(0.01)
    host.lose_power()
    host.check_keys()
    require(not host.member.engine.machine.locks.holders("x"), "a released hold is valid again")


def sync_fails(host):
    pause_a_holder(host)
    host.disk.fail("sync", 1)
    host.run_until(lambda: host.member is None)
    host.disk.drop_pages(is_reported=False)
    host.disk.drop_sizes()


def sync_fails_and_cannot_be_recorded(host):
    pause_a_holder(host)
    host.disk.fail("sync", 1)
    host.disk.fail("rename", 1)
    host.run_until(lambda: host.member is None)
    host.disk.drop_pages(is_reported=False)
    host.disk.drop_sizes()


def sync_fails_and_the_member_is_killed(host):
    pause_a_holder(host)
    host.disk.drop_pages()
    host.run_until(lambda: host.member.storage.failure)
    host.kill()


def writeback_fails_and_the_member_is_killed(host):
    pause_a_holder(host)
    host.disk.drop_pages()
    host.disk.drop_sizes()
    host.kill()


def writeback_fails_and_two_members_are_killed(host):
    def crash_before_copying_the_log(kind):
        if kind == "create":
            host.crash_at(0, host.kill)

    writeback_fails_and_the_member_is_killed(host)
    host.disk.before = crash_before_copying_the_log


def files_are_restored(host):
    worker = busy_worker(host)
    backup = host.disk.backup()
    pairs(worker, 3)
    worker.acquire("x")
    host.kill()
    host.disk = backup
    host.run(TTL)
    require(host.member.engine.machine.locks.gate.recoveries, "the restore was not detected")


def group_gains_a_member(host):
    power_fails_during_a_hold(host)
    host.addresses = {"a": ADDRESSES["a"]}
    host.run(1.0)
    second = Member(host, "b", PageCache(), {"b": ADDRESSES["b"]})
    host.run_until(lambda: len(host.member.engine.core.voters) == 2)
    pairs(busy_worker(host), 3)
    require(not host.has_marker, "a member with peers skips syncs")
    host.run(0.5)
    assert second.engine.machine.state_hash == host.member.engine.machine.state_hash
    host.lose_power()


_MAY_SKIP = partial(Edit, unsynced_locks, "may_skip_syncs")
_APPEND = partial(Edit, DiskStorage, "append_unsynced")
_MAY_BE_LOST = partial(Edit, unsynced_locks, "_may_be_lost")
_REPAIR = partial(Edit, unsynced_locks, "repair_tail")
_INSPECT = partial(Edit, UnsyncedMarker, "inspect")

#: By the number of the rule in docs/internals/design.md: the edit that removes it, and the scenario that then fails.
MUTANTS = {
    "1: only lock commands": (_MAY_BE_LOST("kind in _HOLD_COMMANDS", "True"), power_fails_after_a_put),
    "1: a sync covers earlier records": (
        Edit(WriteAheadLog, "commit", "_mark_unsynced and not self.has_unsynced", "_mark_unsynced"),
        power_fails_after_a_put,
    ),
    "1: no address": (_MAY_SKIP("any(member.address", "any(False"), group_gains_a_member),
    "1: no long delay": (
        Edit(unsynced_locks, "has_short_delay", "options.session_ttl", "60"),
        power_fails_during_a_hold_with_a_long_delay,
    ),
    "2: limit": (Edit(DiskStorage, "_may_skip_sync", " and is_within_limit", ""), power_fails_after_many_pairs),
    "3: durable marker": (
        Edit(UnsyncedMarker, "set", "self._files.sync_directory(self._directory.path)", "pass"),
        power_fails_as_soon_as_syncs_are_skipped,
    ),
    "4: gap": (_REPAIR("UNSYNCED_MAX + 1", "1"), power_fails_after_many_pairs),
    "5: reboot": (_INSPECT("boot != self._boot", "False"), power_fails_during_a_hold),
    "5: wait": (_REPAIR("holder_wait(machine, options)", "0"), power_fails_during_a_hold),
    "5: delays of waiters": (
        Edit(unsynced_locks, "holder_wait", "lock.queue", "()"),
        power_fails_after_a_grant_to_a_waiter_with_a_long_delay,
    ),
    "5: sessions end": (_REPAIR("sorted(machine.sessions)", "()"), power_fails_after_a_release),
    "6: disk error": (Edit(DiskStorage, "_close_marker", "self._record_loss()", "pass"), sync_fails),
    "7: old segment": (
        Edit(DiskStorage, "_inspect_tail", "self._files.sync_path", "str"),
        writeback_fails_and_the_member_is_killed,
    ),
    "7: its error is recorded": (
        Edit(DiskStorage, "_inspect_tail", "self._record_loss()", "pass"),
        writeback_fails_and_two_members_are_killed,
    ),
    "7: last index": (_INSPECT("acknowledged > last_index", "False"), sync_fails_and_the_member_is_killed),
    "8: stay locked": (
        Edit(DiskStorage, "_unlock", "if self._has_unrecorded_loss", "if False"),
        sync_fails_and_cannot_be_recorded,
    ),
    "10: detection": (Edit(RollbackDetector, "check", "replica.gaps", "()"), files_are_restored),
    "10: no attach": (Edit(SessionReports, "answer_attach", "self._replica.gaps", "()"), files_are_restored),
    "shortcut, 1: no long delay": (
        Edit(LockShortcut, "_accept", "has_short_delay(command, replica.options)", "True"),
        power_fails_during_a_hold_with_a_long_delay,
    ),
    "shortcut, 2: limit": (_APPEND("self._may_skip_sync(batch.last)", "True"), power_fails_after_many_pairs),
    "shortcut, 7: last index": (
        _APPEND("not self._flush()", "self._log.flush()"),
        sync_fails_and_the_member_is_killed,
    ),
}


@pytest.mark.parametrize("scenario", dict.fromkeys(scenario for _, scenario in MUTANTS.values()))
@pytest.mark.parametrize("has_inline_calls", [False, True])
def test_the_guarantees_hold(host, scenario, has_inline_calls):
    host.has_inline_calls = has_inline_calls
    run(host, scenario)


@pytest.mark.slow
@pytest.mark.parametrize("rule", MUTANTS)
def test_every_rule_is_needed(host, rule):
    edit, scenario = MUTANTS[rule]
    with rewritten([edit]), pytest.raises(Violation):
        run(host, scenario)


def test_a_killed_member_loses_no_hold_and_delays_no_grant(host):
    worker = busy_worker(host)
    worker.acquire("y")
    pairs(worker, 1)
    host.kill()
    host.check_keys()
    assert not host.member.engine.machine.locks.holders("x")
    host.run(3 * TTL)
    assert worker.relies_on("y")
    assert not host.member.engine.machine.locks.gate.recoveries


@pytest.mark.parametrize("is_stopped", [False, True])
def test_an_idle_or_stopped_member_leaves_nothing_to_repair(host, is_stopped):
    pairs(busy_worker(host), 2)
    assert host.has_marker
    if is_stopped:
        host.stop()
    else:
        host.run(1.6)
        assert DiskStorage._idle_timeout(host.member.storage) is None
    host.lose_power()
    check_successor(host)
    assert host.now < TTL
    assert all(index not in host.member.engine.gaps for index in range(100))


def test_locks_are_synced_if_the_marker_does_not_fit(host):
    worker = Worker(host)
    put(worker)
    host.disk.capacity = host.disk.used()
    pairs(worker, 5)
    assert not host.has_marker
    host.disk.capacity = None
    pairs(worker, 3)
    assert host.has_marker
    host.disk.fail("write", 2, errno.ENOSPC)
    worker.acquire("x")
    assert not host.member.storage._log.has_unsynced


def test_the_marker_stays_small(host):
    pairs(busy_worker(host), 60)
    assert host.disk.size(f"{host.path}/{unsynced.MARKER}") <= unsynced._BASE_BYTES + unsynced._ENTRIES_MAX + LIMIT


def test_a_failed_background_sync_is_not_repeated(host):
    pause_a_holder(host)
    storage = host.member.storage
    host.disk.fail("sync", 1)
    with pytest.raises(OSError, match="error"):
        storage._run_iteration()
    calls = dict(host.disk.calls)
    storage._write_timed([])  # as by a caller that takes the lock next
    assert host.disk.calls == calls


# -- Crashes at any point


def work(host: Host, grants: int) -> None:
    """Let three workers take locks, and replace the workers after a power failure."""
    goal = host.grants + grants
    while host.grants < goal:
        while len(host.workers) < 3:
            Worker(host).work()
        host.run_until(lambda: host.grants >= goal or not host.workers)


def whole_life(host: Host) -> None:
    """Start, set the marker, fill segments, take a snapshot, repair the tail, become idle and remove the marker."""
    work(host, 80)
    pending_crash = host.disk.before
    host.kill()
    host.disk.before = pending_crash
    host.boot += b"+"  # selects the longer repair
    work(host, 10)
    for worker in host.workers:
        worker.is_running = False
    host.run(1.6)


@pytest.mark.parametrize(("first", "step"), [(0, 53), *(slow(first, 8) for first in range(8))])
@pytest.mark.parametrize("fault", ["power", "kill"])
def test_a_crash_at_each_file_operation(tmp_path_factory, host, fault, first, step):
    whole_life(host)
    for operation in range(first, sum(host.disk.calls.values()), step):
        print("operation", operation)
        host = Host(str(tmp_path_factory.mktemp("host")))
        host.crash_at(operation, host.kill if fault == "kill" else partial(host.lose_power, keeps_some=True))
        whole_life(host)
        assert host.disk.before is None, "the crash did not happen"
        check_successor(host)


@pytest.mark.parametrize("seeds", [range(3), *(slow(range(first, first + 12)) for first in range(3, 99, 12))])
def test_random_faults(tmp_path_factory, seeds):
    for seed in seeds:
        print("seed", seed)
        host = Host(str(tmp_path_factory.mktemp("host")), seed)
        for _ in range(8):
            work(host, host.rng.randrange(5, 40))
            inject_fault(host)
        work(host, 5)
        host.check_keys()


def inject_fault(host: Host) -> None:
    rng = host.rng
    crashes = [host.kill, host.lose_power, partial(host.lose_power, keeps_some=True)]
    fault = rng.choice(["crash", "two crashes", "writeback", "writeback and crash"])
    if fault.startswith("writeback"):
        host.disk.drop_pages(rng.choice(["", "wal-"]), is_reported=fault == "writeback" or rng.random() < 0.5)
    if fault != "writeback":
        rng.choice(crashes)()
    if fault == "two crashes":
        host.crash_at(rng.randrange(60), rng.choice(crashes))
