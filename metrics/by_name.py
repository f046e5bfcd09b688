"""Computes per-name metrics for locks, jobs and elections. For shards, it computes only totals.

An engine only appends events to a queue (`Counters.events`), which adds almost no overhead to a call. A `PerNameTotals`
aggregates the events later. In its samples, the `name` label is an id from the name table until `with_labels` replaces
the id with the name.
"""

from collections import deque
from collections.abc import Collection, Iterator, Sequence
from itertools import chain, islice
from operator import attrgetter, itemgetter
from typing import NamedTuple, Protocol

from coord._client import counters as events
from coord._client.counters import Counters, Event
from coord._consensus.names import ELECTION as ELECTION_PREFIX
from coord._consensus.names import JOB as JOB_PREFIX
from coord._consensus.names import UPDATE as UPDATE_PREFIX
from coord._consensus.names import (
    UPDATE_LOCKS_LABEL,
    election_of_lock,
    is_planner_lock,
    is_shard_lock,
    is_slots_label,
    job_of_lock,
    set_of,
)
from coord._logs.logs import Log
from coord._platform.clock import clock
from coord._records.job_summary import JobSummary
from coord._records.schedule_summary import ScheduleSummary
from coord._reporting.vacancies import RETIRED_SECONDS
from coord.metrics import names
from coord.metrics.families import ELECTION, FAMILIES, JOB, LOCK, Key, Sample
from coord.metrics.names import Subject, Table

_log = Log("coord.metrics")

#: Maximum number of queued events. If a stalled disk delays aggregation, the oldest events are dropped.
_EVENTS_MAX = 100_000

_OLDEST_HOLD = "coord_named_lock_oldest_hold_seconds"
#: Maps (kind, event) to the counters to increment and the counter that sums the duration. The keys omit the name.
_COUNTED: dict[tuple[str, str], tuple[tuple[Key, ...], Key | None]] = {
    (LOCK, events.ACQUIRED): ((("coord_named_lock_wait_seconds", "count"),), ("coord_named_lock_wait_seconds", "sum")),
    (LOCK, events.ENDED): ((("coord_named_lock_hold_seconds", "count"),), ("coord_named_lock_hold_seconds", "sum")),
    (LOCK, events.LOST): ((("coord_named_lock_losses",),), None),
    (ELECTION, events.ACQUIRED): ((("coord_election_leader_changes",),), None),
    (ELECTION, events.FAILED): ((("coord_election_hook_errors",),), None),
    **{
        (JOB, result): (
            (("coord_job_runs", result), ("coord_job_duration_seconds", "count")),
            ("coord_job_duration_seconds", "sum"),
        )
        for result in (events.SUCCEEDED, events.FAILED)
    },
}
#: The gauges that are 0 unless a process reports them.
_ZERO_GAUGES = {
    LOCK: ("coord_named_lock_holders", "coord_named_lock_waiters", _OLDEST_HOLD),
    JOB: ("coord_job_running",),
    ELECTION: ("coord_election_is_leader", "coord_election_has_leader"),
}
#: The last success of a job, and its failures since then.
type _History = tuple[float, int]


class MetricsReading(NamedTuple):
    """A snapshot of one coordinator's state for the metrics. Jobs and elections are identified by their lock names."""

    #: The families without the label `name`.
    sample: Sample
    #: The locks that it holds, each with the time of the grant, and whether its lease is valid.
    holds: Sequence[tuple[str, float, bool]]
    #: The lock name of each waiting request.
    waiting: Sequence[str]
    #: Jobs that the application has defined, and elections in which it campaigns.
    declared: Sequence[str]
    #: The job records known to the coordinator, most recent first.
    jobs: Sequence[JobSummary] = ()
    #: The schedules known to the coordinator.
    schedules: Sequence[ScheduleSummary] = ()
    #: On a member: the elections of the group that have a leader.
    led: Sequence[str] = ()
    #: The id of its session.
    session: int = 0
    #: On a member: the ids of all open sessions. None if they are not known.
    sessions: Sequence[int] | None = None
    #: The name of each paused job, and the seconds since it was paused.
    paused: Sequence[tuple[str, float]] = ()


class MetricsReader(Protocol):
    """Reads a coordinator's state from any thread, without waiting for its background thread."""

    @property
    def counters(self) -> Counters: ...
    @property
    def patterns(self) -> Sequence[str]: ...
    def read(self) -> MetricsReading: ...


class PerNameTotals:
    """Aggregates one coordinator's metrics by lock, job and election name.

    Only one thread at a time may call `update`. Any thread may call `sample`.
    """

    def __init__(self, reader: MetricsReader, store: names.Store) -> None:
        """Start recording the events of the coordinator."""
        self._store, self._label = store, names.labeler(reader.patterns)
        self.events: deque[Event] = deque(maxlen=_EVENTS_MAX)
        reader.counters.events = self.events
        self.table: Table = {}
        #: Events that were taken from the queue and have no id yet, as (subject, event, count, seconds).
        self._pending: list[tuple[Subject, str, int, float]] = []
        #: The count and the seconds by kind, event and id.
        self._totals: dict[tuple[str, str, int], tuple[int, float]] = {}
        #: Grants of the locks of shard items.
        self._shard_moves = 0
        #: The argument and the result of the last `_job_histories`.
        self._histories: tuple[Sequence[JobSummary], dict[Subject, _History]] = (), {}
        #: The same for `_schedules_by_label`.
        self._schedules: tuple[Sequence[ScheduleSummary], dict[Subject, list[ScheduleSummary]]] = (), {}

    def update(self, reading: MetricsReading | None = None) -> None:
        """Aggregate the queued events. Add any new names from the events or from `reading` to the name table.

        Raises OSError if the table cannot be updated. The next call resumes the work.
        """
        if self._pending:
            self._add_pending(None)  # first, so that only the bounded queue grows while this keeps failing
        self._pending = self._drain()
        self._add_pending(reading)

    def _add_pending(self, reading: MetricsReading | None) -> None:
        used = [subject for subject, *_ in self._pending]
        known: list[Subject] = []
        if reading is not None:
            in_use = chain(reading.declared, reading.led, reading.waiting, (name for name, _, _ in reading.holds))
            used += map(self._subject, filter(_has_series, dict.fromkeys(in_use)))
            used += self._schedules_by_label(reading.schedules)
            used += ((JOB, self._label(name)) for name, _ in reading.paused)
            known += islice(self._job_histories(reading.jobs), names.CAPS[JOB] + 1)  # no more can be admitted
        self._admit(used, known)
        totals, table = self._totals, self.table
        for subject, event, count, seconds in self._pending:
            key = subject[0], event, names.id_of(table, subject) or 0
            before = totals.get(key, (0, 0.0))
            totals[key] = before[0] + count, before[1] + seconds
        self._pending = []

    def sample(self, reading: MetricsReading, table: Table | None = None) -> Sample:
        """Return all metric values of the coordinator. Events are included once `update` has aggregated them.

        table: the name table, if other coordinators may have added names since the last `update`.
        """
        sample = Sample(dict(reading.sample.counters), dict(reading.sample.gauges))
        table = table or self.table
        for (kind, event, id), (count, seconds) in self._totals.copy().items():
            counts, total = _COUNTED[kind, event]
            sample.add_counters({(key[0], id, *key[1:]): count for key in counts})
            if total is not None:
                sample.add_counters({(total[0], id, *total[1:]): seconds})
        sample.counters["coord_shards_moves",] = self._shard_moves
        sample.gauges["coord_shards_owned",] = sum(valid for name, _, valid in reading.holds if is_shard_lock(name))
        sample.gauges["coord_shards_waiting",] = sum(map(is_shard_lock, reading.waiting))
        jobs, schedules = self._job_gauges(reading.jobs, table), self._schedule_gauges(reading, table)
        for family, subject, value in chain(self._gauges(reading), jobs, schedules):
            if (found := names.id_of(table, subject)) is not None:
                sample.merge_gauge((family, found), value)
        return sample

    def _drain(self) -> list[tuple[Subject, str, int, float]]:
        sums: dict[tuple[str, str], list[float]] = {}
        for _ in range(len(self.events)):
            event, name, seconds = self.events.popleft()
            sums.setdefault((event, name), []).append(seconds)
        rows = []
        for (event, name), each in sums.items():
            if _has_series(name):
                rows.append((self._subject(name), event, len(each), sum(each)))
            elif event == events.ACQUIRED and is_shard_lock(name):
                self._shard_moves += len(each)
        return [row for row in rows if (row[0][0], row[1]) in _COUNTED]

    def _admit(self, used: list[Subject], known: list[Subject]) -> None:
        before, now = self.table, clock()
        self.table = table = self._store.update(lambda table: names.admit(table, used, known, now))
        if table == before:
            return
        ids = {id for id, _ in table.values()}
        self._totals = {key: value for key, value in self._totals.items() if key[2] in ids}
        for kind in {kind for kind, label in used if (kind, label) not in table and (kind, names.OTHER) not in before}:
            _log.warning(
                'More than %d %s names are in use, so the metrics show any further names as name="other". To group '
                'names, set Options(metric_patterns=["customer/*"]), or pass metric_label="customer/*" to a lock.',
                names.CAPS[kind],
                kind,
            )

    def _subject(self, lock: str) -> Subject:
        if lock.startswith(JOB_PREFIX):
            return JOB, self._label(set_of(job_of_lock(lock)))
        if lock.startswith(ELECTION_PREFIX):
            return ELECTION, self._label(election_of_lock(lock))
        # `config.update` takes a lock for each contended key. These must not crowd out the application's locks.
        return LOCK, UPDATE_LOCKS_LABEL if lock.startswith(UPDATE_PREFIX) else self._label(lock)

    def _gauges(self, reading: MetricsReading) -> Iterator[tuple[str, Subject, float]]:
        for name, granted_at, valid in reading.holds:
            if not _has_series(name):
                continue
            subject = self._subject(name)
            if subject[0] == LOCK:
                yield "coord_named_lock_holders", subject, valid
                if valid:
                    yield _OLDEST_HOLD, subject, granted_at
            elif subject[0] == JOB:
                yield "coord_job_running", subject, 1
            else:
                yield "coord_election_is_leader", subject, valid
        for subject in map(self._subject, filter(_has_series, reading.waiting)):
            if subject[0] == LOCK:
                yield "coord_named_lock_waiters", subject, 1
        for subject in map(self._subject, filter(_has_series, reading.led)):
            yield "coord_election_has_leader", subject, 1
        for name, seconds in reading.paused:
            yield "coord_job_paused_seconds", (JOB, self._label(name)), seconds

    def _schedule_gauges(self, reading: MetricsReading, table: Table) -> Iterator[tuple[str, Subject, float]]:
        others = self._schedules_by_label(reading.schedules).copy()
        shown = [(subject, others.pop(subject)) for subject in table if subject in others]
        if others:
            shown.append(((JOB, names.OTHER), list(chain.from_iterable(others.values()))))
        for subject, group in shown:
            yield "coord_schedule_overdue_seconds", subject, max(map(attrgetter("overdue"), group))
            yield "coord_schedule_next_due_timestamp_seconds", subject, min(map(attrgetter("next"), group))
            yield "coord_schedule_last_success_timestamp_seconds", subject, max(map(attrgetter("last_success"), group))

    def _schedules_by_label(self, schedules: Sequence[ScheduleSummary]) -> dict[Subject, list[ScheduleSummary]]:
        """Group the schedules by label. The result is cached, because the schedules rarely change between scrapes."""
        known, groups = self._schedules
        if schedules != known:
            groups = {}
            for schedule in schedules:
                groups.setdefault((JOB, self._label(schedule.name)), []).append(schedule)
            self._schedules = schedules, groups
        return groups

    def _job_gauges(self, jobs: Sequence[JobSummary], table: Table) -> Iterator[tuple[str, Subject, float]]:
        others = self._job_histories(jobs).copy()
        shown = [(subject, others.pop(subject)) for subject in table if subject in others]
        if others:
            shown.append(((JOB, names.OTHER), _combined(others.values())))
        for subject, (last_success, failures) in shown:
            yield "coord_job_last_success_timestamp_seconds", subject, last_success
            yield "coord_job_consecutive_failures", subject, failures
        for subject, failing in self._failing_keys(jobs, table).items():
            yield "coord_job_failing_keys", subject, failing

    def _failing_keys(self, jobs: Sequence[JobSummary], table: Table) -> dict[Subject, int]:
        counts: dict[Subject, int] = {}
        for job in jobs:
            if job.keys is None:
                continue
            label = self._label(job.name)
            subject = JOB, label if (JOB, label) in table else names.OTHER
            # The alert prefers this series, so a 0 under a shared label would hide the failures of ordinary jobs.
            if job.keys.failing or subject == (JOB, job.name):
                counts[subject] = max(counts.get(subject, 0), job.keys.failing)
        return counts

    def _job_histories(self, jobs: Sequence[JobSummary]) -> dict[Subject, _History]:
        """Return the last success and the failure count for each label, in the order of `jobs`.

        The result is cached, because there may be many jobs, such as one per customer.
        """
        known, histories = self._histories
        if jobs != known:
            histories = {}
            for job in jobs:
                subject, history = (JOB, self._label(job.name)), (job.last_success, job.failures)
                histories[subject] = _combined((histories[subject], history)) if subject in histories else history
            self._histories = jobs, histories
        return histories


def _has_series(lock: str) -> bool:
    """Return whether the lock is exported as its own time series. Locks that are used internally by shards are not.

    Item locks would crowd out other names, and the planner's election would duplicate the alert for unowned shards.
    The slots of a schedule set are not exported either, because waiting for them must not raise a lock alert.
    """
    return not (is_shard_lock(lock) or is_planner_lock(lock) or is_slots_label(lock))


def _combined(histories: Collection[_History]) -> _History:
    return max(histories)[0], max(map(itemgetter(1), histories))


def with_labels(sample: Sample, table: Table, now: float) -> dict[Key, float]:
    """Return the metric values, with each name ID replaced by the name.

    Missing series are reported as 0, so that PromQL's `increase()` counts their first event.
    """
    numbers: dict[Key, float] = {}
    for (kind, label), (_, used) in table.items():
        for (counted, _), (counts, total) in _COUNTED.items():
            if counted == kind:
                numbers.update({(key[0], label, *key[1:]): 0 for key in (*counts, total) if key is not None})
        if kind != ELECTION or now - used < RETIRED_SECONDS:
            numbers.update({(family, label): 0 for family in _ZERO_GAUGES[kind]})
        if ("coord_sessions",) not in sample.gauges:
            numbers.pop(("coord_election_has_leader", label), None)  # it needs a copy of the replicated state
    labels = {id: label for (_, label), (id, _) in table.items()}
    for key, value in chain(sample.counters.items(), sample.gauges.items()):
        family = FAMILIES.get(key[0])
        if family is None or not family.kind:
            numbers[key] = value
        elif key[1] in labels:
            labelled = key[0], labels[key[1]], *key[2:]
            numbers[labelled] = max(0.0, now - value) if key[0] == _OLDEST_HOLD else value
    return numbers
