"""Scenarios with power loss, bit rot, disk failures and late snapshots. See `scenarios`."""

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
    """The newest snapshot is corrupt. The member restarts normally from the previous snapshot and the log."""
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
    assert sim.process(name).replica.machine.applied_index == sim.truth.committed, "the member did not catch up"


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
    """The newest membership may be uncommitted, and could be rolled back.

    A snapshot must not include it (pitfall 25).
    """
    knobs = quiet()
    knobs.options |= {"snapshot_entries": 1, "heartbeat": 0.05, "election_timeout": (0.5, 1.0)}
    sim = GroupSimulation(seed, knobs)
    sim.stay_dead.add("c")
    sim.kill("c")
    leader = leader_of(sim)
    before = leader.replica.core.history.latest_index
    sim.stay_dead.discard("c")
    sim.revive("c")
    # The leader will soon append a membership that records c's incarnation.
    while leader.replica.core.membership_committed == before and sim.timeline.step(60.0):
        for process in sim.alive():
            meta = process.replica.core.snapshot
            assert meta is None or meta.membership_index <= meta.index, f"{process.name}: {meta}"
    assert leader.replica.core.membership_committed > before and leader.replica.core.snapshot is not None


def a_snapshot_leaves_what_follows_it(seed: int) -> None:
    """The log grows beyond a snapshot while that snapshot is in flight. Installing it must keep the later entries."""
    core, view = follower(), DurableState()
    core.step(1.0, "a", 1, Append(1, 0, 0, 0, 1, [batch(1, 1), batch(2, 1), batch(3, 1)]))
    core.snapshot_stored(1.1, SnapshotMeta(2, 1, 0, membership_of(NAMES), 0, 1, b"", 0))
    for persist in persists(core.take()):
        view.apply(persist)
    assert core.commit == 2 and view.last == 3, f"the log ends at {view.last}"


def one_snapshot_rots_where_it_is_pulled_from(seed: int) -> None:
    """The snapshots that members serve are corrupt.

    The receiver neither installs them nor fails, and eventually gets a good one.
    """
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
    assert sim.process(name).replica.machine.applied_index == sim.truth.committed, "the member never caught up"


def power_lost_in_the_middle_of_writes(seed: int) -> None:
    """Each member in turn loses power before a sync, so that only part of its write survives."""
    sim = GroupSimulation(seed, quiet(sync_time=0.001))

    def crash(kind: str) -> None:
        if kind == "sync":
            raise Crash

    for number in range(9):
        leader, name = leader_of(sim), sim.names[number % 3]
        until(sim, lambda: len(sim.alive()) == len(sim.names), "all members have restarted")
        let_pass(sim, 0.2)
        sim.disks[name].before = crash
        for key in range(5):
            leader.propose(commands.put, (f"w{key}", b"x" * 300), lambda reply: None)
        process = sim.process(name)
        until(sim, partial(getattr, process, "dead"), "the member loses power")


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
    assert process.replica.machine.applied_index == sim.truth.committed, "the member did not catch up"
    return process


def a_rotten_snapshot_is_not_handed_on_for_ever(seed: int) -> None:
    """A lagging member needs a snapshot that is corrupt on every disk.

    No further write would trigger a new snapshot, but a member must still take one.
    """
    sim, _, behind = _left_behind(seed)
    for process in sim.alive():
        _rot(sim, process.name)
    assert _comes_back(sim, behind).replica.counters.snapshots_failed, "the corruption was not detected"


def what_rots_at_one_member_comes_from_another(seed: int) -> None:
    """A lagging member pulls a corrupt snapshot from a follower. It detects that, and gets the leader's instead."""
    sim, leader, behind = _left_behind(seed)
    _rot(sim, next(name for name in sim.names if name not in (leader, behind)))
    counters = _comes_back(sim, behind).replica.counters
    assert (counters.snapshots_failed, counters.snapshots_installed) == (1, 1), "expected one failure, then success"


def _rot(sim: GroupSimulation, name: str) -> None:
    """Corrupt one byte of the member's newest snapshot."""
    newest = [file for file in sim.disks[name].names(DATA) if file.startswith("snapshot-")][-1]
    sim.disks[name].flip(f"{DATA}/{newest}", 100)


def a_lost_snapshot_is_not_offered_for_ever(seed: int) -> None:
    """All snapshot files are deleted, and a member needs one. It gets a new snapshot, even without further writes."""
    sim, _, behind = _left_behind(seed)
    for process in sim.alive():
        disk = sim.disks[process.name]
        for name in disk.names(DATA):
            if name.startswith("snapshot-"):
                disk.unlink(f"{DATA}/{name}")
    _comes_back(sim, behind)


def all_disks_are_full(seed: int) -> None:
    """Every member compacts early, and the group keeps committing. Each member also restarts on its full disk."""
    sim = GroupSimulation(seed, quiet(sync_time=0.002))
    leader_of(sim)
    for disk in sim.disks.values():
        disk.capacity = disk.used()
    for name in NAMES:
        for _ in range(60):
            before = sim.truth.committed
            sim.write(leader_of(sim), 20)
            let_pass(sim, 0.1)
            until(sim, lambda before=before: sim.truth.committed >= before + 20, "the writes are committed")
        assert sim.process(name).replica.counters.snapshots_taken > 2, "hardly any early snapshots"
        sim.kill(name, power=name == "a")
        sim.revive(name)
        let_pass(sim, 5)
        assert sim.process(name).replica.machine.applied_index == sim.truth.committed, "the member did not catch up"


DISK_SCENARIOS = [
    all_disks_are_full,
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
