"""Collects everything that the group knows about each job."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterator
from dataclasses import dataclass, field
from difflib import get_close_matches
from operator import attrgetter
from typing import Any

from coord._consensus.wire.job_pause import Pause, read_pause
from coord._consensus.wire.job_summary import FAILED, INTERRUPTED, JobSummary, record_path, summarize
from coord._consensus.wire.owner_names import shown
from coord._consensus.wire.schedule_summary import (
    ScheduleSummary,
    StoredSchedule,
    declared_in,
    read_schedule,
    summarize_schedules,
)
from coord._consensus.wire.timetable import SCHEDULES, SERVING, serving_owner
from coord._features.jobs.attempts import Attempt, attempts_in
from coord._features.jobs.records import PAUSED, RECORDS, RETRY_DELAYS, RUNNING
from coord._features.jobs.store import JobStore
from coord.errors import CoordError

#: A schedule is shown as overdue only after this many seconds, because every run starts slightly after its due time.
LATE_SECONDS = 5


@dataclass(slots=True)
class JobStatus:
    #: "paused", "running", "failing", "overdue", "scheduled" or "idle": the first that applies.
    state: str = "idle"
    schedule: ScheduleSummary | None = None
    #: The last pause, which may be over.
    pause: Pause | None = None
    #: The live workers that serve the schedule.
    workers: list[str] = field(default_factory=list)
    #: The newest first.
    attempts: list[Attempt] = field(default_factory=list)


def list_jobs(store: JobStore, only: str | None = None) -> dict[str, JobStatus]:
    """Return the status of all jobs, or of the job `only`, by name. The keys are not read at a single revision."""
    jobs: dict[str, JobStatus] = defaultdict(JobStatus)
    runs: list[JobSummary] = []
    for path, record in items_of(store, RECORDS, only):
        if (run := summarize(path, record)) is not None:
            runs.append(run)
            jobs[run.name].attempts += attempts_in(path, record)
    for pause in pauses_of(store, only):
        jobs[pause.name].pause = pause
    for schedule in schedules_of(store, only, runs):
        jobs[schedule.name].schedule = schedule
    workers = serving_workers(store)
    for name, job in jobs.items():
        job.workers = workers.get(name, [])
        job.attempts.sort(key=attrgetter("began"), reverse=True)
        job.attempts = [
            attempt._replace(state=INTERRUPTED)
            if attempt.state == RUNNING and (place or is_interrupted(store, name, attempt))
            else attempt
            for place, attempt in enumerate(job.attempts)
        ]
        job.state = _state(job, store.now())
    return dict(sorted(jobs.items()))


def find_job(store: JobStore, name: str) -> JobStatus:
    """Return the status of one job. Raises CoordError with similar names if the job is unknown."""
    if (job := list_jobs(store, name).get(name)) is not None:
        return job
    names = list(list_jobs(store))
    similar = [*dict.fromkeys([*get_close_matches(name, names), *(other for other in names if name in other)])][:5]
    advice = f"Similar names: {', '.join(similar)}." if similar else "`coord job ls` lists the jobs."
    raise CoordError(f"There is no job {name!r} with a schedule or a recorded run. {advice}")


def items_of(store: JobStore, prefix: str, name: str | None) -> Iterator[tuple[str, Any]]:
    """Yield the keys and values under `prefix` that belong to the job `name`, or to all jobs if `name` is None."""
    for path, value in store.items(prefix if name is None else f"{prefix}{name}/"):
        # The prefix also matches the keys of a job such as NAME/part.
        if name is None or path.rpartition("/")[0] == prefix + name:
            yield path, value


def pauses_of(store: JobStore, name: str | None) -> list[Pause]:
    found = (read_pause(*item) for item in store.items(RETRY_DELAYS if name is None else f"{RETRY_DELAYS}{name}/"))
    return [pause for pause in found if pause is not None and name in (None, pause.name)]


def schedules_of(store: JobStore, name: str | None, runs: list[JobSummary]) -> list[ScheduleSummary]:
    """Return the current schedule of the job `name`, or of all jobs. `runs` are their records."""
    stored: list[StoredSchedule | None] = [read_schedule(*item) for item in items_of(store, SCHEDULES, name)]
    try:
        pauses, serving = pauses_of(store, name), [value for _, value in store.items(SERVING)]
    except store.errors as error:  # a permission that earlier releases did not need
        store.warn(f"Paused and replaced schedules may be shown as overdue: {error}")
        pauses, serving = [], []
    return summarize_schedules(stored, sorted(runs, key=attrgetter("began")), store.now(), pauses, serving)


def serving_workers(store: JobStore, without: str = "") -> dict[str, list[str]]:
    """Return the live workers that serve each schedule, by job name, except the session owner `without`.

    Workers of 0.2.0 do not announce their schedules.
    """
    workers = defaultdict(list)
    for path, value in store.items(SERVING):
        for definition in declared_in(value) if serving_owner(path) != without else ():
            workers[definition.rpartition("/")[0]].append(shown(path.removeprefix(SERVING)))
    return dict(workers)


def is_interrupted(store: JobStore, name: str, attempt: Attempt) -> bool:
    """Return whether an attempt that was read as running has lost its worker."""
    if store.holder(name) is not None:
        return False
    # A run that ends normally updates its record before it releases the lock, so read the record second.
    path = record_path(name, attempt.key)
    return attempt in attempts_in(path, store.read(path, False)[0])


def _state(job: JobStatus, now: float) -> str:
    last = job.attempts[0].state if job.attempts else None
    if job.pause is not None and job.pause.is_active(now):
        return PAUSED
    if last in (RUNNING, FAILED, INTERRUPTED):
        return RUNNING if last == RUNNING else "failing"
    if job.schedule is None:
        return "idle"
    return "overdue" if job.schedule.overdue > LATE_SECONDS else "scheduled"
