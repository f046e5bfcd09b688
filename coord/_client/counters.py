"""The counters and recent events that a member or client reports about itself.

The loop thread writes them, and metrics and logs read them. Reading takes no lock and never waits for the loop, so it
works even while the loop is stuck. This module must not use a clock, or a metrics or logging library.
"""

from bisect import bisect_left
from collections import deque
from collections.abc import Callable, Mapping
from dataclasses import dataclass, field
from typing import NamedTuple

from coord._consensus.raft.roles import CANDIDATE, LEADER
from coord._consensus.wire.frame import REASONS as FRAME_REASONS

#: The number of recent events to keep. Older events are discarded.
RECENT_MAX = 64
#: Histogram bucket bounds in seconds (0.5 ms to 8.2 s), for disk, network and scheduling latencies.
BOUNDS = tuple(0.0005 * 2**k for k in range(15))
#: Histogram bucket bounds in seconds (1 ms to 17 minutes), for lock wait and hold times.
LONG_BOUNDS = tuple(0.001 * 4**k for k in range(11))


TRANSACTION_OUTCOMES = ("committed", "aborted", "in_doubt", "mixed", "recovered")
JOB_OUTCOMES = ("ran", "done", "busy", "resting", "given_up", "not_now", "paused", "failed")
#: Why a lock was lost: see `coord.Hold.on_lost`.
LOSSES = ("expired", "superseded", "lapsed", "closed", "stopped", "gone", "ttl", "revoked")
#: The reasons that the application or its operator causes deliberately.
_DELIBERATE_LOSSES = ("closed", "stopped", "revoked")

#: Lock event kinds: granted after a wait, hold ended, lock lost, and job run succeeded or failed.
ACQUIRED = "granted"
ENDED = "ended"
LOST = "lost"
SUCCEEDED = "succeeded"
FAILED = "failed"
#: The event kind, the name of the lock, and a duration in seconds.
Event = tuple[str, str, float]


class NotableEvent(NamedTuple):
    """An entry of `Counters.recent`, such as a role change."""

    #: Seconds, by the loop's clock.
    at: float
    #: The category of the event, such as "role".
    kind: str
    text: str


class Durations:
    """A histogram of durations. Any thread may use it. Without the GIL, simultaneous calls may count as one."""

    __slots__ = ("bounds", "buckets", "total")

    def __init__(self, bounds: tuple[float, ...] = BOUNDS) -> None:
        self.bounds = bounds
        #: `buckets[i]` counts durations in (bounds[i - 1], bounds[i]]. The last bucket counts all longer durations.
        self.buckets = [0] * (len(bounds) + 1)
        #: Seconds.
        self.total = 0.0

    def add(self, seconds: float) -> None:
        self.buckets[bisect_left(self.bounds, seconds)] += 1
        self.total += seconds


def _long() -> Durations:
    return Durations(LONG_BOUNDS)


@dataclass(slots=True, eq=False, repr=False)
class Counters:
    """All counters of a member or client since it started. Counters never decrease."""

    #: Elections in which this member was a candidate. Pre-votes, which change nothing, are not counted.
    elections: int = 0
    #: The number of times this member observed a change of leader.
    leader_changes: int = 0
    #: The number of times this member stepped down as leader.
    step_downs: int = 0
    #: Membership changes that the role policy of an elastic group started while this member led.
    promotions: int = 0
    demotions: int = 0
    removals: int = 0
    frames_sent: int = 0
    #: Frames that the transport rejected. They are included in `frames_sent`.
    frames_unsent: int = 0
    frames_received: int = 0
    #: Received frames that were refused, by reason. Every reason of `coord._consensus.wire.frame` is there from the
    #: start.
    frames_dropped: dict[str, int] = field(default_factory=lambda: dict.fromkeys(FRAME_REASONS, 0))
    #: Frames and connections that the transport itself dropped, by its own reasons. The transport counts them.
    transport_dropped: Mapping[str, int] = field(default_factory=dict)
    #: Client requests that this member rejected or dropped, by reason. `coord._member.clients.service` counts them.
    clients_shed: Mapping[str, int] = field(default_factory=dict)
    #: This node is reachable from other machines and does not require CURVE keys.
    insecure: bool = False
    #: Writes by this member's callers: the number answered, and the number abandoned without an answer.
    proposals_answered: int = 0
    proposals_given_up: int = 0
    entries_applied: int = 0
    #: Writes handed to the log, and their bytes.
    persists: int = 0
    bytes_written: int = 0
    snapshots_taken: int = 0
    snapshots_installed: int = 0
    snapshots_failed: int = 0
    #: The number of times the disk was too full to append to the log.
    disk_full: int = 0
    #: The number of loop iterations, and the longest delay before an iteration started, in seconds.
    iterations: int = 0
    loop_lag_max: float = 0.0
    #: The delay of each loop timer. Timers are late if the machine is busy or other threads hold the GIL.
    loop_lag: Durations = field(default_factory=Durations)
    #: From handing a write to the log until it is on disk.
    fsync: Durations = field(default_factory=Durations)
    #: The time from proposing a batch to committing it, on the leader. It is measured between the starts of loop
    #: iterations, so it is 0 in a single-member group, where one iteration does both.
    commit: Durations = field(default_factory=Durations)
    #: Seconds that the loop spent working.
    busy: float = 0.0
    #: Sessions of any member or client of the group that expired because no renewal came.
    sessions_expired: int = 0
    #: Locks of this process's callers, elections included: seconds from the request to the grant, seconds from the
    #: grant to the release or loss, and losses by the reasons of `coord.Hold.on_lost`.
    lock_wait: Durations = field(default_factory=_long)
    lock_hold: Durations = field(default_factory=_long)
    locks_lost: dict[str, int] = field(default_factory=lambda: dict.fromkeys(LOSSES, 0))
    #: Acquires that the lock cache served, and cached locks that were given back for another request.
    lock_cache: dict[str, int] = field(default_factory=lambda: {"hit": 0, "recall": 0})
    #: Calls of jobs (`Coordinator.once`), by outcome; a run that raised is "failed".
    jobs: dict[str, int] = field(default_factory=lambda: dict.fromkeys(JOB_OUTCOMES, 0))
    #: Transactions with participants that this process ran, by outcome; "recovered": branches that it finished later.
    transactions: dict[str, int] = field(default_factory=lambda: dict.fromkeys(TRANSACTION_OUTCOMES, 0))
    #: Register operations by the labels in `coord._consensus.paxos.proposer.COUNTED`. Empty until a register is used.
    registers: Mapping[str, int] = field(default_factory=dict)
    #: Functions called by elections that raised an exception.
    hook_errors: int = 0
    #: Values as of the last scrape. Each scrape refreshes them: see `coord._member.metric_values`.
    metric_values: Mapping[str, float] = field(default_factory=dict)
    round_trips: Mapping[str, float] = field(default_factory=dict)
    #: The number of problems of each kind. Empty without a `ProblemMonitor`.
    problems: Mapping[str, int] = field(default_factory=dict)
    #: Events for per-name metrics. `coord.metrics.by_name` replaces this queue with one that has capacity.
    events: deque[Event] = field(default_factory=lambda: deque(maxlen=0))
    #: Called with each job record or timetable that a caller reads or writes, on its thread, if the metrics need them.
    record_listener: Callable[..., None] | None = None
    #: Set by `coord.metrics.shared`: the function that wakes the publisher, and whether it has read every change.
    listener: Callable[[bool], None] | None = None
    published: bool = False
    #: The recent events, newest last. The tuple is replaced for each event, so it never changes under a reader.
    recent: tuple[NotableEvent, ...] = ()
    #: Whether the first leader that this member learns of counts as a change.
    first_leader_counts: bool = True
    _led: bool = False
    _last_leader: str | None = None

    def record_event(self, at: float, kind: str, text: str) -> None:
        self.recent = (*self.recent[1 - RECENT_MAX :], NotableEvent(at, kind, text))

    def dropped(self, reason: str) -> bool:
        """Count a rejected frame. Return True for the first rejection with this reason, so the caller can log it."""
        count = self.frames_dropped.get(reason, 0) + 1
        self.frames_dropped[reason] = count
        return count == 1

    def changed(self, *, urgent: bool = False) -> None:
        """Notify the metrics publisher that a counter changed. Set `urgent` if the process may be about to exit.

        Any thread may call this method.
        """
        if (self.published or urgent) and self.listener is not None:
            self.published = False
            self.listener(urgent)

    def write_answered(self) -> None:
        self.proposals_answered += 1
        if self.published:
            self.changed()

    def lock_granted(self, name: str, waited: float) -> None:
        self.lock_wait.add(waited)
        self.events.append((ACQUIRED, name, waited))
        if self.published:
            self.changed()

    def hold_ended(self, name: str, held: float) -> None:
        self.lock_hold.add(held)
        self.events.append((ENDED, name, held))
        if self.published:
            self.changed()

    def lock_lost(self, name: str, reason: str) -> None:
        self.locks_lost[reason] = self.locks_lost.get(reason, 0) + 1
        if reason not in _DELIBERATE_LOSSES:
            self.events.append((LOST, name, 0.0))
        self.changed()

    def job_ran(self, lock: str, seconds: float, *, failed: bool, urgent: bool = True) -> None:
        """Count a job run. `lock` is the name of the job's lock. Any thread may call this method."""
        self.events.append((FAILED if failed else SUCCEEDED, lock, seconds))
        # A pool may end its process right after the task, without stopping the coordinator.
        self.changed(urgent=urgent)

    # The next three run on the caller's thread, because the process may exit before the loop runs again. Without the
    # GIL, simultaneous increments may count as one. A lock would prevent that, but could deadlock in a signal handler.

    def job_called(self, outcome: str) -> None:
        self.jobs[outcome] = self.jobs.get(outcome, 0) + 1
        self.changed()

    def transaction_ended(self, outcome: str) -> None:
        self.transactions[outcome] += 1
        self.changed()

    def hook_failed(self, lock: str = "") -> None:
        """Count an exception in a hook or a shard function. `lock` is the name of the election's lock."""
        if lock:
            self.events.append((FAILED, lock, 0.0))
        self.hook_errors += 1
        self.changed()

    def record_lag(self, seconds: float) -> None:
        """Record that a loop timer fired `seconds` late."""
        self.loop_lag.add(seconds)
        self.loop_lag_max = max(self.loop_lag_max, seconds)

    def role_changed(self, at: float, role: str, term: int, leader: str | None, reason: str) -> None:
        """Record the new role, term and leader, and the reason for the change."""
        leads = role == LEADER
        self.elections += role == CANDIDATE
        self.step_downs += self._led and not leads
        if leader is not None and leader != self._last_leader:
            self.leader_changes += self._last_leader is not None or self.first_leader_counts
        self._led = leads
        self._last_leader = leader or self._last_leader
        self.record_event(at, "role", f"{role} in term {term}, Raft leader {leader or 'unknown'}: {reason}")
