"""Watches of unchanged keys survive a move to another member, and cost nothing when other keys are written."""

import sys
from dataclasses import replace

import pytest

from coord._client.remote import inline_calls
from coord._client.watches import Watch
from coord._consensus.machine import commands
from coord._features.calls.config_writes import put_arguments
from simulated.client import simulation as simulation_module
from simulated.client.reads import ReadSimulation
from simulated.client.simulation import NAMES, OPTIONS
from support.work import events, without_collections


def quiet_watch(monkeypatch, **options):
    """Return a simulation, and a watch in it that has reported its only key. No timer advances it during the test."""
    monkeypatch.setattr(simulation_module, "OPTIONS", replace(OPTIONS, session_ttl=30.0, **options))
    sim = ReadSimulation(0, [[]], rough=False)
    sim.run(1)
    sim.put("quiet/key", 1)
    watch = sim.readers[0].config.watch("quiet/", conflate=False, timeout=10)
    assert next(watch).value == 1
    return sim, watch


def test_a_watch_continues_when_its_member_restarts_from_a_snapshot(monkeypatch):
    sim, watch = quiet_watch(monkeypatch, snapshot_entries=30, history_revisions=10_000)
    attached = sim.processes[sim.readers[0].client.remote.connection.member_name]
    while not attached.replica.counters.snapshots_taken:
        sim.put("busy", member=attached.name)
    sim.run(0.02)
    for name in NAMES:
        sim.kill(name)
    for name in NAMES:
        sim.start(name)
    assert sim.processes[attached.name].replica.machine.compacted > 20
    sim.put("quiet/key", 2)
    assert next(watch).value == 2


@pytest.mark.parametrize("limit", [{"history_revisions": 40}, {"history_revisions": 10_000, "history_bytes": 50_000}])
def test_a_watch_continues_at_a_member_whose_history_has_moved_on(monkeypatch, limit):
    sim, watch = quiet_watch(monkeypatch, **limit)
    for _ in range(100):
        sim.put("busy", "x" * 500)
    assert all(process.replica.machine.compacted > 20 for process in sim.alive())
    remote = sim.readers[0].client.remote
    remote.connection.go_to(next(name for name in NAMES if name != remote.connection.member_name))
    sim.readers[0].client.schedule_iteration()
    sim.put("quiet/key", 2)
    assert next(watch).value == 2


@without_collections()
def lines_for_writes(unrelated: int) -> int:
    """Count the lines that the members and a client execute for two writes, with `unrelated` watchers of each kind.

    Each write counts as the minimum of twenty samples, because a heartbeat may coincide with any sample.
    """
    prefixes = [f"w/{number:04}/" for number in range(unrelated)]
    sim = ReadSimulation(0, [["cached/", *prefixes]], rough=False)
    sim.run(1)
    (reader,) = sim.readers
    remote, watches = reader.client.remote, [reader.config.watch("k")]
    for prefix in prefixes:
        watches.append(reader.config.watch(prefix))
        remote.subscriptions.observe(prefix, lambda leader_info: None, lambda error: None)
        for process in sim.alive():
            watches.append(Watch(prefix, conflate=True, timeout=0, decode=id, notify=None, on_close=id))
            process.replica.watches.add(watches[-1])
            process.replica.requests.observe(prefix, lambda: None)
    reader.config.get("k")
    sim.run(1)
    lines = 0

    def count(frame, event, argument):
        nonlocal lines
        if frame.f_code.co_name == "housekeep":
            return None  # a member runs it once per heartbeat, with or without writes
        lines += 1
        return count

    before, costs = sys.gettrace(), []
    sys.settrace(count)
    try:
        for number in range(40):
            lines = 0
            write(sim, reader.client, "k" if number % 2 else "other")
            sim.run(0.03)  # until every member has the write, so that each sample covers the same work
            costs.append(lines)
    finally:
        sys.settrace(before)
    return min(costs[::2]) + min(costs[1::2])


def write(sim, client, key):
    replies = []
    limits = {"most": 100, "max_bytes": 1 << 20, "timeout": 0.0, "expires_at": float("inf")}
    proposal = client.remote.numbering.begin(commands.put, put_arguments(key, 0, False, None), replies.append, **limits)
    inline_calls.address_for(client.remote, proposal)
    client.proposals.append(proposal)
    client.schedule_iteration()
    assert sim.run_until(lambda: replies, sim.timeline.now + 1)


def test_a_write_does_no_work_for_unrelated_watches(monkeypatch):
    slow = {"heartbeat": 0.15, "election_timeout": (1.5, 3.0), "session_ttl": 300.0, "history_revisions": 10_000}
    monkeypatch.setattr(simulation_module, "OPTIONS", replace(OPTIONS, **slow))
    few, many = lines_for_writes(2), lines_for_writes(300)
    assert many < few + 2 * 300, "each unrelated watch adds at least one executed line to a write"


def test_a_heartbeat_does_no_work_for_quiet_watches(monkeypatch):
    sim, _ = quiet_watch(monkeypatch)
    (reader,) = sim.readers
    subscriptions = sim.processes[reader.client.remote.connection.member_name].replica.service.subscriptions

    def lines():
        sim.run(1)
        assert subscriptions.is_idle()
        return events(subscriptions.housekeep) + events(subscriptions.is_idle)

    few = lines()
    watches = [reader.config.watch(f"w/{number}/") for number in range(50)]
    for number in range(len(watches)):
        reader.client.remote.subscriptions.observe(f"w/{number}/", lambda leader_info: None, lambda error: None)
    reader.client.schedule_iteration()
    assert lines() < few + 50
    assert len(subscriptions) > 100
