"""Scenarios with power loss, bit rot, disk failures and late snapshots. See `scenarios`."""

from __future__ import annotations

import errno
from functools import partial

from coord._consensus.machine import commands
from coord._consensus.raft.membership import membership_of
from coord._consensus.raft.messages import Append, SnapshotMeta
from coord._consensus.storage.snapshots import snapshot_name
from coord.testing.disk import DATA, DurableState
from coord.testing.process import Crash, SimProcess
from simulated.simulation.scenarios import NAMES, batch, follower, leader_of, let_pass, persists, quiet, until
from simulated.simulation.simulator import GroupSimulation
from support.storage_state import segment_count


def one_snapshot_rots(seed: int) -> None:
    """The newest snapshot can no longer be read. The one before it and the log still give everything, so its member
    starts as if nothing had happened."""
    knobs = quiet()
    knobs.options["snapshot_entries"], knobs.hardware.segment_bytes = 5, 1024
    sim = GroupSimulation(seed, knobs)
    process = leader_of(sim)
    for _ in range(8):
        sim.write(process, 6)
        let_pass(sim, 0.5)
    core, name = process.replica.core, process.name
    newest = core.snapshot
    assert newest is not None and core.older_snapshot is not None and segment_count(process.storage) > 1
    sim.kill(name, power=False)
    sim.disks[name].flip(f"{DATA}/{snapshot_name(newest.index)}", 16 + seed * 7 % newest.size)
    sim.revive(name)
    let_pass(sim, 5)
    assert sim.process(name).replica.machine.applied_index == sim.truth.committed, "it does not keep up"


def one_snapshot_fails(seed: int) -> None:
    """For a moment there is no room for a snapshot. The next one succeeds."""
    knobs = quiet()
    knobs.options["snapshot_entries"] = 5
    sim = GroupSimulation(seed, knobs)
    process = leader_of(sim)
    sim.disks[process.name].fail("create", 1, errno.ENOSPC)
    for _ in range(3):
        sim.write(process, 6)
        let_pass(sim, 0.5)
    counters = process.replica.counters
    assert counters.snapshots_failed == 1 and counters.snapshots_taken, "no snapshot after one that failed"


def a_snapshot_knows_what_its_index_knew(seed: int) -> None:
    """While a snapshot is taken the newest membership may not have committed, and may still be taken back: it is not
    that of the snapshot (pitfall 25)."""
    knobs = quiet()
    knobs.options |= {"snapshot_entries": 1, "heartbeat": 0.05, "election_timeout": (0.5, 1.0)}
    sim = GroupSimulation(seed, knobs)
    sim.stay_dead.add("c")
    sim.kill("c")
    leader = leader_of(sim)
    before = leader.replica.core.history.latest_index
    sim.stay_dead.discard("c")
    sim.revive("c")
    # What the group learns of c is a new membership, soon after.
    while leader.replica.core.membership_committed == before and sim.timeline.step(60.0):
        for process in sim.alive():
            meta = process.replica.core.snapshot
            assert meta is None or meta.membership_index <= meta.index, f"{process.name}: {meta}"
    assert leader.replica.core.membership_committed > before and leader.replica.core.snapshot is not None


def a_snapshot_leaves_what_follows_it(seed: int) -> None:
    """A snapshot has arrived, and meanwhile the log as well, with more. What was acknowledged of it is not dropped."""
    core, view = follower(), DurableState()
    core.step(1.0, "a", 1, Append(1, 0, 0, 0, 1, [batch(1, 1), batch(2, 1), batch(3, 1)]))
    core.snapshot_stored(1.1, SnapshotMeta(2, 1, 0, membership_of(NAMES), 0, 1, b"", 0))
    for persist in persists(core.take()):
        view.apply(persist)
    assert core.commit == 2 and view.last == 3, f"the log ends at {view.last}"


def one_snapshot_rots_where_it_is_pulled_from(seed: int) -> None:
    """What members hand out of their snapshots is not what they wrote. Nobody takes that for the state, or comes to
    harm by it; and sooner or later there is a good one."""
    knobs = quiet()
    knobs.options["snapshot_entries"] = 5
    sim = GroupSimulation(seed, knobs)
    leader = leader_of(sim)
    name = next(name for name in sim.names if name != leader.name)
    sim.stay_dead.add(name)
    sim.kill(name, power=False)
    for _ in range(6):
        sim.write(leader, 6)
        let_pass(sim, 0.5)
    newest = leader.replica.core.snapshot
    assert newest is not None and leader.replica.core.log.base > 0
    for process in sim.alive():
        for meta in (process.replica.core.snapshot, process.replica.core.older_snapshot):
            assert meta is not None
            sim.disks[process.name].flip(f"{DATA}/{snapshot_name(meta.index)}", 16 + seed * 7 % meta.size)
    sim.stay_dead.discard(name)
    sim.revive(name)
    let_pass(sim, 3.0)
    for _ in range(6):
        sim.write(leader, 6)
        let_pass(sim, 0.5)
    let_pass(sim, 5.0)
    assert sim.process(name).replica.machine.applied_index == sim.truth.committed, "it was never brought up to date"


def power_lost_in_the_middle_of_writes(seed: int) -> None:
    """One member after the other loses power when what it wrote is not yet synced: some of it is there, some is not."""
    sim = GroupSimulation(seed, quiet(sync_time=0.001))

    def crash(kind: str) -> None:
        if kind == "sync":
            raise Crash

    for number in range(9):
        leader, name = leader_of(sim), sim.names[number % 3]
        until(sim, lambda: len(sim.alive()) == len(sim.names), "all are back")
        let_pass(sim, 0.2)
        sim.disks[name].before = crash
        for key in range(5):
            leader.propose(commands.put, (f"w{key}", b"x" * 300), lambda reply: None)
        process = sim.process(name)
        until(sim, partial(getattr, process, "dead"), "it loses power")


def _left_behind(seed: int) -> tuple[GroupSimulation, str, str]:
    """Return a simulation, its leader with a compacted log, and a stopped member that will need the snapshot."""
    knobs = quiet()
    knobs.options |= {"snapshot_entries": 20, "max_batch_bytes": 300, "snapshot_chunk_bytes": 400}
    sim = GroupSimulation(seed, knobs)
    leader = leader_of(sim)
    let_pass(sim, 1)
    behind = next(name for name in sim.names if name != leader.name)
    sim.stay_dead.add(behind)
    sim.kill(behind)
    for _ in range(30):
        sim.write(leader, 3)
        let_pass(sim, 0.2)
    return sim, leader.name, behind


def _comes_back(sim: GroupSimulation, behind: str) -> SimProcess:
    sim.stay_dead.discard(behind)
    sim.revive(behind)
    let_pass(sim, 20)
    process = sim.process(behind)
    assert process.replica.machine.applied_index == sim.truth.committed, "it does not catch up"
    return process


def a_rotten_snapshot_is_not_handed_on_for_ever(seed: int) -> None:
    """A member that fell behind pulls a snapshot whose bytes have rotted on every disk. Nothing more is written, so
    none would be taken in its place; somebody must take one all the same."""
    sim, _, behind = _left_behind(seed)
    for process in sim.alive():
        _rot(sim, process.name)
    assert _comes_back(sim, behind).replica.counters.snapshots_failed, "nobody noticed"


def what_rots_at_one_member_comes_from_another(seed: int) -> None:
    """A member that fell behind pulls from one that does not lead, whose snapshot has rotted. It hears of that, and the
    leader's serves."""
    sim, leader, behind = _left_behind(seed)
    _rot(sim, next(name for name in sim.names if name not in (leader, behind)))
    counters = _comes_back(sim, behind).replica.counters
    assert (counters.snapshots_failed, counters.snapshots_installed) == (1, 1), "nobody noticed, or more than once"


def _rot(sim: GroupSimulation, name: str) -> None:
    """A byte of the newest snapshot there."""
    newest = [file for file in sim.disks[name].names(DATA) if file.startswith("snapshot-")][-1]
    sim.disks[name].flip(f"{DATA}/{newest}", 100)


def a_lost_snapshot_is_not_offered_for_ever(seed: int) -> None:
    """Everybody's snapshot files are gone, and a member needs one. It gets another, though nothing is written."""
    sim, _, behind = _left_behind(seed)
    for process in sim.alive():
        disk = sim.disks[process.name]
        for name in disk.names(DATA):
            if name.startswith("snapshot-"):
                disk.unlink(f"{DATA}/{name}")
    _comes_back(sim, behind)


DISK_SCENARIOS = [
    a_rotten_snapshot_is_not_handed_on_for_ever,
    what_rots_at_one_member_comes_from_another,
    a_lost_snapshot_is_not_offered_for_ever,
    one_snapshot_rots,
    one_snapshot_fails,
    a_snapshot_knows_what_its_index_knew,
    a_snapshot_leaves_what_follows_it,
    one_snapshot_rots_where_it_is_pulled_from,
    power_lost_in_the_middle_of_writes,
]
