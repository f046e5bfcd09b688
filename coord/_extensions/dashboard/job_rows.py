"""Formats jobs for `jobs.json` and `job.json`."""

from typing import Any

from coord._consensus.names import item_of
from coord._extensions.jobs.records import PAUSED, RUNNING
from coord._extensions.jobs.successes import due_of
from coord._records.job_attempts import Attempt, known_end
from coord._records.set_summary import COUNTED, SetSummary
from coord._records.timetable import period_key
from coord._reporting.job_outlook import abandoned_run, is_given_up, is_single_run, next_due, retry_time
from coord._reporting.job_status import JobStatus, last_error, state_of
from coord._text.strings import first_line

#: The states of a job, worst first.
STATES = "failing", "unserved", "overdue", PAUSED, RUNNING, "waiting", "scheduled", "idle"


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
        **_no_retry(job, now),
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


def item_row(name: str, job: JobStatus) -> dict[str, Any]:
    """Format an item of a set. Its due time is that of the failed or running attempt, if it has such an attempt."""
    assert job.item is not None
    run = job.summary
    attempted = due_of(run.key) if run and (run.failures or run.state == RUNNING) else None
    due = job.item.next if attempted is None else attempted
    # A recurring item that is merely late runs for its latest due time, which only a worker can compute.
    is_exact = attempted is not None or is_single_run(job) or abandoned_run(job, job.as_of)
    return {
        "item": item_of(name),
        "state": job.state,
        "due": due,
        "key": period_key(due) if is_exact else None,
        "next": next_due(job, job.as_of),
        "retry_at": retry_time(job, job.as_of),
        **_no_retry(job, job.as_of),
        "failures": run.failures if run else 0,
        "running_on": run.by if run and run.state == RUNNING else None,
        "error": last_error(job) if run and run.state != RUNNING else "",
    }


def job_details(job: JobStatus, now: float, tracebacks: bool) -> dict[str, Any]:
    """Return the fields that `job.json` has in addition to those of `job_row`."""
    details = {"attempts": [attempt_row(attempt, now, tracebacks) for attempt in job.attempts], **_active(job)}
    if job.set is not None:
        details["items"] = [
            item_row(name, item)
            | {"traceback": item.attempts[0].traceback if tracebacks and item.attempts else None, **_active(item)}
            for name, item in job.items.items()
        ]
    return details


def _active(job: JobStatus) -> dict[str, list[dict[str, Any]]]:
    return {"active": [run._asdict() for run in job.active]} if job.active else {}


def _no_retry(job: JobStatus, now: float) -> dict[str, str]:
    return {"no_retry": run.reason} if (run := abandoned_run(job, now)) else {}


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
    ended = now if attempt.state == RUNNING else known_end(attempt)
    seconds = None if ended is None else round(max(0.0, ended - attempt.began), 3)
    return {"state": attempt.state, "started": round(attempt.began, 3), "seconds": seconds}
