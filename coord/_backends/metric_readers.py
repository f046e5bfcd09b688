"""Reads the state of a coordinator for its metrics.

Any thread may read, even while the loop is stuck, because reading only copies the values that the loop last wrote. The
values in one reading may therefore come from slightly different times.
"""

import math
import weakref
from collections.abc import Callable, Sequence
from functools import partial

from coord._client.counters import Counters
from coord._client.loop import Loop
from coord._concurrency.threads import Dispatcher
from coord._consensus.names import ELECTION, election_lock, has_item, job_lock
from coord._extensions.jobs.definition import DECLARED
from coord._extensions.jobs.invocation import JOB_NAMES
from coord._extensions.jobs.listing import overview_of, runs_of
from coord._extensions.jobs.records import NEWEST
from coord._extensions.jobs.sets.definition import SETS
from coord._extensions.jobs.store import CoordinatorStore
from coord._features.calls.caller import Caller
from coord._features.calls.status import Status
from coord._features.elections.candidate import ELECTIONS
from coord._logs.logs import Log
from coord._member.metric_values import metric_values_of, round_trips_of
from coord._member.replica import member_of
from coord._records.job_pause import Pause, active_pauses, expired_pause_path, pause_path, read_pause
from coord._records.job_record import DONE
from coord._records.job_state import StoredRun, read_run
from coord._records.job_summary import JobSummary, record_path
from coord._records.schedule_summary import StoredSchedule, read_schedule, summarize_schedules
from coord._records.set_summary import Overview
from coord._records.timetable import period_key
from coord._reporting.indexed_state import IndexedState
from coord._reporting.job_index import job_summaries
from coord._reporting.survey_problems import clock_error
from coord.errors import ClosedError, CoordError, QueueFull, Unavailable
from coord.metrics.by_name import MetricsReading
from coord.metrics.families import Sample, activity_sample, client_sample, member_sample

_log = Log("coord.metrics")

#: A client remembers the records of this many jobs, in addition to one for each of its schedules.
_JOBS_MAX = 1000
#: Seconds between a client's checks that a job is still paused or overdue.
_RELOAD_SECONDS = 60.0
#: A client first reads the result of another worker's run this many seconds after its start time.
_RESULT_SECONDS = 1.0
#: A client lists a job at this interval in seconds, which grows with its items or keys to bound the CPU time.
_LISTING_SECONDS = 15.0
_LISTING_SECONDS_PER_ITEM = 0.1
#: With more listed jobs than this, the intervals grow so that the total cost stays the same.
_LISTINGS_MAX = 10
#: With more sessions than this, a member does not list them.
_SESSIONS_MAX = 5000
#: A prime that shortens a group's number to nine digits, because a metric is a float and cannot hold 64 bits.
_GROUP_ID_MODULUS = 999_999_937


def _paused(pauses: list[Pause], now: float) -> list[tuple[str, float]]:
    return [(name, max(0.0, now - pause.since)) for name, pause in active_pauses(pauses, now).items()]


def with_state(
    reading: MetricsReading, copy: IndexedState, loop: Loop, *, has_group: bool, clock_error: float = 0.0
) -> MetricsReading:
    """Add the metrics that are derived from the replicated state to `reading`."""
    now = loop.wall_clock() - clock_error
    overview = copy.schedule_index.overview(job_summaries(copy, now, complete=True), now, complete=True)
    shards = copy.shard_index.summaries()
    reading.sample.gauges["coord_shards_items",] = sum(one.items for one in shards)
    reading = reading._replace(jobs=overview.jobs, schedules=overview.schedules, paused=_paused(overview.pauses, now))
    if not has_group and loop.clock() >= loop.engine.lease.valid_until:
        return reading  # the copy still lists the holders from before the outage, whose leases may have expired too
    reading.sample.gauges["coord_shards_unowned",] = sum(one.unowned for one in shards)
    locks = list(copy.machine.locks.records())
    return reading._replace(led=[lock.name for lock in locks if lock.holders and lock.name.startswith(ELECTION)])


class WorkerReader:
    """Reads the metrics of a `coord.open` worker. The host's member reports the group's metrics separately.

    This class implements `coord.metrics.by_name.MetricsReader`.
    """

    def __init__(self, caller: Caller, loop: Loop) -> None:
        # The metrics must not keep a coordinator alive that the application has dropped.
        self._caller, self._loop = weakref.ref(caller), loop
        self.patterns: Sequence[str] = caller.options.metric_patterns
        self._noticed = 0, 0, 0, True

    @property
    def counters(self) -> Counters:
        return self._loop.engine.counters

    def notice_changes(self) -> None:
        """Notify the metrics publisher if a polled value has changed. Call this about once a second."""
        engine = self._loop.engine
        has_lease = self._loop.clock() < engine.lease.valid_until
        numbers = engine.unanswered, len(engine.watches), engine.numbering.given_up, has_lease
        if numbers != self._noticed:
            self._noticed = numbers
            engine.counters.changed()

    def read(self) -> MetricsReading:
        engine, caller = self._loop.engine, self._caller()
        holds, waiting = engine.requests.snapshot(self._loop.clock())
        declared = []
        if caller is not None:
            declared += [job_lock(name) for name in list(JOB_NAMES.get(caller))]
            declared += [election_lock(name) for name, candidates in ELECTIONS.get(caller).copy().items() if candidates]
        sample = self._sample()
        sample.gauges["coord_locks_held",] = sum(valid for _, _, valid in holds)
        # A worker is not a node, and a disconnected node may still have the number from before a restore.
        is_node = ("coord_up",) in sample.gauges
        is_connected = sample.gauges.get(("coord_raft_has_leader",), engine.can_send)
        if is_node and is_connected and (number := self._group_number()):
            sample.gauges["coord_group_id",] = number % _GROUP_ID_MODULUS
        return MetricsReading(sample, holds, waiting, declared, session=engine.lease.session)

    def _sample(self) -> Sample:
        return activity_sample(self.current_counters())

    def _group_number(self) -> int:
        """Return a number on which all connected nodes of the group agree, or 0 if it is not known yet."""
        return self._loop.engine.identity.group_number

    def current_counters(self) -> Counters:
        """Refresh the polled fields, and return the counters."""
        engine = self._loop.engine
        engine.counters.proposals_given_up = engine.numbering.given_up
        values = {"pending": engine.unanswered, "locks_held": engine.requests.held, "watches": len(engine.watches)}
        engine.counters.metric_values = values | self._serving_values()
        return engine.counters

    def _serving_values(self) -> dict[str, float]:
        caller = self._caller()
        return {"unserved": 0 if caller is None else len(caller.serving.unserved)}


class ClientReader(WorkerReader):
    """Reads the metrics of a `coord.connect` client.

    A client has no copy of the replicated state, so it reports only the job records and schedules that it has read.
    Only its sets and its jobs with `lock_per_key` go through `coord._extensions.jobs.listing`, because no single record
    describes them. A listing transfers the job's history, and needs permissions that a job's caller may lack.
    """

    def __init__(self, caller: Caller, loop: Loop) -> None:
        super().__init__(caller, loop)
        loop.engine.counters.record_listener = self._on_record
        self._jobs: dict[str, StoredRun] = {}
        #: By config key. The process declares each of them, so they need no limit.
        self._schedules: dict[str, StoredSchedule] = {}
        #: By config key, each schedule as it was before its pending run, and when to read the result of that run.
        self._awaited: dict[str, tuple[StoredSchedule, float]] = {}
        self._pauses: dict[str, Pause] = {}
        #: The last listing of each set, without the items, and of each job whose keys are identifiers.
        self._sets: dict[str, Overview] = {}
        self._keyed: dict[str, JobSummary] = {}
        #: When to list each of those again.
        self._list_at: dict[str, float] = {}
        self._loaded: set[str] = set()
        self._reload_at = 0.0
        self._executor: Dispatcher | None = None

    def load_job_records(self) -> None:
        """Load the stored record of each newly defined job, and the results of other workers, in the background.

        The metrics cannot wait for the job's next run in this process, which may be hours away or never come.
        """
        if (caller := self._caller()) is None:
            return
        self._await_results(caller)
        self._refresh_listings(caller)
        if self._loop.clock() >= self._reload_at:
            # Another process may have resumed a job.
            self._reload_at = self._loop.clock() + _RELOAD_SECONDS
            self._loaded -= active_pauses(list(self._pauses.values()), self._loop.wall_clock()).keys()
        if self._loaded.issuperset(list(JOB_NAMES.get(caller))):
            return
        for name in set(JOB_NAMES.get(caller)) - self._loaded:
            self._loaded.add(name)
            self._load_later(caller, name)

    def _await_results(self, caller: Caller) -> None:
        """Read the keys of each schedule whose start time has passed, at growing intervals until its run is done."""
        now, awaited = self._loop.wall_clock(), {}
        for path, schedule in self._schedules.copy().items():
            if (declared := DECLARED.get(caller).get(schedule.name)) is None or declared.path != path:
                del self._schedules[path]  # it was withdrawn or replaced
                continue
            before, at = self._awaited.get(path, (schedule, 0.0))
            has_advanced, run = schedule.next != before.next, self._jobs.get(schedule.name)
            if has_advanced and not (run and run.summary.state == DONE and run.summary.key >= period_key(before.next)):
                self._load_later(caller, schedule.name, path)
            late = now - schedule.next - schedule.start_delay
            if not has_advanced and late >= _RESULT_SECONDS and not now < at <= now + _RELOAD_SECONDS:
                at = now + min(late, _RELOAD_SECONDS)
                self._load_later(caller, schedule.name, path)
            awaited[path] = schedule, 0.0 if has_advanced else at
        self._awaited = awaited

    def _refresh_listings(self, caller: Caller) -> None:
        now = self._loop.clock()
        declared = set(SETS.get(caller))
        declared.update(name for name, lock_per_key in JOB_NAMES.get(caller).copy().items() if lock_per_key)
        declared.update(name for name, run in self._jobs.items() if run.has_identifier)  # the name may be a function
        for name in {*self._sets, *self._keyed, *self._list_at} - declared:
            self._sets.pop(name, None)
            self._keyed.pop(name, None)
            self._list_at.pop(name, None)
        for name in sorted(declared):
            if now >= self._list_at.setdefault(name, now + _LISTING_SECONDS):
                self._list_at[name] = math.inf
                self._in_background(partial(self._list, CoordinatorStore(caller), name, name in SETS.get(caller)))

    def _list(self, store: CoordinatorStore, name: str, is_set: bool) -> None:
        seconds = _RELOAD_SECONDS
        try:
            self._load(store, name)
            runs = runs_of(store, name)
            overview = overview_of(store, name, runs)
            if is_set:
                self._sets[name] = overview._replace(sets={})
            elif keyed := next((job for job in overview.jobs if job.keys), None):
                self._keyed[name] = keyed
            else:
                self._keyed.pop(name, None)
            self.counters.changed()
            items = sum(len(one.items) for one in overview.sets.values())
            keys = len(runs[name].records) if name in runs else 0
            seconds = _LISTING_SECONDS + _LISTING_SECONDS_PER_ITEM * (items + keys)
            seconds *= max(1, len(self._list_at) / _LISTINGS_MAX)
        except (CoordError, ValueError) as error:
            self._keyed.pop(name, None)  # the alert cannot detect that a count is outdated
            _log.info("Cannot list job %r for the metrics: %s", name, error)
        finally:
            self._list_at[name] = self._loop.clock() + seconds

    def _load_later(self, caller: Caller, name: str, *paths: str) -> None:
        self._in_background(partial(self._load, CoordinatorStore(caller), name, *paths))

    def _in_background(self, load: Callable[[], None]) -> None:
        self._executor = self._executor or self._loop.executor("metrics")
        self._executor.run(load)

    def read(self) -> MetricsReading:
        by_name = {run.summary.name: run.summary for run in list(self._jobs.values())[::-1]}
        for name, listed in self._keyed.copy().items():
            # A listing may be minutes older than the record of this client's last call.
            by_name[name] = by_name.get(name, listed)._replace(keys=listed.keys)
        jobs = list(by_name.values())
        now, pauses = self._loop.wall_clock(), list(self._pauses.values())
        schedules = summarize_schedules(list(self._schedules.values()), jobs, now, pauses)
        for overview in list(self._sets.values()):
            jobs += overview.jobs
            schedules += overview.schedules
        return super().read()._replace(jobs=jobs, schedules=schedules, paused=_paused(pauses, now))

    def _load(self, store: CoordinatorStore, name: str, *paths: str) -> None:
        """Read the keys of a job, after `paths`. The store passes each value to `_on_record`."""
        try:
            for path in paths:
                store.read(path, False)
            if not store.read(pause_path(name), False)[1]:
                store.read(expired_pause_path(name), False)
            if isinstance(key := store.read(NEWEST + name, False)[0], str):
                store.read(record_path(name, key), False)
        except Unavailable, QueueFull, ClosedError:
            self._loaded.discard(name)
        except (CoordError, ValueError) as error:
            _log.info("Cannot read the record of job %r for the metrics: %s", name, error)

    def _on_record(self, path: str, value: object, *revisions: int) -> None:
        if has_item(path):
            return
        if (run := read_run(path, value, *revisions)) is not None:
            self._loop.post(partial(self._remember, run))
        elif (schedule := read_schedule(path, value)) is not None:
            self._schedules[path] = schedule
        elif (pause := read_pause(path, value)) is not None:
            self._pauses[path] = pause
        elif (pause := self._pauses.pop(path, None)) is not None and pause.ends is not None and not pause.has_expired:
            self._pauses[expired_pause_path(pause.name)] = pause._replace(has_expired=True)

    def _remember(self, run: StoredRun) -> None:
        # The record of an older period must not replace that of a later run.
        if run.position >= self._jobs.get(run.summary.name, run).position:
            self._jobs[run.summary.name] = run
        if len(self._jobs) > _JOBS_MAX + len(self._schedules):
            scheduled = {schedule.name for schedule in list(self._schedules.values())}
            others = (run for name, run in self._jobs.items() if name not in scheduled)
            del self._jobs[min(others, key=lambda run: (run.summary.failures > 0, run.position)).summary.name]

    def _sample(self) -> Sample:
        return client_sample(self.current_counters())


class MemberReader(WorkerReader):
    """Reads the metrics of a member, including those derived from the replicated state."""

    def __init__(self, caller: Caller, loop: Loop, status: Callable[[], Status]) -> None:
        """Create the reader. `status` must return the member's status without involving the loop."""
        super().__init__(caller, loop)
        self.status = status

    def read(self) -> MetricsReading:
        replica = member_of(self._loop)
        sessions = replica.machine.sessions
        # A member without a leader may not know the newest sessions.
        is_current = replica.core.leader is not None and len(sessions) <= _SESSIONS_MAX
        reading = super().read()._replace(sessions=tuple(sessions) if is_current else None)
        error = clock_error(replica.survey.clocks())
        return with_state(reading, replica, self._loop, has_group=replica.can_send, clock_error=error)

    def _sample(self) -> Sample:
        status = self.status()
        return member_sample(status.name, status, self.current_counters())

    def current_counters(self) -> Counters:
        counters = self.counters
        counters.proposals_given_up = self._loop.engine.numbering.given_up
        counters.metric_values = {**metric_values_of(self._loop), **self._serving_values()}
        counters.round_trips = round_trips_of(self._loop)
        return counters
