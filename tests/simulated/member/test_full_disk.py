"""A member with a small state keeps working, and restarts, on a disk that another program has filled."""

from dataclasses import replace

import pytest

import coord
from coord.testing import Group
from support.storage_state import reserve_held

VALUE_BYTES = 20_000


class Host:
    """A group's only member, with log segments of the default size."""

    def __init__(self, group, snapshot_time):
        self.group, self.sim, self.name = group, group._runtime.simulation, group.leader().name
        segment_bytes = coord.Options().wal_segment_bytes
        self.sim.hardware = replace(self.sim.hardware, segment_bytes=segment_bytes, snapshot_time=snapshot_time)
        self.node, self.written = group.leader(), 0
        self.restart()

    @property
    def disk(self):
        return self.sim.disks[self.name]

    @property
    def replica(self):
        return self.sim.processes[self.name].replica

    def fill_disk(self):
        self.disk.capacity = self.disk.used()

    def restart(self, *, is_killed=True):
        if is_killed:
            self.group.kill(self.name)
        else:
            self.node.stop()
        self.node = self.group.restart(self.name)

    def rewrite(self, times):
        for _ in range(times):
            self.written += 1
            self.node.config.put("key", f"{self.written:0{VALUE_BYTES}}")

    def outgrow_disk(self):
        """Add keys until a write is refused."""
        for number in range(200):
            try:
                self.node.config.put(f"large/{number}", bytes(VALUE_BYTES), timeout=2)
            except coord.Unavailable, coord.OutcomeUnknown:
                return
        pytest.fail("every write was accepted")

    def check(self):
        assert int(self.node.config.get("key", linearizable=True).lstrip("0")) == self.written


@pytest.fixture
def host(request):
    with Group(members=1, virtual=True, seed=1) as group:
        yield Host(group, getattr(request, "param", 0.0))


@pytest.mark.parametrize("host", [0.0, 0.5], ids=["fast snapshots", "slow snapshots"], indirect=True)
def test_a_small_state_keeps_working(host, caplog):
    for number in range(6):  # with the rewritten key, almost the size that the manual names
        host.node.config.put(f"kept/{number}", bytes(VALUE_BYTES))
    host.fill_disk()
    host.rewrite(300)  # four times the size of the directory
    host.check()
    assert host.replica.counters.snapshots_failed == 0
    assert caplog.text.count("the disk is full") == 1


@pytest.mark.parametrize("is_killed", [False, True], ids=["stopped", "killed"])
@pytest.mark.parametrize("earlier", [1, 70], ids=["new log", "growing log"])
def test_a_member_restarts_on_the_full_disk(host, is_killed, earlier):
    host.rewrite(earlier)
    host.fill_disk()
    for writes in (80, 0, 3, 11, 13, 30):
        host.rewrite(writes)
        host.restart(is_killed=is_killed)
        host.check()


def test_a_state_that_does_not_fit_is_tried_once_and_refused(host):
    host.fill_disk()
    host.outgrow_disk()
    host.group.run(30)
    assert host.replica.has_disk_fault
    assert host.replica.counters.snapshots_failed == 1

    host.disk.capacity = None
    host.rewrite(1)
    assert reserve_held(host.replica.storage) and not host.replica.has_disk_fault


def test_the_log_uses_any_space_that_returns_after_a_failed_snapshot(host):
    host.fill_disk()
    host.outgrow_disk()
    host.group.run(30)
    host.disk.capacity += 300_000  # too little for the reserve
    host.rewrite(1)
    assert not reserve_held(host.replica.storage)


def test_a_failed_snapshot_does_not_affect_the_next_full_disk(host):
    host.fill_disk()
    host.outgrow_disk()
    host.disk.capacity = None
    host.rewrite(1)
    for key in [key for key in host.node.config if key.startswith("large/")]:
        del host.node.config[key]
    host.group.run(10)
    host.fill_disk()
    host.rewrite(200)


def test_early_snapshots_end_when_the_disk_has_space_again(host):
    host.fill_disk()
    host.rewrite(100)
    host.disk.capacity = None
    host.rewrite(30)
    taken = host.replica.counters.snapshots_taken
    host.rewrite(100)
    assert reserve_held(host.replica.storage) and host.replica.counters.snapshots_taken == taken


@pytest.mark.parametrize("earlier", [1, 200], ids=["new log", "long log"])
def test_space_that_the_member_frees_itself_does_not_end_the_shortage(host, earlier):
    def is_short_of_space():
        return host.replica.storage.is_short_of_space(lambda: host.disk.capacity - host.disk.used())

    host.rewrite(earlier)
    host.fill_disk()
    assert not is_short_of_space()
    host.rewrite(earlier + 50)
    for _ in range(100):
        host.rewrite(1)
        assert is_short_of_space()
    host.disk.capacity += 2 * coord.Options().wal_segment_bytes
    assert not is_short_of_space()
