"""Reads the state of a coordinator for its metrics.

Any thread may read, even while the loop is stuck, because reading only copies the values that the loop last wrote. The
values in one reading may therefore come from slightly different times.
"""

from __future__ import annotations

import weakref
from collections.abc import Callable, Sequence
from functools import partial

from coord._client.counters import Counters
from coord._client.loop import Loop
from coord._consensus.security.permissions import ELECTION
from coord._consensus.wire.job_pause import Pause, active_pauses, pause_path, read_pause
from coord._consensus.wire.job_summary import LOCK, JobSummary, record_path, summarize
from coord._consensus.wire.schedule_summary import StoredSchedule, read_schedule, summarize_schedules
from coord._features.calls.caller import Caller
from coord._features.calls.status import Status
from coord._features.config_map import ConfigMap
from coord._features.jobs.records import NEWEST
from coord._member.jobs import job_summaries
from coord._member.metric_values import metric_values_of, round_trips_of
from coord._member.replica import member_of
from coord._platform.logs import Log
from coord._platform.threads import Dispatcher
from coord.errors import CoordError, QueueFull, Unavailable
from coord.metrics.by_name import MetricsReading
from coord.metrics.families import Sample, activity_sample, client_sample, member_sample

_log = Log("coord.metrics")

#: A client remembers the records of this many jobs.
_JOBS_MAX = 1000
#: Seconds between a client's checks that a job is still paused.
_RELOAD_SECONDS = 60.0
#: With more sessions than this, a member does not list them.
_SESSIONS_MAX = 5000


def _paused(pauses: list[Pause], now: float) -> list[tuple[str, float]]:
    return [(name, max(0.0, now - pause.since)) for name, pause in active_pauses(pauses, now).items()]


class WorkerReader:
    """Reads the metrics of a `coord.open` worker. The host's member reports the group's metrics separately.

    This class implements `coord.metrics.by_name.MetricsReader`.
    """

    def __init__(self, caller: Caller, loop: Loop) -> None:
        # The metrics must not keep a coordinator alive that the application has dropped.
        self._caller, self._loop = weakref.ref(caller), loop
        self.patterns: Sequence[str] = caller.options.metric_patterns
        self._noticed = 0, 0, 0

    @property
    def counters(self) -> Counters:
        return self._loop.engine.counters

    def notice_changes(self) -> None:
        """Notify the metrics publisher if a polled value has changed. Call this about once a second."""
        engine = self._loop.engine
        numbers = engine.unanswered, len(engine.watches), engine.numbering.given_up
        if numbers != self._noticed:
            self._noticed = numbers
            engine.counters.changed()

    def read(self) -> MetricsReading:
        engine, caller = self._loop.engine, self._caller()
        holds, waiting = engine.requests.snapshot(self._loop.clock())
        declared = []
        if caller is not None:
            declared += [LOCK + name for name in list(caller.job_names)]
            declared += [ELECTION + name for name, candidates in caller.elections.copy().items() if candidates]
        return MetricsReading(self._sample(), holds, waiting, declared, session=engine.lease.session)

    def _sample(self) -> Sample:
        return activity_sample(self.current_counters())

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
    """

    def __init__(self, caller: Caller, loop: Loop) -> None:
        super().__init__(caller, loop)
        loop.engine.counters.record_listener = self._on_record
        self._jobs: dict[str, JobSummary] = {}
        #: By config key. The process declares each of them, so they need no limit.
        self._schedules: dict[str, StoredSchedule] = {}
        self._pauses: dict[str, Pause] = {}
        self._loaded: set[str] = set()
        self._reload_at = 0.0
        self._executor: Dispatcher | None = None

    def load_job_records(self) -> None:
        """Load the stored record of each newly defined job in the background.

        The metrics cannot wait for the job's next run, which may be hours away.
        """
        caller = self._caller()
        if self._loop.clock() >= self._reload_at:
            # Another process may have resumed a job.
            self._reload_at = self._loop.clock() + _RELOAD_SECONDS
            self._loaded -= active_pauses(list(self._pauses.values()), self._loop.wall_clock()).keys()
        if caller is None or len(self._loaded) == len(caller.job_names):
            return
        self._executor = self._executor or self._loop.executor("metrics")
        for name in set(caller.job_names) - self._loaded:
            self._loaded.add(name)
            self._executor.run(partial(self._load, ConfigMap(caller), name))

    def read(self) -> MetricsReading:
        jobs = list(self._jobs.values())[::-1]
        now, pauses = self._loop.wall_clock(), list(self._pauses.values())
        schedules = summarize_schedules(list(self._schedules.values()), jobs, now, pauses)
        return super().read()._replace(jobs=jobs, schedules=schedules, paused=_paused(pauses, now))

    def _load(self, config: ConfigMap, name: str) -> None:
        try:
            self._on_record(pause_path(name), config.get(pause_path(name)))
            if isinstance(key := config.get(NEWEST + name), str):
                self._on_record(record_path(name, key), config.get(record_path(name, key)))
        except (Unavailable, QueueFull):
            self._loaded.discard(name)
        except (CoordError, ValueError) as error:
            _log.info("Cannot read the record of job %r for the metrics: %s", name, error)

    def _on_record(self, path: str, value: object) -> None:
        if (summary := summarize(path, value)) is not None:
            self._loop.post(partial(self._remember, summary))
        elif (schedule := read_schedule(path, value)) is not None:
            self._schedules[path] = schedule
        elif (pause := read_pause(path, value)) is None:
            self._pauses.pop(path, None)
        elif path in self._pauses or len(self._pauses) < _JOBS_MAX:
            self._pauses[path] = pause

    def _remember(self, summary: JobSummary) -> None:
        known = self._jobs.get(summary.name, summary)
        # The record of an older period must not replace that of a later run.
        if summary.began >= known.began:
            self._jobs[summary.name] = summary
        if len(self._jobs) > _JOBS_MAX:
            del self._jobs[min(self._jobs.values(), key=lambda job: job.began).name]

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
        locks, sessions = list(replica.machine.locks.records()), replica.machine.sessions
        # A member without a leader may not know the newest sessions.
        is_current = replica.core.leader is not None and len(sessions) <= _SESSIONS_MAX
        jobs = job_summaries(replica)
        return (
            super()
            .read()
            ._replace(
                jobs=jobs,
                schedules=replica.schedule_index.summaries(jobs, self._loop.wall_clock()),
                paused=_paused(replica.schedule_index.pauses(), self._loop.wall_clock()),
                led=[lock.name for lock in locks if lock.holders and lock.name.startswith(ELECTION)],
                sessions=tuple(sessions) if is_current else None,
            )
        )

    def _sample(self) -> Sample:
        status = self.status()
        sample = member_sample(status.name, status, self.current_counters())
        shards = member_of(self._loop).shard_index.summaries()
        sample.gauges["coord_shards_items",] = sum(one.items for one in shards)
        sample.gauges["coord_shards_unowned",] = sum(one.unowned for one in shards)
        return sample

    def current_counters(self) -> Counters:
        counters = self.counters
        counters.proposals_given_up = self._loop.engine.numbering.given_up
        counters.metric_values = {**metric_values_of(self._loop), **self._serving_values()}
        counters.round_trips = round_trips_of(self._loop)
        return counters
