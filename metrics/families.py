"""Defines the metric families (names, types, labels and help text). Also computes the values of the families that have
no `name` label.

`coord.metrics.by_name` computes the families that have the label `name`, and those of shards. No other label may have
unbounded values.
"""

import operator
from collections.abc import Callable, Mapping, Sequence
from typing import Any, Literal, NamedTuple, Protocol

from coord._client.counters import Counters, Durations

#: Identifies a metric value by its family, followed by its label values. A histogram's key ends with the upper bound of
#: one bucket (not cumulative) or "sum". A summary's key ends with "count" or "sum".
type Key = tuple[Any, ...]

ROLES = ("leader", "follower", "candidate", "learner", "spare", "client")
#: The kinds of objects that have per-name metrics.
LOCK, JOB, ELECTION = "lock", "job", "election"


class Family(NamedTuple):
    type: Literal["counter", "gauge", "histogram", "summary"]
    help: str
    #: In addition to `group` and `node`.
    labels: tuple[str, ...] = ()
    #: Combines a gauge's values from several processes, or from several names with one label.
    merge: Callable[[float, float], float] = max
    #: LOCK, JOB or ELECTION if the first label is `name`.
    kind: str = ""


class Sample(NamedTuple):
    """The metric values of one process, or the combined values of several processes."""

    #: Counters, histograms and summaries.
    counters: dict[Key, float]
    gauges: dict[Key, float]

    def add_counters(self, counters: Mapping[Key, float]) -> None:
        for key, value in counters.items():
            self.counters[key] = self.counters.get(key, 0) + value

    def merge_gauge(self, key: Key, value: float) -> None:
        # A process of a later release may report families that this one does not know.
        if (family := FAMILIES.get(key[0])) is not None:
            self.gauges[key] = family.merge(self.gauges[key], value) if key in self.gauges else value


class MemberView(Protocol):
    """The fields of `coord.Member` that are exported as metrics."""

    @property
    def name(self) -> str: ...
    @property
    def alive(self) -> bool: ...
    @property
    def lag(self) -> int: ...


class StatusView(Protocol):
    """The fields of `coord.Status` that are exported as metrics."""

    @property
    def role(self) -> str: ...
    @property
    def term(self) -> int: ...
    @property
    def leader(self) -> str | None: ...
    @property
    def commit_index(self) -> int: ...
    @property
    def applied_index(self) -> int: ...
    @property
    def last_index(self) -> int: ...
    @property
    def first_index(self) -> int: ...
    @property
    def members(self) -> Sequence[MemberView]: ...
    @property
    def quorum_ok(self) -> bool: ...
    @property
    def started_at(self) -> float: ...


#: The name and help text of each gauge, and a function that reads its value from a status.
_GAUGES: tuple[tuple[str, str, Callable[[StatusView], float]], ...] = (
    ("coord_raft_is_leader", "1 if this member is the Raft leader.", lambda s: s.role == "leader"),
    (
        "coord_raft_has_leader",
        "1 if this member has a Raft leader. On PostgreSQL and etcd, 1 if the database is usable.",
        lambda s: s.leader is not None,
    ),
    ("coord_raft_quorum_ok", "1 if this member has a Raft leader that can commit.", lambda s: s.quorum_ok),
    ("coord_raft_term", "Current term.", lambda s: s.term),
    ("coord_raft_commit_index", "Last log index known to be committed.", lambda s: s.commit_index),
    ("coord_raft_applied_index", "Last log index applied to the replicated state.", lambda s: s.applied_index),
    ("coord_raft_last_index", "Last index of this member's log.", lambda s: s.last_index),
    ("coord_raft_log_entries", "Number of entries in this member's log.", lambda s: s.last_index - s.first_index + 1),
    ("coord_raft_members", "Number of members in the group.", lambda s: len(s.members)),
    ("coord_start_timestamp_seconds", "Start time of this node, in seconds since the epoch.", lambda s: s.started_at),
)

#: Each gauge's name, help text, and key in `coord._member.metric_values`. Values that a node lacks are omitted.
_VALUE_GAUGES: tuple[tuple[str, str, str], ...] = (
    ("coord_raft_voter", "1 if this member is a voter.", "voter"),
    ("coord_raft_voters", "Number of voters in the group.", "voters"),
    ("coord_raft_learners", "Number of non-voting members in the group.", "learners"),
    ("coord_raft_quorum_size", "Number of voters needed for a quorum.", "quorum"),
    (
        "coord_raft_failure_tolerance",
        "Number of additional voter failures the group can tolerate. Negative if there is no quorum. Raft leader only.",
        "failure_tolerance",
    ),
    (
        "coord_raft_leader_contact_timestamp_seconds",
        "Time of the last contact with the Raft leader. On the Raft leader, time of the last contact with a quorum.",
        "leader_contact",
    ),
    ("coord_raft_election_timeout_seconds", "The minimum election timeout.", "election_timeout"),
    ("coord_raft_snapshot_threshold_entries", "Number of log entries that triggers a snapshot.", "snapshot_entries"),
    ("coord_raft_protocol_version", "The cluster protocol version.", "protocol"),
    ("coord_protocol_newest_version", "Newest protocol version that this member supports.", "speaks"),
    ("coord_loop_last_turn_timestamp_seconds", "Start time of the member's last loop iteration.", "last_turn"),
    ("coord_wal_size_bytes", "Disk space used by the log.", "log_bytes"),
    ("coord_wal_no_room", "1 while the disk is too full to write the log.", "disk_full"),
    ("coord_config_keys", "Keys in the config map.", "keys"),
    ("coord_config_bytes", "Size of the config map.", "state_bytes"),
    ("coord_sessions", "Number of open sessions in the group.", "sessions"),
    ("coord_txn_in_doubt", "Number of unfinished transactions known to this member.", "in_doubt"),
    ("coord_txn_in_doubt_seconds", "Age of the oldest unfinished transaction.", "in_doubt_seconds"),
    ("coord_registers", "Number of registers and commit decisions stored on this member.", "registers"),
    ("coord_register_tombstones", "Deleted registers that this member still stores.", "tombstones"),
    ("coord_register_epoch", "Version of the set of acceptors and proposers used for registers.", "roster_epoch"),
    ("coord_register_changing", "1 while registers are being copied to other acceptors.", "roster_joint"),
    ("coord_clients", "Clients attached to this member.", "clients"),
    ("coord_elastic_voters_wanted", "Target number of voters (the voters setting).", "voters_wanted"),
    ("coord_elastic_spares", "Number of spares waiting to join the group. Raft leader only.", "spares"),
    ("coord_elastic_lock_wait_seconds", "Time left until a new or recovered group can grant locks.", "gate_seconds"),
    (
        "coord_elastic_started_empty_timestamp_seconds",
        "Time at which the group started with no data, or 0 if unknown.",
        "started_empty",
    ),
    ("coord_elastic_recovered_timestamp_seconds", "Time of the last automatic recovery, or 0 if none.", "recovered"),
    ("coord_elastic_recoveries", "Number of automatic recoveries after the loss of a majority.", "recoveries"),
)


#: A counter's value is a number, a mapping from label values to numbers, or the `Durations` of a histogram.
type _Counted = dict[str, tuple[Family, Callable[[Counters], float | Mapping[str, int] | Durations]]]


def _counter(help: str, *labels: str) -> Family:
    return Family("counter", help, labels)


def _histogram(help: str) -> Family:
    return Family("histogram", help)


#: A member's counters, without the `_total` suffix. Every label value is exported from startup.
_MEMBER_COUNTERS: _Counted = {
    "coord_raft_elections": (_counter("Elections in which this member was a candidate."), lambda c: c.elections),
    "coord_raft_leader_changes": (_counter("Number of Raft leader changes seen."), lambda c: c.leader_changes),
    "coord_raft_entries_applied": (_counter("Entries applied to the replicated state."), lambda c: c.entries_applied),
    "coord_raft_step_downs": (_counter("Times this member stopped being the Raft leader."), lambda c: c.step_downs),
    "coord_messages_sent": (_counter("Messages sent to other members."), lambda c: c.frames_sent),
    "coord_messages_unsent": (_counter("Messages that the transport could not queue."), lambda c: c.frames_unsent),
    "coord_messages_received": (_counter("Frames received."), lambda c: c.frames_received),
    "coord_wal_writes": (_counter("Writes to the log."), lambda c: c.persists),
    "coord_wal_written_bytes": (_counter("Bytes written to the log."), lambda c: c.bytes_written),
    "coord_wal_full": (_counter("Times the disk was too full for the log."), lambda c: c.disk_full),
    "coord_loop_turns": (_counter("Iterations of the member's loop."), lambda c: c.iterations),
    "coord_loop_busy_seconds": (_counter("Time that the member's loop spent working."), lambda c: c.busy),
    "coord_session_expirations": (_counter("Number of expired sessions in the group."), lambda c: c.sessions_expired),
    "coord_messages_rejected": (_counter("Received frames that were rejected.", "reason"), lambda c: c.frames_dropped),
    "coord_transport_dropped": (
        _counter("Frames and connections that the transport dropped.", "reason"),
        lambda c: c.transport_dropped,
    ),
    "coord_clients_shed": (_counter("Client requests refused or dropped.", "reason"), lambda c: c.clients_shed),
    "coord_register_rounds": (
        _counter(
            "Paxos rounds for registers that this member started, that conflicted, or whose outcome is unknown.",
            "kind",
        ),
        lambda c: c.registers,
    ),
    "coord_snapshots": (
        _counter("Snapshots, by result.", "result"),
        lambda c: {"taken": c.snapshots_taken, "installed": c.snapshots_installed, "failed": c.snapshots_failed},
    ),
    "coord_elastic_role_changes": (
        _counter("Automatic role changes that this member started as the Raft leader, by new role.", "role"),
        lambda c: {"voter": c.promotions, "learner": c.demotions, "removed": c.removals},
    ),
    "coord_loop_lag_seconds": (_histogram("How late the member's loop ran its timers."), lambda c: c.loop_lag),
    "coord_wal_fsync_seconds": (_histogram("Time taken to write and sync the log."), lambda c: c.fsync),
    "coord_raft_commit_seconds": (
        _histogram("Time from a proposal to its commit. Raft leader only."),
        lambda c: c.commit,
    ),
}

#: Counters of application activity, in the process of a member or a client.
_ACTIVITY_COUNTERS: _Counted = {
    "coord_hook_errors": (
        _counter("Exceptions in leader functions, election callbacks and shard functions."),
        lambda c: c.hook_errors,
    ),
    "coord_jobs": (_counter("Job calls on this node, by outcome.", "result"), lambda c: c.jobs),
    "coord_txn": (_counter("Transactions with participants, by outcome.", "result"), lambda c: c.transactions),
    "coord_lock_cache_events": (
        _counter("Acquires served from the lock cache, and recalls of cached locks.", "result"),
        lambda c: c.lock_cache,
    ),
    "coord_lock_losses": (
        _counter("Locks and election leaderships that were lost before being released.", "reason"),
        lambda c: c.locks_lost,
    ),
    "coord_raft_proposals": (
        _counter("Writes started on this node, including lock commands, by result.", "result"),
        lambda c: {"answered": c.proposals_answered, "given_up": c.proposals_given_up},
    ),
    "coord_lock_wait_seconds": (_histogram("Time from a lock request to its grant."), lambda c: c.lock_wait),
    "coord_lock_hold_seconds": (
        _histogram("Time a lock was held until it was released or lost."),
        lambda c: c.lock_hold,
    ),
}

#: Like `_VALUE_GAUGES`, but every process of a node contributes.
_ACTIVITY_GAUGES = (
    ("coord_raft_proposals_pending", "Writes on this node that are waiting for a response.", "pending"),
    ("coord_locks_held", "Number of locks and election leaderships held on this node.", "locks_held"),
    ("coord_watchers", "Number of active watches on this node.", "watches"),
    ("coord_unserved_work", "Work that no process serves, summed over the processes that declare it.", "unserved"),
)


def _named(kind: str, type: Any, help: str, *labels: str, merge: Callable[[float, float], float] = max) -> Family:
    return Family(type, help, ("name", *labels), merge, kind)


FAMILIES: dict[str, Family] = {
    "coord_up": Family("gauge", "1 if the node is running. A worker reports 0 if its member has stopped reporting."),
    "coord_group_id": Family("gauge", "A number that differs between groups. Only connected nodes report it."),
    **{name: Family("gauge", help) for name, help, _ in (*_GAUGES, *_VALUE_GAUGES)},
    **{name: Family("gauge", help, merge=operator.add) for name, help, _ in _ACTIVITY_GAUGES},
    "coord_problem": Family("gauge", "Number of problems of this kind, as `coord status` lists them.", ("kind",)),
    "coord_insecure": Family("gauge", "1 if the member accepts unauthenticated connections from other machines."),
    "coord_raft_role": Family("gauge", "1 for this node's current role, and 0 for all other roles.", ("role",)),
    "coord_peer_alive": Family("gauge", "1 if the peer has answered the Raft leader recently.", ("peer",)),
    "coord_peer_lag_entries": Family("gauge", "Number of log entries by which the peer is behind.", ("peer",)),
    "coord_peer_round_trip_seconds": Family(
        "gauge", "Latest round-trip time to the peer. Raft leader only.", ("peer",)
    ),
    **{name: family for name, (family, _) in (_MEMBER_COUNTERS | _ACTIVITY_COUNTERS).items()},
    "coord_shards_items": Family("gauge", "Total number of items in the group's shard sets."),
    "coord_shards_unowned": Family("gauge", "Number of shard items in the group that have no owner."),
    "coord_shards_owned": Family("gauge", "Number of shard items owned by this node.", merge=operator.add),
    "coord_shards_waiting": Family(
        "gauge", "Number of shard items that this node is waiting to lock.", merge=operator.add
    ),
    "coord_shards_moves": Family("counter", "Number of times a process on this node acquired a shard item."),
    "coord_job_runs": _named(JOB, "counter", "Number of job runs that ended on this node.", "result"),
    "coord_job_duration_seconds": _named(JOB, "summary", "Duration of the job runs that ended on this node."),
    "coord_job_running": _named(JOB, "gauge", "Number of job runs in progress on this node.", merge=operator.add),
    "coord_job_last_success_timestamp_seconds": _named(
        JOB, "gauge", "Time of the job's last successful run on any node, or 0 if it has never succeeded."
    ),
    "coord_job_consecutive_failures": _named(JOB, "gauge", "Failed or interrupted runs since the job's last success."),
    "coord_job_failing_keys": _named(
        JOB, "gauge", "Number of failed keys while a job with lock_per_key counts as failing, and otherwise 0."
    ),
    "coord_job_paused_seconds": _named(JOB, "gauge", "Seconds since the job was paused. Only paused jobs have it."),
    "coord_schedule_overdue_seconds": _named(
        JOB, "gauge", "Seconds by which the scheduled run is overdue. The first attempt has a grace time of one period."
    ),
    "coord_schedule_next_due_timestamp_seconds": _named(
        JOB, "gauge", "Due time of the next unfinished run.", merge=min
    ),
    "coord_schedule_last_success_timestamp_seconds": _named(
        JOB, "gauge", "End time of the schedule's last successful run, or 0 if no run has succeeded."
    ),
    "coord_election_is_leader": _named(
        ELECTION, "gauge", "1 if the election's leader is running on this node.", merge=operator.add
    ),
    "coord_election_has_leader": _named(ELECTION, "gauge", "1 if the election has a leader."),
    "coord_election_leader_changes": _named(
        ELECTION, "counter", "Number of times a process on this node became the election's leader."
    ),
    "coord_election_hook_errors": _named(
        ELECTION, "counter", "Exceptions in this node's leader function and election callbacks."
    ),
    "coord_named_lock_holders": _named(LOCK, "gauge", "Number of lock holders on this node.", merge=operator.add),
    "coord_named_lock_waiters": _named(LOCK, "gauge", "Number of lock waiters on this node.", merge=operator.add),
    # Processes report the time of the grant, so that they need not report again as the hold ages.
    "coord_named_lock_oldest_hold_seconds": _named(
        LOCK, "gauge", "How long the oldest current holder on this node has held the lock.", merge=min
    ),
    "coord_named_lock_wait_seconds": _named(LOCK, "summary", "Time spent waiting to acquire the lock."),
    "coord_named_lock_hold_seconds": _named(LOCK, "summary", "Time the lock was held until it was released or lost."),
    "coord_named_lock_losses": _named(
        LOCK, "counter", "Number of times the lock was lost, except through a shutdown or a revocation."
    ),
}


def activity_sample(counters: Counters) -> Sample:
    """Return the application activity metrics of one coordinator, excluding the per-name families."""
    gauges = {
        (name,): counters.metric_values[key] for name, _, key in _ACTIVITY_GAUGES if key in counters.metric_values
    }
    sample = Sample(_counted(_ACTIVITY_COUNTERS, counters), dict(gauges))
    sample.gauges.update({("coord_problem", kind): count for kind, count in counters.problems.items()})
    return sample


def client_sample(counters: Counters) -> Sample:
    """Return the metrics of a standalone client."""
    sample = activity_sample(counters)
    sample.gauges.update(_up_as("client"))
    return sample


def member_sample(name: str, status: StatusView, counters: Counters) -> Sample:
    """Return the metrics of the member `name`."""
    sample = activity_sample(counters)
    sample.counters.update(_counted(_MEMBER_COUNTERS, counters))
    gauges = sample.gauges
    gauges.update(_up_as("spare" if counters.metric_values.get("spare") else status.role))
    gauges.update({(family,): read(status) for family, _, read in _GAUGES})
    gauges.update(
        {(family,): counters.metric_values[one] for family, _, one in _VALUE_GAUGES if one in counters.metric_values}
    )
    gauges["coord_insecure",] = counters.insecure
    for peer, seconds in counters.round_trips.items():
        gauges["coord_peer_round_trip_seconds", peer] = seconds
    for member in status.members:
        if member.name != name:
            gauges["coord_peer_alive", member.name] = member.alive
            gauges["coord_peer_lag_entries", member.name] = member.lag
    return sample


def _up_as(role: str) -> dict[Key, float]:
    return {("coord_up",): 1, **{("coord_raft_role", one): one == role for one in ROLES}}


def _counted(table: _Counted, counters: Counters) -> dict[Key, float]:
    found: dict[Key, float] = {}
    for name, (_, read) in table.items():
        value = read(counters)
        if isinstance(value, Durations):
            bounds = (*value.bounds, float("inf"))
            found.update({(name, bound): count for bound, count in zip(bounds, value.buckets, strict=True)})
            found[name, "sum"] = value.total
        elif isinstance(value, Mapping):
            found.update({(name, label): count for label, count in dict(value).items()})
        else:
            found[name,] = value
    return found
