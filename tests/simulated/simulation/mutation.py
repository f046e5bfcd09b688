"""The `Mutant` class, and profiles: knob settings under which the simulation catches a mutant sooner."""

from __future__ import annotations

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
        # Rounded up, as the file of catches keeps one digit.
        shown = math.ceil(10 * sim.timeline.now + 0.01) / 10
        return shown if shown < sim.knobs.chaos else NEVER

    def length(self, seed: int) -> float:
        """How long the simulation of `seed` may last, by its own clock; 0 for a scenario."""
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
    """Leaders that do not know that others lead, and are asked."""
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
    """Three that are alike, all of them needed, on disks that neither fail nor rot."""
    knobs.members_max = 5
    knobs.members, knobs.stay_dead, knobs.chaos = count, 0, min(knobs.chaos, 10.0)
    knobs.rot_every = knobs.misdirect_every = knobs.wipe_every = knobs.disk_error_every = knobs.full_every = NEVER
    knobs.priorities, knobs.rates = (0,) * knobs.members, (1.0,) * knobs.members


def many_terms(knobs: Knobs) -> None:
    """Leaders that end before they have done anything."""
    three_members(knobs)
    knobs.kill_new_leader, knobs.crash_every, knobs.partition_every, knobs.conditions.loss = 1.0, 0.7, 1.5, 0.0


def slow_disks(knobs: Knobs) -> None:
    many_terms(knobs)
    knobs.hardware.sync_time, knobs.conditions.loss = 0.1, 0.02


def late_answers(knobs: Knobs) -> None:
    """The same member leads again before all has arrived that was said to it in an older term."""
    three_members(knobs)
    knobs.transfer_every, knobs.kill_new_leader, knobs.crash_every, knobs.partition_every = 0.4, 0.3, NEVER, 2.0
    knobs.conditions.late, knobs.conditions.late_by, knobs.conditions.loss, knobs.think = 0.3, 3.0, 0.0, 0.05


def cut_off_leaders(knobs: Knobs) -> None:
    """Leaders that nobody answers, for long."""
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
    """And hardware that is fast enough for them."""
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
    """Logs that differ are brought together one batch at a time."""
    slow_disks(knobs)
    knobs.options |= {"max_append_bytes": 1, "max_batch_bytes": 300, "max_uncommitted_bytes": 64 << 20}
    knobs.burst_every, knobs.burst, knobs.think = 0.5, 10, 0.05


def narrow_windows(knobs: Knobs) -> None:
    """One append to each follower at a time, and much of what is said gets lost."""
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
    """Taken all the time, slow to write, and often overtaken by the log."""
    knobs.options["snapshot_entries"], knobs.hardware.snapshot_time = 6, 1.0
    knobs.think, knobs.conditions.hold = 0.05, True
    knobs.partition_every, knobs.kill_new_leader, knobs.crash_every = 0.7, 0.7, 3.0


def pulled_snapshots(knobs: Knobs) -> None:
    """Members are often so far behind that only a snapshot helps, and soon after lose power."""
    three_members(knobs)
    knobs.options |= {"snapshot_entries": 6, "snapshot_chunk_bytes": 400, "history_revisions": 40}
    knobs.hardware.snapshot_time, knobs.hardware.sync_time = 0.05, 0.01
    knobs.think, knobs.clients, knobs.burst_every, knobs.burst = 0.05, 6, 0.5, 10
    knobs.crash_every, knobs.kill_new_leader, knobs.partition_every, knobs.conditions.loss = 0.7, 0.0, NEVER, 0.0


def pulled_snapshots_get_lost(knobs: Knobs) -> None:
    pulled_snapshots(knobs)
    knobs.conditions.loss, knobs.crash_every = 0.2, 2.0


def pulled_snapshots_in_one_segment(knobs: Knobs) -> None:
    """So that no segment is dropped, whose name would be synced with that of the snapshot."""
    pulled_snapshots(knobs)
    knobs.hardware.segment_bytes, knobs.options["snapshot_entries"], knobs.burst = 64 << 10, 20, 20


def overtaken_snapshots(knobs: Knobs) -> None:
    """They take so long to come that the log is there before them."""
    three_members(knobs)
    _fast_timers(knobs)
    knobs.options |= {"snapshot_entries": 6, "snapshot_chunk_bytes": 4096}
    knobs.hardware.snapshot_time, knobs.hardware.sync_time, knobs.conditions.hold = 1.0, 0.0, True
    knobs.think, knobs.clients, knobs.burst_every, knobs.burst = 0.05, 6, 0.5, 10
    knobs.partition_every, knobs.kill_new_leader, knobs.crash_every, knobs.transfer_every = 0.5, 0.7, NEVER, 0.5


def late_pieces(knobs: Knobs) -> None:
    """Pieces of one snapshot arrive while another is pulled."""
    pulled_snapshots(knobs)
    knobs.options["snapshot_chunk_bytes"], knobs.notice = 100, 0.0
    knobs.conditions.late, knobs.conditions.late_by, knobs.conditions.duplicate = 0.3, 1.0, 0.3
    knobs.hardware.snapshot_time = knobs.hardware.sync_time = 0.0


def restarts(knobs: Knobs) -> None:
    """Members come back at once, and find what was meant for their former selves."""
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
    """Hardly a start is let come to its end."""
    power_cuts(knobs)
    knobs.crash_every, knobs.crash_at_start, knobs.chaos = 0.3, 1.0, 10.0


def rotting_disks(knobs: Knobs) -> None:
    """Bits change on one of the disks, which are read again soon after."""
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
    """Bits change on the way."""
    knobs.conditions.damage, knobs.think, knobs.clients, knobs.value_bytes = 0.05, 0.05, 6, 150


def lost_proposals(knobs: Knobs) -> None:
    """Leaders stay, and much of what they and the others say to each other gets lost."""
    narrow_windows(knobs)
    knobs.options["max_inflight_messages"], knobs.burst_every, knobs.burst = 64, 0.1, 10


def impatient_callers(knobs: Knobs) -> None:
    """The leader's disk is slow and takes one write at a time; its callers do not wait for long."""
    three_members(knobs)
    knobs.options |= {"max_uncommitted_bytes": 1, "max_inflight_messages": 64}
    knobs.hardware.sync_time, knobs.client_timeout, knobs.think, knobs.clients = 0.1, 0.1, 0.02, 6


def fickle_leaders(knobs: Knobs) -> None:
    """Leaders change all the time while there is much to write, so that most of it is sent twice."""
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
    """Members that live fall so far behind that they skip what happened; and what is watched changes all the time."""
    three_members(knobs)
    _fast_timers(knobs)
    knobs.options |= {"snapshot_entries": 6, "snapshot_chunk_bytes": 4096, "history_revisions": 10_000}
    knobs.hardware.snapshot_time, knobs.hardware.sync_time = 0.0, 0.0
    knobs.partition_every, knobs.kill_new_leader, knobs.crash_every, knobs.pause_every = 0.7, 0.0, NEVER, 1.0
    knobs.think, knobs.clients, knobs.keys, knobs.writes, knobs.reads, knobs.local_reads = 0.02, 6, 12, 10, 0, 0
    knobs.burst_every, knobs.conditions.hold, knobs.client_timeout = NEVER, False, 0.5


def moving_watches(knobs: Knobs) -> None:
    """Watches go on at another member again and again."""
    three_members(knobs)
    knobs.crash_every, knobs.partition_every, knobs.kill_new_leader = 0.5, 1.0, 0.0
    knobs.think, knobs.clients, knobs.burst_every = 0.02, 6, NEVER
    knobs.writes, knobs.reads, knobs.local_reads, knobs.keys = 10, 0, 0, 4
    knobs.options["history_revisions"] = 5


# Locks.


def contended_locks(knobs: Knobs) -> None:
    """Nothing goes wrong but that leaders change; many want few locks, and soon want something else."""
    three_members(knobs)
    knobs.lock_clients, knobs.locks, knobs.lock_think, knobs.lock_hold = 8, 2, 0.05, 0.1
    knobs.crash_every = knobs.pause_every = knobs.clog_every = knobs.stall_every = knobs.jump_every = NEVER
    knobs.clients, knobs.conditions.loss, knobs.client_timeout = 1, 0.0, 2.0
    knobs.hardware.sync_time = min(knobs.hardware.sync_time, 0.01)


def semaphores(knobs: Knobs) -> None:
    contended_locks(knobs)
    knobs.locks = 3


def held_locks(knobs: Knobs) -> None:
    """Some of five, holders or waiters, are cut off or stand still for longer than their sessions last."""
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
    """And what they lose stays closed for a while."""
    held_locks(knobs)
    knobs.lock_delay, knobs.options["session_grace"] = 3.0, 45.0


def old_leaders_and_locks(knobs: Knobs) -> None:
    """Leaders hold locks, are cut off, and do not know that others lead."""
    held_locks(knobs)
    knobs.pause_every, knobs.crash_every, knobs.kill_new_leader = NEVER, NEVER, 0.7
    knobs.partition_every, knobs.conditions.hold, knobs.conditions.late, knobs.notice = 0.7, True, 0.05, 0.0


def late_acknowledgements(knobs: Knobs) -> None:
    """Nothing is late but the acknowledgements of renewals."""
    held_locks(knobs)
    knobs.acknowledgements_late, knobs.conditions.loss = 0.7, 0.0


def locks_in_snapshots(knobs: Knobs) -> None:
    """Members live, and are so far behind that a snapshot takes them past what was granted and lost; then they lead."""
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
    """And nothing else goes wrong, so that much of it is carried out."""
    changing_members(knobs)
    knobs.kill_new_leader, knobs.crash_every, knobs.partition_every, knobs.change_every = 0.0, NEVER, NEVER, 0.25


def cut_off_changes(knobs: Knobs) -> None:
    """What is begun is often not heard by many."""
    changing_members(knobs)
    knobs.kill_new_leader, knobs.partition_every, knobs.crash_every, knobs.change_every = 0.7, 0.7, NEVER, 0.25
    knobs.conditions.hold = True


def slow_joiners(knobs: Knobs) -> None:
    """Whoever is new has much to read, and is often cut off."""
    changing_members(knobs)
    knobs.options |= {"max_append_bytes": 1, "max_inflight_messages": 1, "max_batch_bytes": 300}
    knobs.think, knobs.clients, knobs.burst_every, knobs.burst = 0.02, 6, 0.3, 20
    knobs.hardware.sync_time, knobs.stall_every = 0.02, 1.0


def bootstrap_expects_all(knobs: Knobs) -> None:
    """Told to wait for all; disks are lost before all have met."""
    changing_members(knobs)
    knobs.expect, knobs.wipe_every, knobs.chaos, knobs.partition_every = knobs.members, 0.5, 5.0, 0.5
