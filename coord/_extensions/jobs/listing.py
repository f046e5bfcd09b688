"""Queries everything that the group knows about each job, for commands and the dashboard.

`coord._reporting.job_index` and `coord._reporting.schedule_index` read a local copy of the state instead.
"""

from collections import defaultdict
from collections.abc import Iterable, Sequence
from difflib import get_close_matches
from heapq import nlargest
from operator import attrgetter
from typing import Any, NamedTuple

from coord._consensus.names import item_of, key_job, parse_job, set_of, slots_job
from coord._extensions.jobs.records import PAUSED, RECORDS, RETRY_DELAYS, RUNNING
from coord._extensions.jobs.store import JobSource
from coord._features.calls.config_writes import Entry
from coord._records import set_summary
from coord._records.job_attempts import Attempt, PlacedAttempt, newest_first, placed_attempts
from coord._records.job_items import ANNOUNCED
from coord._records.job_pause import Pause, is_pause_path, last_pauses, marks_prefix, paused_job, read_pause
from coord._records.job_state import JobHolder, StoredRun, exclusive_holders, job_state, latest_run, read_run, run_id
from coord._records.job_summary import INTERRUPTED, JobSummary
from coord._records.key_failures import KeyResult, key_results, latest_results, with_key_counts
from coord._records.schedule_summary import (
    declared_in,
    read_schedule,
    summarize_schedules,
    without_removed,
)
from coord._records.timetable import SCHEDULES, SERVING, UNSERVED, serving_owner
from coord._reporting.job_status import ActiveRun, JobStatus, item_status, with_states, workers_in
from coord.errors import CoordError

#: How often a job's records are read again if a run starts or ends while they are being read.
_REREADS_MAX = 5
#: A set lists the last attempt of this many items.
_SET_ATTEMPTS_MAX = 20


class Record(NamedTuple):
    run: StoredRun
    path: str
    value: Any


class JobRuns(NamedTuple):
    """The records of one job, ordered by config key, and the holder of its lock."""

    records: list[Record]
    holder: JobHolder | None
    #: The attempts of finished and interrupted runs that a `HistoryCache` has omitted from `records`.
    older: Sequence[PlacedAttempt] = ()
    #: The results of the keys that it has omitted.
    older_keys: Sequence[KeyResult] = ()

    def last(self) -> StoredRun | None:
        return latest_run([record.run for record in self.records]) if self.records else None

    def summary(self, name: str, now: float) -> JobSummary | None:
        """Return the state of the job, or None if it has neither a record nor a holder."""
        last = self.last()
        job = job_state(name, last, self.holder, now)
        if job is None or last is None or not last.has_identifier:
            return job
        results = latest_results([*key_results(record.run for record in self.records), *self.older_keys])
        return with_key_counts(job, results, lambda run: run.state(self.holder) == INTERRUPTED, now)

    def attempts(self) -> list[Attempt]:
        """Return the attempts, the newest first."""
        states = self.states()
        return [
            attempt._replace(state=states.get(attempt.key, INTERRUPTED)) if attempt.state == RUNNING else attempt
            for _, attempt in newest_first([*placed_attempts(self.records), *self.older])
        ]

    def active(self, name: str) -> list[ActiveRun]:
        """Return the runs in progress, the oldest first."""
        if self.holder is None:
            return []
        keys = {key_job(name, one.run.summary.key): one.run.summary.key for one in self.records if one.run.has_own_lock}
        holders = sorted(exclusive_holders(name, self.holder).items(), key=lambda item: item[1].revision)
        return [
            ActiveRun(
                run_id(lock, holder), holder.owner, None if lock == name else keys.get(lock, parse_job(lock).part)
            )
            for lock, holder in holders
        ]

    def states(self) -> dict[str, str]:
        """Return the state of each record's latest attempt, by period key."""
        runs = [record.run for record in self.records]
        latest = max(runs, key=attrgetter("order"), default=None)
        return {run.summary.key: run.state(self.holder, is_latest=run is latest) for run in runs}


def list_jobs(store: JobSource, only: str | None = None, *, whole: bool = False) -> dict[str, JobStatus]:
    """Return the status of all jobs, or of the job `only`, by name. The keys are not read at a single revision.

    Unless `whole` is set, the attempts come from `JobSource.recent_records`. A set is listed without its items.
    """
    return statuses_of(store, only, runs_of(store, only, whole=whole))


def statuses_of(store: JobSource, only: str | None, runs: dict[str, JobRuns]) -> dict[str, JobStatus]:
    """Like `list_jobs`, given the result of `runs_of` or `with_holders`."""
    overview = overview_of(store, only, runs)
    serving = list(store.items(SERVING))
    now = store.now()
    announced = {one for _, value in serving for one in declared_in(value) if one.endswith(ANNOUNCED)}
    sets = dict(overview.sets)
    for name in (one.removesuffix(ANNOUNCED) for one in announced):
        if name not in sets and only in (None, name):
            sets[name] = set_summary.summarize_set(name, [], {}, {}, now)
    jobs = {job.name: JobStatus(summary=job) for job in overview.jobs}
    for name in jobs.keys() - sets.keys():
        jobs[name].attempts, jobs[name].active = runs[name].attempts(), runs[name].active(name)
    pauses = set_summary.without_parts(
        pauses_of(store, only)
    )  # unlike `overview_of`, this raises if they cannot be read
    unserved = [
        (path, [one for one in declared_in(value) if only in (None, one)]) for path, value in store.items(UNSERVED)
    ]
    jobs = with_states(jobs, pauses, overview.schedules, serving, now, sets.values(), unserved)
    for name, summary in sets.items():
        started = (item.run for item in summary.items.values() if item.run)
        latest = nlargest(_SET_ATTEMPTS_MAX, started, key=attrgetter("began"))
        jobs[name].attempts = [attempt for run in latest for attempt in runs[run.name].attempts()[:1]]
        for item in jobs[name].items.keys() & runs.keys():
            jobs[name].items[item].attempts = runs[item].attempts()
            jobs[name].items[item].active = runs[item].active(item)
    return jobs


def find_job(store: JobSource, name: str, *, whole: bool = False) -> JobStatus:
    """Return the status of one job. Raises CoordError with similar names if the job is unknown."""
    if item_of(name):
        return _find_item(store, name)
    if (job := list_jobs(store, name, whole=whole).get(name)) is not None:
        return job
    names = list(list_jobs(store))
    similar = [*dict.fromkeys([*get_close_matches(name, names), *(other for other in names if name in other)])][:5]
    advice = f"Similar names: {', '.join(similar)}." if similar else "`coord job ls` lists the jobs."
    raise CoordError(f"There is no job {name!r} with a schedule or a recorded run. {advice}")


def _find_item(store: JobSource, name: str) -> JobStatus:
    parent = find_job(store, set_of(name))
    if parent.set is None:
        raise CoordError(f"Job {set_of(name)!r} is not a schedule set, so it has no items. Omit --item.")
    if (item := parent.set.items.get(name)) is None:
        raise CoordError(f"Schedule set {set_of(name)!r} has no item {item_of(name)!r}.")
    job = item_status(parent, item)
    job.pause = parent.pause if parent.state == PAUSED else next(iter(pauses_of(store, name)), None)
    if runs := runs_of(store, name).get(name):
        job.attempts = runs.attempts()
    return job


def _is_selected(name: str, only: str | None) -> bool:
    """Return whether the job `name` is `only`, or is an item of that set. None selects all jobs."""
    return only in (None, name) or only == set_of(name)


def entries_of(store: JobSource, prefix: str, name: str) -> list[Entry]:
    """Return the entries under `prefix` that belong to the job `name`."""

    def is_own(path: str) -> bool:
        # The prefix also matches the keys of a job such as NAME/part.
        return paused_job(path) == name if is_pause_path(path) else path.rpartition("/")[0] == prefix + name

    return [entry for entry in store.entries(f"{prefix}{name}/") if is_own(entry.key)]


def records_of(store: JobSource, only: str | None, *, whole: bool = False) -> dict[str, list[Record]]:
    """Return the records of all jobs, or of the job `only`, by job name."""
    records = defaultdict(list)
    prefix = RECORDS if only is None else f"{RECORDS}{only}/"
    for entry in store.entries(prefix) if whole else store.recent_records(prefix):
        run = read_run(entry.key, entry.value, entry.revision, entry.created, entry.version)
        if run is not None and _is_selected(run.summary.name, only):
            records[run.summary.name].append(Record(run, entry.key, entry.value))
    return dict(records)


def runs_of(
    store: JobSource, only: str | None, rereads: int = _REREADS_MAX, *, whole: bool = False
) -> dict[str, JobRuns]:
    """Return the records and the lock's holder of all jobs, or of the job `only`, by job name."""
    recorded = {name: JobRuns(records, None) for name, records in records_of(store, only, whole=whole).items()}
    return with_holders(store, only, recorded, rereads, whole=whole)


def with_holders(
    store: JobSource,
    only: str | None,
    recorded: dict[str, JobRuns],
    rereads: int = _REREADS_MAX,
    *,
    whole: bool = False,
) -> dict[str, JobRuns]:
    """Add the holders to records that have just been read. A job whose run has ended since then is read again."""
    jobs = dict(recorded)
    for name, holder in _holders_of(store, only, recorded).items():
        jobs[name] = jobs.get(name, JobRuns([], None))._replace(holder=holder)
    for name, runs in list(jobs.items()) if rereads and recorded else ():
        runs.records[:] = [_settled(store, record, runs.holder) for record in runs.records]
        last = max(runs.records, key=lambda record: record.run.order, default=None)
        if last and last.run.state(runs.holder) == INTERRUPTED and store.read(last.path, False)[1] != last.run.revision:
            del jobs[name]
            jobs |= runs_of(store, name, rereads - 1, whole=whole)
    return jobs


def _holders_of(store: JobSource, only: str | None, recorded: Iterable[str]) -> dict[str, JobHolder]:
    if only is None:
        return store.holders()
    if any(name != only for name in recorded):  # the items of a set
        return {name: holder for name, holder in store.holders(only).items() if set_of(name) == only}
    return {only: holder} if (holder := store.holder(only)) else {}


def _settled(store: JobSource, record: Record, holder: JobHolder | None) -> Record:
    """Read the record of a parallel run again if it seems interrupted, because the run may have ended just now."""
    if not record.run.has_own_lock or record.run.state(holder) != INTERRUPTED:
        return record
    value, revision = store.read(record.path, False)
    run = read_run(record.path, value, revision, record.run.created)
    return record if run is None else Record(run, record.path, value)


def pauses_of(store: JobSource, name: str | None) -> list[Pause]:
    items, host = store.items(RETRY_DELAYS if name is None else marks_prefix(name)), store.host
    pauses = last_pauses(read_pause(path, value, host) for path, value in items)
    return [pause for pause in pauses.values() if _is_selected(pause.name, name)]


def overview_of(store: JobSource, name: str | None, runs: dict[str, JobRuns]) -> set_summary.Overview:
    """Read the schedule and the pause of the job or set `name`, or of all jobs. `runs` is the result of `runs_of`."""
    items = store.items(SCHEDULES if name is None else f"{SCHEDULES}{name}/")
    stored = [one for item in items if (one := read_schedule(*item)) is not None and _is_selected(one.name, name)]
    try:
        pauses, serving = pauses_of(store, name), [value for _, value in store.items(SERVING)]
    except store.errors as error:  # a client's key may lack the permission for these prefixes
        store.warn(f"Paused and replaced schedules may be shown as overdue: {error}")
        pauses, serving = [], []
    now = store.now()
    stored = without_removed(stored, serving, now)
    if name is not None and any(one.name != name for one in stored):
        slots = slots_job(name)
        runs = runs | {slots: JobRuns([], store.holders(slots).get(slots))}
    jobs = [job for one, its in runs.items() if (job := its.summary(one, now))]
    schedules = summarize_schedules(set_summary.without_parts(stored), jobs, now, pauses, serving)
    return set_summary.fold(jobs, schedules, pauses, set_summary.summarize_sets(stored, jobs, pauses, now), now)


def serving_workers(store: JobSource, without: str = "") -> dict[str, list[str]]:
    """Return the live workers that serve each schedule, by job name, except the session owner `without`."""
    return workers_in(item for item in store.items(SERVING) if serving_owner(item[0]) != without)
