"""The parameters of one simulation, drawn from its seed. Most faults are disabled in any given run.

This is swarm testing: injecting every fault at once would hide bugs that need one fault in an otherwise healthy group.
"""

from dataclasses import dataclass, field, fields
from typing import Any

from coord.options import Options
from coord.testing.hardware import Hardware
from coord.testing.network import NetworkConditions
from coord.testing.random_streams import stream

NEVER = float("inf")
#: Options that pass through the validation of `Options`. The others bypass it.
_CHECKED = (
    "heartbeat",
    "election_timeout",
    "session_ttl",
    "session_grace",
    "lease_reads",
    "clock_drift",
    "disk_stall_timeout",
)


def tight(**settings: Any) -> Options:
    """Return options with smaller limits than users may set, so that rare events become common."""
    options = Options(**{name: value for name, value in settings.items() if name in _CHECKED})
    for name, value in settings.items():
        object.__setattr__(options, name, value)
    return options


@dataclass(slots=True)
class Knobs:
    """Times are in seconds, and `*_every` knobs are mean intervals. Rates are probabilities unless stated otherwise."""

    #: Whether clients also use registers.
    registers: bool = False
    members: int = 3
    #: The length of the chaos phase. After it, all faults are healed.
    chaos: float = 12.0
    options: dict[str, Any] = field(default_factory=dict)
    #: Each member's election priority, by position. A member with a negative priority never leads.
    priorities: tuple[int, ...] = ()
    #: How fast each member's clock runs.
    rates: tuple[float, ...] = ()

    conditions: NetworkConditions = field(default_factory=NetworkConditions)
    hardware: Hardware = field(default_factory=Hardware)

    # Faults.
    partition_every: float = NEVER
    clog_every: float = NEVER
    #: A connection is reset, and loses the frames in flight.
    reset_every: float = NEVER
    crash_every: float = NEVER
    #: A member is stopped gracefully.
    stop_every: float = NEVER
    pause_every: float = NEVER
    stall_every: float = NEVER
    transfer_every: float = NEVER
    jump_every: float = NEVER
    #: A file operation fails; a disk is full for a while.
    disk_error_every: float = NEVER
    full_every: float = NEVER
    #: Bit rot, misdirected writes and wiped disks, as far as the atlas allows them.
    rot_every: float = NEVER
    misdirect_every: float = NEVER
    wipe_every: float = NEVER
    #: The probability that a leader crashes or is partitioned soon after its election.
    kill_new_leader: float = 0.0
    #: The probabilities that a process's death is noticed immediately, and that a report of a death is late or false.
    notice: float = 1.0
    false_evidence: float = 0.0
    #: The probability that a leader stops receiving frames soon after it starts a leadership transfer.
    deaf_on_transfer: float = 0.0
    #: The probability that a process crashes during its start.
    crash_at_start: float = 0.0
    #: The number of members that stay dead during recovery. They are a minority.
    stay_dead: int = 0

    # Members.
    #: The operator requests a membership change.
    change_every: float = NEVER
    #: The number of names available for new members, and the maximum size of the group.
    spares: int = 2
    members_max: int = 5
    #: How likely a member that is added again is started with the disk it had.
    mistakes: float = 0.0
    #: The `expect` argument of `coord.Node`, or 0 for None.
    expect: int = 0
    #: The probability that a member restarts with different `peers` than the group was bootstrapped with.
    odd_peers: float = 0.0
    #: The probability that a leader keeps the stored protocol version, as one of 0.10.0 may. See `older_leaders`.
    older_leaders: float = 0.0
    #: The protocol version at which such a leader starts a group.
    stored_protocol: int = 1

    # Work.
    clients: int = 3
    #: Mean pause of a client between an answer and its next request.
    think: float = 0.2
    #: What clients do, by weight: writes, linearizable reads, local reads.
    writes: int = 6
    reads: int = 0
    local_reads: int = 2
    #: Several clients' worth of plain writes at once.
    burst_every: float = NEVER
    burst: int = 8
    #: Every member keeps writing while the faults heal: see `steady_load`.
    steady_load: bool = False
    keys: int = 4
    #: Whether clients write several keys at once. If not, each key's history is checked separately.
    transactions: bool = True
    value_bytes: int = 20
    client_timeout: float = 6.0
    watches: bool = True

    # Locks.
    lock_clients: int = 0
    locks: int = 1
    #: A lock client's mean pause between requests, and its mean pause between actions while it holds a lock.
    lock_think: float = 0.1
    lock_hold: float = 0.3
    #: The maximum lock-delay.
    lock_delay: float = 0.0
    #: The share of lock requests that use the cache.
    cached_locks: float = 0.0
    #: An operator revokes a hold, or recalls a cached one. Holders then also call `check(min_remaining=...)`.
    revoke_every: float = NEVER
    #: The probability that a renewal's acknowledgement is delayed, by up to 1.5 times the session TTL.
    acknowledgements_late: float = 0.0

    def describe(self) -> str:
        """Describe the knobs that differ from their defaults."""
        quiet = Knobs()
        told = []
        for knob in fields(self):
            value, usual = getattr(self, knob.name), getattr(quiet, knob.name)
            if knob.name in ("conditions", "hardware"):
                told += [
                    f"{part.name}={_shown(getattr(value, part.name))}"
                    for part in fields(value)
                    if getattr(value, part.name) != getattr(usual, part.name)
                ]
            elif value != usual:
                told.append(f"{knob.name}={_shown(value)}")
        return " ".join(told)

    def options_of(self, position: int) -> Options:
        priority = self.priorities[position] if position < len(self.priorities) else 0
        return tight(**{**self.options, "priority": priority})


def _shown(value: object) -> str:
    return f"{value:.4g}" if isinstance(value, float) else str(value).replace(" ", "")


def draw(seed: int) -> Knobs:
    """Return the knobs for `seed`."""
    rng = stream(seed, "knobs")

    def one_of(name: str, *values: float) -> float:
        # Each knob has its own stream, so that adding a knob does not change existing simulations.
        return stream(seed, "knob", name).choice(values)

    members = int(one_of("members", 3, 3, 3, 3, 5, 5, 5, 1))
    minority = (members - 1) // 2
    lease_reads = bool(one_of("lease", 0, 0, 1))
    drift = one_of("drift", 0.001, 0.01, 0.05) if lease_reads else 0.01
    widest = drift if lease_reads else one_of("clocks", 0, 0.01, 0.3)
    rates = tuple(1 + stream(seed, "rate", position).uniform(-widest, widest) for position in range(members))
    # Members that never lead, have a damaged disk or stay dead must together be a minority. Otherwise coord guarantees
    # nothing.
    spare = minority
    stay_dead = spare if one_of("stay dead", 0, 1) else 0
    spare -= stay_dead
    priorities = tuple(0 for _ in range(members))
    if one_of("preference", 0, 0, 1):
        priorities = tuple(rng.choice((0, 0, 1, 2)) for _ in range(members))
        if spare and one_of("never leads", 0, 1):
            position = rng.randrange(members)
            priorities = (*priorities[:position], -1, *priorities[position + 1 :])
            spare -= 1
    harms = spare > 0
    registers = bool(one_of("registers", 0, 0, 0, 1))
    in_order = bool(one_of("in order", 0, 1))
    pace = one_of("pace", 0.3, 0.3, 1)
    uncommitted = int(one_of("uncommitted", 1, 900, 64 << 20, 64 << 20))
    return Knobs(
        members=members,
        registers=registers,
        chaos=one_of("chaos", 5, 10, 15),
        options={
            "heartbeat": one_of("heartbeat", 0.15, 0.3) * pace,
            "election_timeout": (1.5 * pace, 3 * pace),
            "session_ttl": one_of("session ttl", 6, 6, 20) * pace,
            "session_grace": one_of("session grace", 0, 1, 45) * pace,
            "lease_reads": lease_reads,
            "clock_drift": drift,
            "disk_stall_timeout": one_of("stall timeout", 0.5, 1.5) * pace,
            "max_batch_bytes": int(one_of("batch bytes", 300, 600, 10_000)),
            "max_append_bytes": int(one_of("append bytes", 1, 600, 1 << 20)),
            # If messages are reordered, followers keep rejecting all but the first few appends of a large window.
            "max_inflight_messages": int(one_of("inflight", 1, 2, 64 if in_order else 8)),
            "max_uncommitted_bytes": uncommitted,
            "snapshot_entries": int(one_of("snapshot entries", 1 << 30, 8, 20, 80)),
            "snapshot_bytes": int(one_of("snapshot bytes", 16 << 20, 16 << 20, 1024, 4096)),
            "snapshot_chunk_bytes": int(one_of("chunk bytes", 100, 400, 4096)),
            "history_revisions": int(one_of("history", 5, 40, 10_000)),
        },
        priorities=priorities,
        rates=rates,
        conditions=NetworkConditions(
            delay=one_of("delay", 0.0005, 0.002, 0.02) * pace,
            jitter=one_of("jitter", 0, 0, 0.01, 0.2, 1.0) * pace,
            in_order=in_order,
            loss=one_of("loss", 0, 0, 0.02, 0.1, 0.3),
            duplicate=one_of("duplicate", 0, 0, 0.05, 0.3),
            damage=one_of("damage", 0, 0, 0, 0.01),
            late=one_of("late", 0, 0, 0.01, 0.05),
            hold=bool(one_of("hold", 0, 1)),
        ),
        hardware=Hardware(
            sync_time=one_of("sync time", 0, 0.001, 0.01, 0.1, 0.3) * pace,
            snapshot_time=one_of("snapshot time", 0, 0.05, 1),
            iteration_delay=one_of("turn delay", 0, 0, 0.005, 0.05) * pace,
            timer_delay=one_of("timer delay", 0, 0, 0.02) * pace,
            segment_bytes=int(one_of("segment bytes", 2048, 4096, 16384)),
        ),
        partition_every=one_of("partitions", NEVER, 0.7, 1.5, 4),
        clog_every=one_of("clogs", NEVER, NEVER, 2),
        reset_every=one_of("resets", NEVER, NEVER, 0.3, 2),
        crash_every=one_of("crashes", NEVER, NEVER, 0.7, 3),
        stop_every=one_of("stops", NEVER, NEVER, 3),
        pause_every=one_of("pauses", NEVER, NEVER, 2),
        stall_every=one_of("stalls", NEVER, NEVER, 3),
        transfer_every=one_of("transfers", NEVER, NEVER, 1, 4),
        # Leases assume that clocks run at the right rate, which a clock jump violates.
        jump_every=NEVER if lease_reads else one_of("jumps", NEVER, NEVER, 3),
        disk_error_every=one_of("disk errors", NEVER, NEVER, NEVER, 2),
        full_every=one_of("full disks", NEVER, NEVER, NEVER, 3),
        rot_every=one_of("rot", NEVER, NEVER, 1.5) if harms else NEVER,
        misdirect_every=one_of("misdirected", NEVER, NEVER, NEVER, 3) if harms else NEVER,
        wipe_every=one_of("wipes", NEVER, NEVER, NEVER, 5) if harms else NEVER,
        kill_new_leader=one_of("new leader", 0, 0.3, 0.7),
        notice=one_of("notice", 0, 0.5, 1),
        false_evidence=one_of("false evidence", 0, 0, 0.5),
        deaf_on_transfer=one_of("deaf", 0, 0.5),
        crash_at_start=one_of("crash at start", 0, 0, 0.3),
        stay_dead=stay_dead,
        change_every=one_of("changes", NEVER, 0.5, 1, 1, 2, 2, 4, 4),
        spares=int(one_of("spares", 1, 2, 3)),
        members_max=int(one_of("members at most", 4, 5, 5, 6)),
        mistakes=one_of("mistakes", 0, 0, 0.5),
        # A member that never leads may have the only log. Members that expect all the others would then wait forever.
        expect=int(one_of("expect", 0, 0, members, members // 2 + 1)) if min(priorities, default=0) >= 0 else 0,
        odd_peers=one_of("odd peers", 0, 0, 0.5),
        older_leaders=one_of("older leaders", 0, 0, 0, 0.6, 0.9),
        # Registers need version 2.
        stored_protocol=int(one_of("stored protocol", 1 + registers, 3, 5)),
        clients=int(one_of("clients", 1, 3, 6)),
        think=one_of("think", 0.02, 0.1, 0.5),
        reads=int(one_of("reads", 3, 10) if lease_reads else one_of("reads", 0, 3, 10)),
        burst_every=one_of("bursts", NEVER, NEVER, 0.5),
        burst=int(one_of("burst", 4, 30)),
        # A leader with room for only a few entries cannot keep up with it.
        steady_load=bool(one_of("steady load", 0, 1, 1)) and uncommitted > 900,
        keys=int(one_of("keys", 1, 4, 12)),
        transactions=bool(one_of("transactions", 0, 0, 1)),
        value_bytes=int(one_of("value bytes", 1, 20, 150)),
        client_timeout=one_of("client timeout", 1, 6) * pace,
        lock_clients=int(one_of("lock clients", 0, 0, 3, 6)),
        locks=int(one_of("locks", 1, 3, 4)),
        lock_think=one_of("lock think", 0.02, 0.2, 0.5),
        lock_hold=one_of("lock hold", 0.02, 0.2, 1),
        cached_locks=one_of("cached locks", 0, 0.5, 0.9),
        revoke_every=one_of("revocations", NEVER, 0.3, 1.5),
        lock_delay=one_of("lock delay", 0, 1, 4) * pace,
        acknowledgements_late=one_of("late acknowledgements", 0, 0, 0, 0.3, 0.9),
    )
