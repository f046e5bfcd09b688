"""A group's only member: its timers while it is idle, and its locks on a full disk."""

from dataclasses import replace
from types import SimpleNamespace

import pytest

from coord import Options
from coord._client import loop as loop_module
from coord._client.counters import Counters
from coord.testing import Group

HEARTBEAT = Options().heartbeat


@pytest.fixture
def group():
    with Group(members=1, virtual=True, seed=1) as group:
        group.run(5)
        yield group


def engine(group):
    return group.leader()._caller.running_loop().engine


def test_a_sleeping_member_is_up_to_date_but_a_paused_one_is_not(group):
    node = group.leader()
    for _ in range(20):
        group.run(0.1)
        assert node.config.age() <= HEARTBEAT
    status = engine(group).status
    assert status.age(engine(group).now + 5) >= 4


def test_a_key_expires_during_the_sleep(group):
    config = group.leader().config
    config.put("k", 1, ttl=3.5)
    group.run(3.48)
    assert "k" in config and engine(group).idle_until is not None
    group.run(0.04)
    assert "k" not in config


def test_any_log_entry_resumes_the_heartbeats(group):
    member = engine(group)
    for _ in range(10):
        group.run(2.1)
        assert member.idle_until is not None
        group.leader().config.get("k", linearizable=True)  # enables the fast path
        group.leader().config["k"] = 1
        assert member.core.leading.heartbeat_due <= member.now + HEARTBEAT


def test_the_loop_wakes_only_for_its_periodic_tasks(monkeypatch):
    """These tasks detect a deleted or restored directory."""
    now = 0.0
    monkeypatch.setattr(loop_module, "clock", lambda: now)
    loop = loop_module.Loop("a", SimpleNamespace(receive=lambda limit: [], events=list), None)
    loop._engine = SimpleNamespace(
        idle_until=100.0, iterate=lambda *inputs: 100.0, counters=Counters(), failure=None, in_flight=0
    )
    loop._engine.numbering = SimpleNamespace(given_up=0)
    loop._engine.own = SimpleNamespace(is_valid=True)
    checks = []
    loop.periodic_tasks.append(lambda: checks.append(now))
    for _ in range(3):
        now += loop._iterate()
    assert checks == pytest.approx([0, 1.05, 2.1])


def test_holders_release_their_locks_on_a_full_disk(group):
    sim = group._runtime.simulation
    name = group.leader().name
    sim.hardware = replace(sim.hardware, segment_bytes=Options().wal_segment_bytes)
    disk = sim.disks[name]
    for _ in range(3):
        group.kill(name)
        node = group.restart(name)
        disk.capacity = disk.capacity or disk.used()
    assert 1 << 20 < disk.capacity < 2 << 20
    holds = [node.lock(f"lock-{number}").acquire() for number in range(50)]
    for _ in range(12):  # more than the first segment can take
        node.config["k"] = bytes(50_000)
    for hold in holds:
        hold.release()
    assert not any(lock.holders for lock in engine(group).machine.locks.records())
