"""Formats jobs for `jobs.json` and `job.json`."""

from __future__ import annotations

from contextlib import suppress
from typing import Any

from coord._features.jobs.records import PAUSED, RUNNING
from coord._platform.strings import first_line
from coord._records.job_attempts import Attempt
from coord._records.names import item_of
from coord._records.set_summary import COUNTED, TROUBLED_MAX, SetSummary
from coord._records.timetable import Timetable
from coord._reporting.job_status import JobStatus, last_error, state_of
from coord.errors import ConfigurationError

#: The states of a job, worst first.
STATES = "failing", "unserved", "overdue", PAUSED, RUNNING, "waiting", "scheduled", "idle"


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
    return job.schedule is not None and not job.schedule.overdue and any(one.triggered_by for one in job.attempts[:1])


def is_given_up(job: JobStatus) -> bool:
    """Return whether the job's latest attempt was unsuccessful, and the last that its `attempts` option allows."""
    return job.state == "failing" and job.keys is None and any(attempt.is_last for attempt in job.attempts[:1])


def job_row(name: str, job: JobStatus, now: float) -> dict[str, Any]:
    schedule, pause = job.schedule, job.pause if job.state == PAUSED else None
    when = schedule and (
        f"{schedule.when} ({schedule.tz})" if isinstance(schedule.when, str) else f"every {schedule.when:.12g} s"
    )
    return {
        "name": name,
        "state": state_of(job),
        "schedule": counts_text(job.set) if job.set else when,
        "next": next_due(job, now),
        "retry_at": retry_time(job, now),
        "given_up": is_given_up(job),
        "overdue": schedule.overdue if schedule else 0.0,
        "pause": pause and {"by": pause.by, "reason": pause.reason, "since": pause.since, "until": pause.ends},
        "workers": len(job.workers),
        "running_on": job.summary.by if job.summary and job.summary.state == RUNNING and not job.set else None,
        "error": last_error(job),
        "runs": [_run(attempt, now) for attempt in reversed(job.attempts)],
        **({"set": job.set.counts} if job.set else {}),
        **({"keys": job.keys.as_json()} if job.keys else {}),
    }


def counts_text(summary: SetSummary) -> str:
    """Return a text such as "500 items, 2 failing, 10 running"."""
    counts = summary.counts
    return ", ".join([summary.size, *(f"{counts[state]} {state}" for state in COUNTED if counts[state])])


def item_rows(summary: SetSummary) -> list[dict[str, Any]]:
    """Return a bounded list of a set's failing and overdue items, followed by running ones, which may be the cause."""
    running = [item for item in summary.items.values() if item.run and item.run.state == RUNNING]
    running.sort(key=lambda item: item.run.began if item.run else 0.0)
    return [
        {
            "item": item_of(schedule.name),
            "state": state,
            "due": schedule.next,
            "failures": run.failures if run else 0,
            "running_on": run.by if run and run.state == RUNNING else None,
            "error": first_line(run.error) if run else "",
        }
        for schedule, run, state, _ in dict.fromkeys(summary.troubled + running[:TROUBLED_MAX])
    ]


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
    if job.state in (RUNNING, "failing") and job.set is None:
        with suppress(ConfigurationError):  # this machine may lack the time zone
            return Timetable(job.schedule.when, job.schedule.tz).after(now) or job.schedule.next
    return job.schedule.next
