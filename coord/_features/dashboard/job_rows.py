"""Formats jobs for `jobs.json` and `job.json`."""

from __future__ import annotations

from contextlib import suppress
from typing import Any

from coord._consensus.wire.timetable import Timetable
from coord._features.jobs.attempts import Attempt
from coord._features.jobs.listing import JobStatus
from coord._features.jobs.records import DONE, PAUSED, RUNNING
from coord.errors import ConfigurationError

#: The states of a job, worst first.
STATES = "failing", "unserved", "overdue", PAUSED, RUNNING, "scheduled", "idle"


def state_of(job: JobStatus) -> str:
    """Return the state that `coord job ls` shows, or "unserved" for a waiting schedule that has no live worker."""
    return "unserved" if job.state in ("overdue", "scheduled") and not job.workers else job.state


def last_error(job: JobStatus) -> str:
    """Return the first line of the error of the job's last finished attempt, or "" if that attempt succeeded."""
    last = next((attempt for attempt in job.attempts if attempt.state != RUNNING), None)
    return "" if last is None or last.state == DONE else first_line(last.error) or "its worker died or lost the lock"


def retry_time(job: JobStatus, now: float) -> float | None:
    """Return the Unix time at which a failing schedule's retry delay ends, or None if it is not waiting for that."""
    if job.state != "failing" or job.schedule is None or not job.workers or not job.attempts:
        return None
    last = job.attempts[0]
    if last.retry_at is None or is_extra_run(job):
        return None
    return last.retry_at if now < last.retry_at < (next_due(job, now) or 0.0) else None


def is_extra_run(job: JobStatus) -> bool:
    """Return whether the latest attempt was a manual run that the schedule does not need, and so does not retry."""
    return job.schedule is not None and not job.schedule.overdue and bool(job.attempts[0].triggered_by)


def is_given_up(job: JobStatus) -> bool:
    """Return whether the job's latest attempt was unsuccessful, and the last that its `attempts` option allows."""
    return job.state == "failing" and any(attempt.is_last for attempt in job.attempts[:1])


def job_row(name: str, job: JobStatus, now: float) -> dict[str, Any]:
    schedule, pause = job.schedule, job.pause if job.state == PAUSED else None
    when = schedule and (
        f"{schedule.when} ({schedule.tz})" if isinstance(schedule.when, str) else f"every {schedule.when:.12g} s"
    )
    return {
        "name": name,
        "state": state_of(job),
        "schedule": when,
        "next": next_due(job, now),
        "retry_at": retry_time(job, now),
        "given_up": is_given_up(job),
        "overdue": schedule.overdue if schedule else 0.0,
        "pause": pause and {"by": pause.by, "reason": pause.reason, "since": pause.since, "until": pause.ends},
        "workers": len(job.workers),
        "running_on": job.summary.by if job.summary and job.summary.state == RUNNING else None,
        "error": last_error(job),
        "runs": [_run(attempt, now) for attempt in reversed(job.attempts)],
    }


def attempt_row(attempt: Attempt, now: float, tracebacks: bool) -> dict[str, Any]:
    return {
        **_run(attempt, now),
        "key": attempt.key,
        "number": attempt.number,
        "by": attempt.worker,
        "triggered_by": attempt.triggered_by,
        "error": attempt.error if tracebacks else first_line(attempt.error),
        "traceback": (tracebacks and attempt.traceback) or None,
    }


def _run(attempt: Attempt, now: float) -> dict[str, Any]:
    ended = now if attempt.state == RUNNING else attempt.ended
    seconds = None if ended is None else round(max(0.0, ended - attempt.began), 3)
    return {"state": attempt.state, "started": round(attempt.began, 3), "seconds": seconds}


def next_due(job: JobStatus, now: float) -> float | None:
    """Return the next due time, or the missed one if the job is overdue. Return None if it is paused or unscheduled."""
    if job.schedule is None or job.state == PAUSED:
        return None
    # The stored due time advances only when a run succeeds.
    if job.state in (RUNNING, "failing"):
        with suppress(ConfigurationError):  # this machine may lack the time zone
            return Timetable(job.schedule.when, job.schedule.tz).after(now) or job.schedule.next
    return job.schedule.next


def first_line(text: str) -> str:
    return text.strip().partition("\n")[0]
