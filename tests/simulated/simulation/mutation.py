"""The `Mutant` class, and profiles: knob settings under which the simulation catches a mutant sooner."""

import math
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from typing import Any

from coord._consensus.wire import peer_codec
from coord.testing.hardware import Hardware
from coord.testing.network import NetworkConditions
from simulated.simulation.knobs import NEVER, Knobs, draw
from simulated.simulation.simulator import RECOVERY_TIMEOUTS, GroupSimulation
from support.rewrite import Edit, rewritten


def as_drawn(knobs: Knobs) -> None:
    """Leave the knobs unchanged."""


@dataclass(frozen=True)
class Mutant:
    name: str
    #: The system that had the bug, or the number of the pitfall in docs/internals/design.md.
    origin: str
    edits: tuple[Edit, ...]
    #: Adjusts the knobs so that the bug is more likely to be triggered.
    profile: Callable[[Knobs], None] = as_drawn
    #: Replaces the random simulation, if that would take too long to trigger the bug.
    scenario: Callable[[int], None] | None = None

    def try_seed(self, seed: int, chaos_seconds: float = NEVER) -> None:
        """Run one seed, with at most `chaos_seconds` of faults. Raise AssertionError if a check fails."""
        if self.scenario is not None:
            self.scenario(seed)
        else:
            self._build(seed, chaos_seconds).run()

    def shown_by(self, seed: int) -> float:
        """Return the seconds of chaos that `seed` needs to catch the mutant; NEVER for all of it or for a scenario."""
        if self.scenario is not None:
            return NEVER
        sim = self._build(seed, NEVER)
        with suppress(AssertionError):
            sim.run()
        # Rounded up, because CAUGHT.txt keeps one decimal place.
        shown = math.ceil(10 * sim.timeline.now + 0.01) / 10
        return shown if shown < sim.knobs.chaos else NEVER

    def length(self, seed: int) -> float:
        """Return the longest simulated time that `seed` may take, or 0 for a scenario."""
        if self.scenario is not None:
            return 0.0
        knobs = self.knobs_of(seed)
        return knobs.chaos + RECOVERY_TIMEOUTS * float(knobs.options["election_timeout"][1])

    def _build(self, seed: int, chaos_seconds: float) -> GroupSimulation:
        knobs = self.knobs_of(seed)
        knobs.chaos = min(knobs.chaos, chaos_seconds)
        sim = GroupSimulation(seed, knobs)
        sim.step_events_max = 30_000  # ends a mutant's busy loop sooner
        return sim

    def knobs_of(self, seed: int) -> Knobs:
        knobs = draw(seed)
        knobs.registers, knobs.cached_locks, knobs.revoke_every = False, 0.0, NEVER  # they have mutants of their own
        knobs.older_leaders = 0.0  # so do these
        # Load hides bugs that show only in an idle group. Profiles that need these two enable them.
        knobs.steady_load, knobs.reset_every = False, NEVER
        del knobs.options["snapshot_bytes"]  # each simulation chooses how often it takes snapshots
        self.profile(knobs)
        return knobs


def mutant(
    name: str,
    origin: str,
    *edits: tuple[Any, str, str, str],
    profile: Callable[[Knobs], None] = as_drawn,
    scenario: Callable[[int], None] | None = None,
) -> Mutant:
    return Mutant(name, origin, tuple(Edit(*edit) for edit in edits), profile, scenario)


@contextmanager
def applied(mutant: Mutant) -> Iterator[None]:
    """Apply the mutant to all members for the duration of the context."""
    # The codec remembers the headers that it has accepted. Those must not cross from one version of it to the other.
    peer_codec._check_header.cache_clear()
    try:
        with rewritten(mutant.edits):
            yield
    finally:
        peer_codec._check_header.cache_clear()


# ---------------------------------------------------------------------------------------------------------------------
# Profiles. Each changes only the knobs that its mutants need.


def stale_leaders(knobs: Knobs) -> None:
    """Clients send requests to deposed leaders that do not know of the new leader."""
    knobs.partition_every, knobs.kill_new_leader = 0.7, 0.7
    knobs.clients, knobs.reads, knobs.think, knobs.keys = 6, 12, 0.02, 2
    knobs.conditions.hold, knobs.conditions.late, knobs.notice = True, 0.05, 1.0
    knobs.hardware.sync_time = min(knobs.hardware.sync_time, 0.01)


def leases(knobs: Knobs) -> None:
    stale_leaders(knobs)
    knobs.options |= {"lease_reads": True, "clock_drift": 0.01}
    knobs.jump_every = NEVER
    knobs.rates = tuple(1 + (rate - 1) % 0.01 for rate in knobs.rates)
    knobs.false_evidence, knobs.transfer_every, knobs.deaf_on_transfer = 1.0, 1.0, 1.0


def three_members(knobs: Knobs, count: int = 3) -> None:
    """Use `count` identical members. None stays dead, and their disks neither fail nor rot."""
    knobs.members_max = 5
    knobs.members, knobs.stay_dead, knobs.chaos = count, 0, min(knobs.chaos, 10.0)
    knobs.rot_every = knobs.misdirect_every = knobs.wipe_every = knobs.disk_error_every = knobs.full_every = NEVER
    knobs.priorities, knobs.rates = (0,) * knobs.members, (1.0,) * knobs.members


def many_terms(knobs: Knobs) -> None:
    """Leaders crash or are partitioned right after their election."""
    three_members(knobs)
    knobs.kill_new_leader, knobs.crash_every, knobs.partition_every, knobs.conditions.loss = 1.0, 0.7, 1.5, 0.0


def slow_disks(knobs: Knobs) -> None:
    many_terms(knobs)
    knobs.hardware.sync_time, knobs.conditions.loss = 0.1, 0.02


def late_answers(knobs: Knobs) -> None:
    """A member becomes the leader again while messages to it from an older term are still in flight."""
    three_members(knobs)
    knobs.transfer_every, knobs.kill_new_leader, knobs.crash_every, knobs.partition_every = 0.4, 0.3, NEVER, 2.0
    knobs.conditions.late, knobs.conditions.late_by, knobs.conditions.loss, knobs.think = 0.3, 3.0, 0.0, 0.05


def cut_off_leaders(knobs: Knobs) -> None:
    """Leaders are partitioned for a long time."""
    three_members(knobs)
    _fast_timers(knobs)
    knobs.partition_every, knobs.kill_new_leader = 1.5, 1.0
    knobs.crash_every = knobs.pause_every = knobs.transfer_every = knobs.clog_every = knobs.jump_every = NEVER
    knobs.conditions.delay, knobs.conditions.jitter, knobs.conditions.late, knobs.conditions.duplicate = (
        0.002,
        0.0,
        0.0,
        0.0,
    )


def slow_rounds(knobs: Knobs) -> None:
    """An election takes longer than the election timeout."""
    three_members(knobs)
    _fast_timers(knobs)
    knobs.crash_every, knobs.notice, knobs.hardware.sync_time, knobs.stay_dead = 2.0, 1.0, 0.15, 1


def _fast_timers(knobs: Knobs) -> None:
    """Use short timeouts, and hardware that is fast enough for them."""
    knobs.options |= {
        "heartbeat": 0.05,
        "election_timeout": (0.45, 0.9),
        "session_ttl": 1.8,
        "disk_stall_timeout": 0.45,
    }
    conditions, hardware = knobs.conditions, knobs.hardware
    conditions.delay, conditions.jitter = min(conditions.delay, 0.005), min(conditions.jitter, 0.02)
    hardware.sync_time, hardware.iteration_delay = min(hardware.sync_time, 0.05), min(hardware.iteration_delay, 0.015)
    hardware.timer_delay = min(hardware.timer_delay, 0.005)


def one_by_one(knobs: Knobs) -> None:
    """Diverged logs are repaired one batch at a time."""
    slow_disks(knobs)
    knobs.options |= {"max_append_bytes": 1, "max_batch_bytes": 300, "max_uncommitted_bytes": 64 << 20}
    knobs.burst_every, knobs.burst, knobs.think = 0.5, 10, 0.05


def narrow_windows(knobs: Knobs) -> None:
    """Only one append to each follower is in flight, and many messages are lost."""
    three_members(knobs)
    knobs.options |= {"max_inflight_messages": 1, "max_uncommitted_bytes": 64 << 20}
    knobs.crash_every = knobs.partition_every = knobs.pause_every = knobs.clog_every = NEVER
    knobs.kill_new_leader, knobs.conditions.loss, knobs.think, knobs.false_evidence = 0.0, 0.3, 0.1, 0.0
    knobs.transfer_every = knobs.stall_every = NEVER


def resets_under_load(knobs: Knobs) -> None:
    """Connection resets are the only fault, and every member keeps writing after them."""
    narrow_windows(knobs)
    knobs.conditions, knobs.hardware = NetworkConditions(), Hardware()
    knobs.change_every = knobs.stop_every = knobs.jump_every = NEVER
    knobs.reset_every, knobs.steady_load, knobs.chaos = 0.3, True, 3.0


def paused_members(knobs: Knobs) -> None:
    """Members are paused while the others keep writing, and then read the frames that have waited for them."""
    three_members(knobs)
    knobs.pause_every, knobs.think, knobs.clients = 1.0, 0.05, 3


def snapshots(knobs: Knobs) -> None:
    """Snapshots are frequent, slow to write, and often overtaken by the log."""
    knobs.options["snapshot_entries"], knobs.hardware.snapshot_time = 6, 1.0
    knobs.think, knobs.conditions.hold = 0.05, True
    knobs.partition_every, knobs.kill_new_leader, knobs.crash_every = 0.7, 0.7, 3.0


def pulled_snapshots(knobs: Knobs) -> None:
    """Members often lag so far that they need a snapshot, and lose power soon afterwards."""
    three_members(knobs)
    knobs.options |= {"snapshot_entries": 6, "snapshot_chunk_bytes": 400, "history_revisions": 40}
    knobs.hardware.snapshot_time, knobs.hardware.sync_time = 0.05, 0.01
    knobs.think, knobs.clients, knobs.burst_every, knobs.burst = 0.05, 6, 0.5, 10
    knobs.crash_every, knobs.kill_new_leader, knobs.partition_every, knobs.conditions.loss = 0.7, 0.0, NEVER, 0.0


def pulled_snapshots_get_lost(knobs: Knobs) -> None:
    pulled_snapshots(knobs)
    knobs.conditions.loss, knobs.crash_every = 0.2, 2.0


def pulled_snapshots_in_one_segment(knobs: Knobs) -> None:
    """No segment is dropped, because that would sync the directory, and with it the snapshot's name."""
    pulled_snapshots(knobs)
    knobs.hardware.segment_bytes, knobs.options["snapshot_entries"], knobs.burst = 64 << 10, 20, 20


def overtaken_snapshots(knobs: Knobs) -> None:
    """Snapshots take so long that the log arrives before them."""
    three_members(knobs)
    _fast_timers(knobs)
    knobs.options |= {"snapshot_entries": 6, "snapshot_chunk_bytes": 4096}
    knobs.hardware.snapshot_time, knobs.hardware.sync_time, knobs.conditions.hold = 1.0, 0.0, True
    knobs.think, knobs.clients, knobs.burst_every, knobs.burst = 0.05, 6, 0.5, 10
    knobs.partition_every, knobs.kill_new_leader, knobs.crash_every, knobs.transfer_every = 0.5, 0.7, NEVER, 0.5


def late_pieces(knobs: Knobs) -> None:
    """Chunks of one snapshot arrive while another is pulled."""
    pulled_snapshots(knobs)
    knobs.options["snapshot_chunk_bytes"], knobs.notice = 100, 0.0
    knobs.conditions.late, knobs.conditions.late_by, knobs.conditions.duplicate = 0.3, 1.0, 0.3
    knobs.hardware.snapshot_time = knobs.hardware.sync_time = 0.0


def restarts(knobs: Knobs) -> None:
    """Members restart immediately, and receive messages that were sent to their previous process."""
    knobs.crash_every, knobs.kill_new_leader, knobs.notice = 0.5, 0.0, 0.0
    knobs.clients, knobs.reads, knobs.think = 6, 12, 0.02
    knobs.conditions.late, knobs.conditions.late_by, knobs.conditions.loss = 0.3, 1.5, 0.0
    knobs.partition_every, knobs.hardware.sync_time, knobs.hardware.iteration_delay = NEVER, 0.0, 0.0


def power_cuts(knobs: Knobs) -> None:
    """Machines lose power in the middle of writes, and again while they start."""
    three_members(knobs)
    knobs.crash_every, knobs.crash_at_start, knobs.kill_new_leader = 0.4, 0.3, 0.5
    knobs.hardware.sync_time, knobs.hardware.segment_bytes = 0.02, 2048
    knobs.think, knobs.clients, knobs.value_bytes = 0.05, 4, 150


def power_cuts_at_start(knobs: Knobs) -> None:
    """Almost every start is interrupted by a crash."""
    power_cuts(knobs)
    knobs.crash_every, knobs.crash_at_start, knobs.chaos = 0.3, 1.0, 10.0


def rotting_disks(knobs: Knobs) -> None:
    """Bits flip on a disk, and a restart reads them soon afterwards."""
    power_cuts(knobs)
    knobs.rot_every, knobs.crash_every, knobs.kill_new_leader, knobs.crash_at_start = 0.4, 0.7, 0.0, 0.0
    knobs.options["snapshot_entries"] = 1 << 30


def failing_disks(knobs: Knobs) -> None:
    """Syncs fail, and power is lost soon after."""
    power_cuts(knobs)
    knobs.disk_error_every, knobs.crash_every, knobs.kill_new_leader = 0.2, 0.7, 0.0


def wiped_disks(knobs: Knobs) -> None:
    """A member loses everything and comes back under its old name."""
    three_members(knobs, 5)
    knobs.wipe_every, knobs.crash_every, knobs.kill_new_leader, knobs.transfer_every = 1.0, 2.0, 0.3, 0.5
    knobs.pause_every = knobs.clog_every = knobs.partition_every = knobs.stall_every = NEVER
    knobs.conditions.late, knobs.conditions.jitter, knobs.hardware.sync_time = 0.0, 0.0, 0.005
    knobs.conditions.loss, knobs.conditions.damage = 0.0, 0.0


def damaged_frames(knobs: Knobs) -> None:
    """Bits flip in frames on the network."""
    knobs.conditions.damage, knobs.think, knobs.clients, knobs.value_bytes = 0.05, 0.05, 6, 150


def lost_proposals(knobs: Knobs) -> None:
    """The leader is stable, but many messages are lost."""
    narrow_windows(knobs)
    knobs.options["max_inflight_messages"], knobs.burst_every, knobs.burst = 64, 0.1, 10


def impatient_callers(knobs: Knobs) -> None:
    """The leader's disk is slow and takes one write at a time, and callers have short timeouts."""
    three_members(knobs)
    knobs.options |= {"max_uncommitted_bytes": 1, "max_inflight_messages": 64}
    knobs.hardware.sync_time, knobs.client_timeout, knobs.think, knobs.clients = 0.1, 0.1, 0.02, 6


def fickle_leaders(knobs: Knobs) -> None:
    """Leaders change constantly under heavy load, so that most writes are sent twice."""
    three_members(knobs)
    knobs.partition_every, knobs.kill_new_leader, knobs.crash_every, knobs.transfer_every = 0.7, 0.7, 3.0, 1.0
    knobs.think, knobs.clients, knobs.burst_every, knobs.burst, knobs.client_timeout = 0.02, 6, 0.5, 10, 6.0


def silent_members(knobs: Knobs) -> None:
    """Members are out of reach for longer than their session lasts."""
    three_members(knobs)
    _fast_timers(knobs)
    knobs.partition_every, knobs.pause_every, knobs.crash_every, knobs.kill_new_leader = 1.0, 1.0, 2.0, 0.3
    knobs.think, knobs.clients = 0.05, 6


def watched_snapshots(knobs: Knobs) -> None:
    """Running members lag so far that they install snapshots, while the watched keys change constantly."""
    three_members(knobs)
    _fast_timers(knobs)
    knobs.options |= {"snapshot_entries": 6, "snapshot_chunk_bytes": 4096, "history_revisions": 10_000}
    knobs.hardware.snapshot_time, knobs.hardware.sync_time = 0.0, 0.0
    knobs.partition_every, knobs.kill_new_leader, knobs.crash_every, knobs.pause_every = 0.7, 0.0, NEVER, 1.0
    knobs.think, knobs.clients, knobs.keys, knobs.writes, knobs.reads, knobs.local_reads = 0.02, 6, 12, 10, 0, 0
    knobs.burst_every, knobs.conditions.hold, knobs.client_timeout = NEVER, False, 0.5


def moving_watches(knobs: Knobs) -> None:
    """Watches often resume on another member."""
    three_members(knobs)
    knobs.crash_every, knobs.partition_every, knobs.kill_new_leader = 0.5, 1.0, 0.0
    knobs.think, knobs.clients, knobs.burst_every = 0.02, 6, NEVER
    knobs.writes, knobs.reads, knobs.local_reads, knobs.keys = 10, 0, 0, 4
    knobs.options["history_revisions"] = 5


# Locks.


def contended_locks(knobs: Knobs) -> None:
    """Many clients contend for few locks, and hold them briefly. The faults are mainly leader changes."""
    three_members(knobs)
    knobs.lock_clients, knobs.locks, knobs.lock_think, knobs.lock_hold = 8, 2, 0.05, 0.1
    knobs.crash_every = knobs.pause_every = knobs.clog_every = knobs.stall_every = knobs.jump_every = NEVER
    knobs.clients, knobs.conditions.loss, knobs.client_timeout = 1, 0.0, 2.0
    knobs.hardware.sync_time = min(knobs.hardware.sync_time, 0.01)


def semaphores(knobs: Knobs) -> None:
    contended_locks(knobs)
    knobs.locks = 3


def held_locks(knobs: Knobs) -> None:
    """In a group of five, holders and waiters are partitioned or paused for longer than the session TTL."""
    three_members(knobs, 5)
    _fast_timers(knobs)
    knobs.lock_clients, knobs.locks, knobs.lock_think, knobs.lock_hold, knobs.lock_delay = 6, 2, 0.1, 0.3, 0.0
    knobs.options |= {"session_grace": 0.5, "max_uncommitted_bytes": 64 << 20}
    knobs.partition_every, knobs.pause_every, knobs.stop_every, knobs.conditions.loss = 3.0, 2.5, 6.0, 0.0
    knobs.crash_every = knobs.transfer_every = knobs.clog_every = knobs.stall_every = knobs.jump_every = NEVER
    knobs.clients, knobs.client_timeout, knobs.kill_new_leader, knobs.chaos = 1, 6.0, 0.0, 10.0


def cached_locks(knobs: Knobs) -> None:
    """Few callers reuse their cached locks, until they are partitioned or paused."""
    held_locks(knobs)
    knobs.lock_clients, knobs.lock_hold, knobs.cached_locks = 2, 0.02, 0.9
    knobs.pause_every, knobs.chaos = 0.7, 20.0


def revoked_locks(knobs: Knobs) -> None:
    """An operator keeps revoking holds, some of which are cached."""
    held_locks(knobs)
    knobs.revoke_every, knobs.cached_locks, knobs.lock_hold = 0.2, 0.3, 0.1


def delayed_locks(knobs: Knobs) -> None:
    """Like `held_locks`, with a lock-delay."""
    held_locks(knobs)
    knobs.lock_delay, knobs.options["session_grace"] = 3.0, 45.0


def old_leaders_and_locks(knobs: Knobs) -> None:
    """Leaders hold locks, are partitioned, and do not know of the new leader."""
    held_locks(knobs)
    knobs.pause_every, knobs.crash_every, knobs.kill_new_leader = NEVER, NEVER, 0.7
    knobs.partition_every, knobs.conditions.hold, knobs.conditions.late, knobs.notice = 0.7, True, 0.05, 0.0


def late_acknowledgements(knobs: Knobs) -> None:
    """Like `held_locks`, with delayed acknowledgements of renewals."""
    held_locks(knobs)
    knobs.acknowledgements_late, knobs.conditions.loss = 0.7, 0.0


def locks_in_snapshots(knobs: Knobs) -> None:
    """Running members lag so far that a snapshot skips grants and lost holds. They then become the leader."""
    delayed_locks(knobs)
    knobs.options |= {"snapshot_entries": 6, "snapshot_chunk_bytes": 4096}
    knobs.hardware.snapshot_time, knobs.hardware.sync_time = 0.0, 0.0
    knobs.clients, knobs.think, knobs.conditions.hold, knobs.transfer_every = 3, 0.05, False, 0.7


# Members.


def changing_members(knobs: Knobs) -> None:
    """Members come and go all the time, while leaders change."""
    three_members(knobs)
    knobs.change_every, knobs.spares, knobs.members_max, knobs.chaos = 0.4, 2, 5, 10.0
    knobs.mistakes, knobs.odd_peers, knobs.expect = 0.0, 0.0, 0
    knobs.kill_new_leader, knobs.crash_every, knobs.partition_every, knobs.conditions.loss = 0.3, 2.0, 1.5, 0.0
    knobs.pause_every = knobs.clog_every = knobs.stall_every = knobs.jump_every = NEVER
    knobs.conditions.damage, knobs.hardware.sync_time = 0.0, min(knobs.hardware.sync_time, 0.01)
    knobs.clients, knobs.think = 3, 0.05


def quickly_changing_members(knobs: Knobs) -> None:
    """Like `changing_members`, without crashes and partitions, so that many changes complete."""
    changing_members(knobs)
    knobs.kill_new_leader, knobs.crash_every, knobs.partition_every, knobs.change_every = 0.0, NEVER, NEVER, 0.25


def cut_off_changes(knobs: Knobs) -> None:
    """Partitions often keep a new membership from reaching most members."""
    changing_members(knobs)
    knobs.kill_new_leader, knobs.partition_every, knobs.crash_every, knobs.change_every = 0.7, 0.7, NEVER, 0.25
    knobs.conditions.hold = True


def slow_joiners(knobs: Knobs) -> None:
    """New members have a long log to catch up on, and are often partitioned."""
    changing_members(knobs)
    knobs.options |= {"max_append_bytes": 1, "max_inflight_messages": 1, "max_batch_bytes": 300}
    knobs.think, knobs.clients, knobs.burst_every, knobs.burst = 0.02, 6, 0.3, 20
    knobs.hardware.sync_time, knobs.stall_every = 0.02, 1.0


def bootstrap_expects_all(knobs: Knobs) -> None:
    """The bootstrap waits for all initial members, and disks are wiped before it completes."""
    changing_members(knobs)
    knobs.expect, knobs.wipe_every, knobs.chaos, knobs.partition_every = knobs.members, 0.5, 5.0, 0.5
