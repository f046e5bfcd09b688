"""Shows nodes to Prometheus: one collector for each registry, however many nodes report to it.

Only this package imports prometheus_client. Nothing here runs except during a scrape: nodes count in plain numbers
(`coord.engine.counters`) and a scrape reads them, so the host's `/metrics` answers even while a node's loop is stuck.
What must not live here: a port, a thread, or a label whose values have no limit (keys, lock names, clients).
"""

from __future__ import annotations

import logging
import threading
import weakref
from collections.abc import Callable, Iterable, Iterator, Sequence
from itertools import accumulate
from typing import Protocol

from prometheus_client import REGISTRY, CollectorRegistry
from prometheus_client.core import CounterMetricFamily, GaugeMetricFamily, HistogramMetricFamily
from prometheus_client.metrics_core import Metric
from prometheus_client.registry import Collector

from coord.engine.counters import Counters, Durations

#: The default registry of prometheus_client, which applications with metrics of their own already serve.
GLOBAL = REGISTRY
Registry = CollectorRegistry

logger = logging.getLogger("coord.metrics")

ROLES = ("leader", "follower", "candidate", "learner", "client")


class MemberView(Protocol):
    """The fields of a member that are shown; `coord.Member` has them."""

    @property
    def name(self) -> str: ...
    @property
    def alive(self) -> bool: ...
    @property
    def lag(self) -> int: ...


class StatusView(Protocol):
    """The fields of a node's status that are shown; `coord.Status` has them."""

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


class Source(Protocol):
    """A node whose metrics are shown. `status` must answer at once, from any thread, whatever the loop is doing."""

    @property
    def name(self) -> str: ...
    @property
    def group(self) -> str: ...
    @property
    def counters(self) -> Counters: ...
    def status(self) -> StatusView: ...


_NODE = ("group", "node")

#: Name, help, how to read it from a status.
_GAUGES: tuple[tuple[str, str, Callable[[StatusView], float]], ...] = (
    ("coord_raft_is_leader", "1 if this member leads.", lambda s: s.role == "leader"),
    ("coord_raft_has_leader", "1 if this member knows a leader.", lambda s: s.leader is not None),
    ("coord_raft_quorum_ok", "1 if this member believes that a quorum is within reach.", lambda s: s.quorum_ok),
    ("coord_raft_term", "Current term.", lambda s: s.term),
    ("coord_raft_commit_index", "Last log index known committed.", lambda s: s.commit_index),
    ("coord_raft_applied_index", "Last log index applied to the replicated state.", lambda s: s.applied_index),
    ("coord_raft_last_index", "Last index of this member's log.", lambda s: s.last_index),
    ("coord_raft_log_entries", "Entries in this member's log.", lambda s: s.last_index - s.first_index + 1),
    ("coord_raft_members", "Members of the group.", lambda s: len(s.members)),
    ("coord_start_timestamp_seconds", "When this node started, seconds since the epoch.", lambda s: s.started_at),
)

#: Name without `_total`, help, how to read it from the counters.
_COUNTERS: tuple[tuple[str, str, Callable[[Counters], float]], ...] = (
    ("coord_raft_elections", "Elections this member stood for.", lambda c: c.elections),
    ("coord_raft_leader_changes", "Changes of leader seen.", lambda c: c.leader_changes),
    ("coord_raft_entries_applied", "Entries applied to the replicated state.", lambda c: c.entries_applied),
    ("coord_raft_step_downs", "Times this member led and stopped leading.", lambda c: c.step_downs),
    ("coord_messages_sent", "Messages for other members.", lambda c: c.frames_sent),
    ("coord_messages_unsent", "Messages the transport could not take.", lambda c: c.frames_unsent),
    ("coord_messages_received", "Frames that arrived.", lambda c: c.frames_received),
    ("coord_wal_writes", "Writes handed to the log.", lambda c: c.persists),
    ("coord_wal_written_bytes", "Bytes handed to the log.", lambda c: c.bytes_written),
    ("coord_wal_full", "Times the disk was too full for the log to go on.", lambda c: c.disk_full),
    ("coord_loop_turns", "Times round the background loop.", lambda c: c.turns),
    ("coord_loop_busy_seconds", "Time in which the background loop did something.", lambda c: c.busy),
    ("coord_session_expirations", "Sessions of the group that ran out unheard.", lambda c: c.sessions_expired),
    ("coord_hook_errors", "Functions called by elections that raised.", lambda c: c.hook_errors),
)

#: Name without `_total`, help, label, how to read its values from the counters. Every value is there from the start.
_LABELLED: tuple[tuple[str, str, str, Callable[[Counters], dict[str, int]]], ...] = (
    ("coord_messages_rejected", "Frames that arrived and were dropped.", "reason", lambda c: dict(c.frames_dropped)),
    (
        "coord_transport_dropped",
        "Frames and connections that never got as far as the member.",
        "reason",
        lambda c: dict(c.transport_dropped),
    ),
    (
        "coord_clients_shed",
        "What clients sent or wanted, and was refused or dropped.",
        "reason",
        lambda c: dict(c.clients_shed),
    ),
    (
        "coord_jobs",
        "Calls here of jobs done once in each period, by outcome.",
        "result",
        lambda c: dict(c.jobs),
    ),
    (
        "coord_txn",
        "Transactions with participants that ran here, by outcome.",
        "result",
        lambda c: dict(c.transactions),
    ),
    (
        "coord_register_rounds",
        "Rounds for registers begun here; conflicts, and outcomes lost.",
        "kind",
        lambda c: dict(c.registers),
    ),
    ("coord_lock_losses", "Locks lost here, rather than released.", "reason", lambda c: dict(c.locks_lost)),
    (
        "coord_raft_proposals",
        "Writes begun here, by result.",
        "result",
        lambda c: {"answered": c.proposals_answered, "given_up": c.proposals_given_up},
    ),
    (
        "coord_snapshots",
        "Snapshots, by what became of them.",
        "result",
        lambda c: {"taken": c.snapshots_taken, "installed": c.snapshots_installed, "failed": c.snapshots_failed},
    ),
)

_DURATIONS: tuple[tuple[str, str, Callable[[Counters], Durations]], ...] = (
    ("coord_loop_lag_seconds", "How late the background loop was at its timers.", lambda c: c.loop_lag),
    ("coord_wal_fsync_seconds", "From handing over to the log until on disk.", lambda c: c.fsync),
    ("coord_raft_commit_seconds", "From proposing until committed, on the leader.", lambda c: c.commit),
    ("coord_lock_wait_seconds", "From asking for a lock here until it was granted.", lambda c: c.lock_wait),
    ("coord_lock_hold_seconds", "For how long locks were held here.", lambda c: c.lock_hold),
)

#: Name, help, name in `coord.member.figures`. A figure that a node does not know is not shown.
_FIGURES: tuple[tuple[str, str, str], ...] = (
    ("coord_raft_voter", "1 if this member votes.", "voter"),
    ("coord_raft_quorum_size", "Voters that must agree.", "quorum"),
    (
        "coord_raft_failure_tolerance",
        "Leader: voters that may still fail; below 0 there is no quorum.",
        "failure_tolerance",
    ),
    (
        "coord_raft_leader_contact_timestamp_seconds",
        "When this member last heard its leader; the leader, a quorum.",
        "leader_contact",
    ),
    ("coord_raft_election_timeout_seconds", "The shortest time after which a leader is missed.", "election_timeout"),
    ("coord_raft_proposals_pending", "Writes of this process that wait for an answer.", "pending"),
    ("coord_raft_snapshot_threshold_entries", "Entries after which a snapshot is taken.", "snapshot_entries"),
    ("coord_raft_protocol_version", "Version of the protocol the group speaks.", "protocol"),
    ("coord_protocol_newest_version", "Newest version of the protocol this member speaks.", "speaks"),
    ("coord_loop_last_turn_timestamp_seconds", "When the background loop last began a turn.", "last_turn"),
    ("coord_wal_size_bytes", "Disk taken by the log.", "log_bytes"),
    ("coord_wal_no_room", "1 while the disk is too full for the log to go on.", "disk_full"),
    ("coord_config_keys", "Keys in the config map.", "keys"),
    ("coord_config_bytes", "Size of the config map.", "state_bytes"),
    ("coord_sessions", "Sessions of the group.", "sessions"),
    ("coord_txn_in_doubt", "Transactions that this member knows to be unfinished.", "in_doubt"),
    ("coord_txn_in_doubt_seconds", "Age of the oldest of them.", "in_doubt_seconds"),
    ("coord_registers", "Registers and decisions that this member has accepted.", "registers"),
    ("coord_register_tombstones", "Deleted ones that it still keeps.", "tombstones"),
    ("coord_register_epoch", "Rises with each change of their acceptors or proposers.", "roster_epoch"),
    ("coord_register_changing", "1 while they are copied to other acceptors.", "roster_joint"),
    ("coord_locks_held", "Locks and leaderships that this process holds.", "locks_held"),
    ("coord_clients", "Clients attached to this member.", "clients"),
    ("coord_watchers", "Watches of this process.", "watches"),
)

_Reading = tuple[list[str], StatusView, Counters]


class NodeCollector(Collector):
    """Renders all nodes of one registry."""

    def __init__(self) -> None:
        self._sources: tuple[Source, ...] = ()
        self._errors = 0

    @property
    def sources(self) -> tuple[Source, ...]:
        return self._sources

    def add(self, source: Source) -> None:
        self._sources = (*(kept for kept in self._sources if kept is not source), source)

    def remove(self, source: Source) -> None:
        self._sources = tuple(kept for kept in self._sources if kept is not source)

    def describe(self) -> Iterable[Metric]:
        """The metric families without samples. If this method were missing, registering would scrape."""
        return list(_families([], 0))

    def collect(self) -> Iterable[Metric]:
        readings = self._read()
        return _families(readings, self._errors)

    def _read(self) -> list[_Reading]:
        # Two series with the same name and labels would make the whole page invalid, the host's own metrics included.
        # So only the newest node of a name is shown, and a node that cannot answer is counted as an error.
        newest = {(source.group, source.name): source for source in self._sources}
        readings = []
        for (group, name), source in newest.items():
            try:
                readings.append(([group, name], source.status(), source.counters))
            except Exception:
                self._errors += 1
                logger.debug("node %s of group %s could not be read for a scrape", name, group, exc_info=True)
        return readings


def _families(readings: list[_Reading], errors: int) -> Iterator[Metric]:
    up = GaugeMetricFamily("coord_up", "1 for each running node of this process.", labels=_NODE)
    for labels, _, _ in readings:
        up.add_metric(labels, 1)
    yield up
    yield CounterMetricFamily("coord_scrape_errors", "Nodes that could not be read for a scrape.", value=errors)
    for name, text, read_gauge in _GAUGES:
        gauge = GaugeMetricFamily(name, text, labels=_NODE)
        for labels, status, _ in readings:
            gauge.add_metric(labels, float(read_gauge(status)))
        yield gauge
    for name, text, figure in _FIGURES:
        gauge = GaugeMetricFamily(name, text, labels=_NODE)
        for labels, _, counters in readings:
            if figure in counters.figures:
                gauge.add_metric(labels, counters.figures[figure])
        yield gauge
    insecure = GaugeMetricFamily("coord_insecure", "1 if it listens beyond this machine without keys.", labels=_NODE)
    for labels, _, counters in readings:
        insecure.add_metric(labels, float(counters.insecure))
    yield insecure
    yield from _role_and_peers(readings)
    for name, text, read_counter in _COUNTERS:
        counter = CounterMetricFamily(name, text, labels=_NODE)
        for labels, _, counters in readings:
            counter.add_metric(labels, read_counter(counters))
        yield counter
    for name, text, label, read_values in _LABELLED:
        counter = CounterMetricFamily(name, text, labels=(*_NODE, label))
        for labels, _, counters in readings:
            for value, count in read_values(counters).items():
                counter.add_metric([*labels, value], count)
        yield counter
    for name, text, read_durations in _DURATIONS:
        histogram = HistogramMetricFamily(name, text, labels=_NODE)
        for labels, _, counters in readings:
            durations = read_durations(counters)
            histogram.add_metric(labels, _cumulative(durations), durations.total)
        yield histogram


def _role_and_peers(readings: list[_Reading]) -> Iterator[Metric]:
    role = GaugeMetricFamily("coord_raft_role", "1 for the role this node has, 0 for others.", labels=(*_NODE, "role"))
    alive = GaugeMetricFamily("coord_peer_alive", "1 if that member was heard of lately.", labels=(*_NODE, "peer"))
    lag = GaugeMetricFamily("coord_peer_lag_entries", "Entries that member lacks.", labels=(*_NODE, "peer"))
    round_trip = GaugeMetricFamily(
        "coord_peer_round_trip_seconds",
        "Leader: how long that member took for its last answer.",
        labels=(*_NODE, "peer"),
    )
    for labels, status, counters in readings:
        for peer, seconds in counters.round_trips.items():
            round_trip.add_metric([*labels, peer], seconds)
        for name in ROLES:
            role.add_metric([*labels, name], float(status.role == name))
        for member in status.members:
            if member.name != labels[1]:
                alive.add_metric([*labels, member.name], float(member.alive))
                lag.add_metric([*labels, member.name], member.lag)
    yield role
    yield alive
    yield lag
    yield round_trip


def _cumulative(durations: Durations) -> list[tuple[str, float]]:
    # One copy: otherwise a bucket that is counted meanwhile could make the sums fall.
    counts = tuple(durations.buckets)
    bounds = [*(f"{bound:g}" for bound in durations.bounds), "+Inf"]
    return list(zip(bounds, map(float, accumulate(counts)), strict=True))


#: Re-entrant: a signal handler may stop the node that the thread which it has interrupted starts, or stops.
_lock = threading.RLock()
_collectors: weakref.WeakKeyDictionary[CollectorRegistry, NodeCollector] = weakref.WeakKeyDictionary()
#: Seconds that a registry is in use at most, by threads that run.
_BUSY_SECONDS = 1.0


def register(source: Source, registry: CollectorRegistry) -> None:
    """Show `source` in `registry` from now on. Repeating it changes nothing. Raises ValueError if something else has
    registered metrics of these names, or in a signal handler that has interrupted a use of the registry."""
    with _lock:
        collector = _collectors.get(registry)
        if collector is None:
            if not _is_free(registry):
                raise ValueError(
                    "the registry for metrics is in use by what this signal handler has interrupted; nothing was "
                    "started; start it outside of the handler, or give registry=None"
                )
            collector = NodeCollector()
            registry.register(collector)
            _collectors[registry] = collector
        collector.add(source)


def unregister(source: Source, registry: CollectorRegistry) -> None:
    """Stop showing `source`; the collector goes with the last source. Does nothing if `source` is not registered."""
    with _lock:
        collector = _collectors.get(registry)
        if collector is None:
            return
        collector.remove(source)
        # If the registry is in use, the collector stays there with nothing to show, for the next source.
        if not collector.sources and _is_free(registry) and _collectors.pop(registry, None) is not None:
            try:
                registry.unregister(collector)
            except KeyError:
                logger.debug("somebody else had already unregistered the collector")


def _is_free(registry: CollectorRegistry) -> bool:
    """False in a signal handler that has interrupted the thread which has the registry's lock: to wait for that would
    take for ever."""
    lock = getattr(registry, "_lock", None)
    if lock is None:
        return True
    free: bool = lock.acquire(timeout=_BUSY_SECONDS)
    if free:
        lock.release()
    return free
