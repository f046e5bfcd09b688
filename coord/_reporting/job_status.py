"""Derives the status of each job from its summaries, whichever reader has collected them."""

from collections import defaultdict
from collections.abc import Iterable
from dataclasses import dataclass, field
from typing import NamedTuple

from coord._consensus.wire.owner_names import shown
from coord._records import schedule_summary, set_summary
from coord._records.job_attempts import Attempt
from coord._records.job_pause import Pause
from coord._records.job_record import DONE, FAILED, RUNNING
from coord._records.job_summary import INTERRUPTED, PAUSED, JobSummary, KeyCounts
from coord._records.timetable import SERVING, UNSERVED, serving_owner, wait_limit
from coord._text.strings import first_line

#: A schedule is shown as overdue only after this many seconds, because every run starts slightly after its due time.
LATE_SECONDS = 5


class ActiveRun(NamedTuple):
    """A run that holds its lock. It may not have a record."""

    #: See `run_id`.
    id: str
    worker: str
    #: With `lock_per_key`, the run's key, or the digest of a long key that has no record. Otherwise None.
    key: str | None


@dataclass(slots=True)
class JobStatus:
    #: "paused", "running", "failing", "overdue", "scheduled" or "idle": the first that applies.
    #: A set or an item can also be "waiting", and is failing or overdue even while it is running.
    state: str = "idle"
    schedule: schedule_summary.ScheduleSummary | None = None
    #: The result of `job_state`.
    summary: JobSummary | None = None
    #: The last pause, which may be over.
    pause: Pause | None = None
    #: The live workers that serve the schedule.
    workers: list[str] = field(default_factory=list)
    #: The processes that declare the schedule or set, and have found that no process serves it.
    declared_by: list[str] = field(default_factory=list)
    #: The newest first.
    attempts: list[Attempt] = field(default_factory=list)
    #: Only for a schedule set. Its attempts are the latest ones of its items.
    set: set_summary.SetSummary | None = None
    #: By job name: some of a set's failing and overdue items, followed by running ones, which may be the cause.
    items: dict[str, JobStatus] = field(default_factory=dict)
    #: Only for an item of a set: its timetable.
    item: schedule_summary.StoredSchedule | None = None
    #: The time for which `state` was derived.
    as_of: float = field(default=0.0, compare=False)
    #: The oldest first. Only `coord._extensions.jobs.listing` sets this.
    active: list[ActiveRun] = field(default_factory=list, compare=False)

    @property
    def keys(self) -> KeyCounts | None:
        """The recent results, if the job's keys are identifiers."""
        return self.summary.keys if self.summary else None

    @property
    def is_only_declared(self) -> bool:
        """Whether a process declares the job as a schedule or set, but it has neither a worker nor a timetable."""
        return self.state == "idle" and bool(self.declared_by) and not self.workers


def with_states(
    known: dict[str, JobStatus],
    pauses: Iterable[Pause],
    schedules: Iterable[schedule_summary.ScheduleSummary],
    serving: Iterable[tuple[str, object]],
    now: float,
    sets: Iterable[set_summary.SetSummary] = (),
    unserved: Iterable[tuple[str, object]] = (),
) -> dict[str, JobStatus]:
    """Complete the status of the jobs that have runs, and add the others.

    `serving` and `unserved` have the items under SERVING and UNSERVED.
    """
    jobs = defaultdict(JobStatus, known)
    for pause in pauses:
        jobs[pause.name].pause = pause
    for schedule in schedules:
        jobs[schedule.name].schedule = schedule
    for summary in sets:
        jobs[summary.name].set = summary
    for path, value in unserved:
        for name in schedule_summary.declared_in(value):
            jobs[name].declared_by.append(shown(serving_owner(path, UNSERVED)))
    workers = workers_in(serving)
    for name, job in jobs.items():
        job.workers = workers.get(name, [])
        job.state = _state(job, now)
        job.as_of = now
        if job.set is not None:
            job.items = {one.schedule.name: item_status(job, one) for one in job.set.troubled + job.set.running}
    return dict(sorted(jobs.items()))


def item_status(parent: JobStatus, item: set_summary.ItemSummary) -> JobStatus:
    """Return the status of an item of the set `parent`, without its pause and its attempts."""
    now = parent.as_of
    (schedule,) = schedule_summary.summarize_schedules([item.schedule], filter(None, [item.run]), now)
    schedule = schedule._replace(overdue=max(0.0, now - item.deadline))
    return JobStatus(item.state, schedule, item.run, workers=parent.workers, item=item.schedule, as_of=now)


def workers_in(serving: Iterable[tuple[str, object]]) -> dict[str, list[str]]:
    workers = defaultdict(list)
    for path, value in serving:
        worker = shown(path.removeprefix(SERVING))
        for definition in schedule_summary.declared_in(value):
            workers[definition.rpartition("/")[0]].append(worker)
    return dict(workers)


def _state(job: JobStatus, now: float) -> str:
    last = job.summary and job.summary.state
    if job.pause is not None and job.pause.is_active(now):
        return PAUSED
    if job.set is not None:
        states = (state for state in ("failing", "overdue", RUNNING, "waiting") if job.set.counts[state])
        return next(states, "scheduled" if job.set.items else "idle")
    if job.keys is not None:
        return "failing" if job.keys.failing else RUNNING if last == RUNNING else "idle"
    if last in (RUNNING, FAILED, INTERRUPTED):
        return RUNNING if last == RUNNING else "failing"
    if job.schedule is None:
        return "idle"
    # Live workers postpone a run while they are busy with many others.
    turn = wait_limit(job.schedule.period or 0.0) if job.workers else 0.0
    return "overdue" if job.schedule.overdue > LATE_SECONDS + turn else "scheduled"


def state_of(job: JobStatus) -> str:
    """Return the job's state, or "unserved" for a waiting schedule that has no live worker."""
    is_waiting = job.is_only_declared or job.state in ("overdue", "waiting", "scheduled")
    return "unserved" if is_waiting and not job.workers else job.state


def last_error(job: JobStatus) -> str:
    """Return the first line of the error of the job's last finished attempt, or "" if that attempt succeeded."""
    last = next((attempt for attempt in job.attempts if attempt.state != RUNNING), None)
    return "" if last is None or last.state == DONE else first_line(last.error) or "its worker died or lost the lock"
