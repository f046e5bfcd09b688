"""Formats jobs and their attempts for `coord job`. Times are shown in this machine's time zone."""

import math
from collections.abc import Iterator
from typing import Any

from coord._consensus.names import item_of, set_of
from coord._extensions.dashboard.job_rows import counts_text, item_row
from coord._extensions.jobs.records import DONE, PAUSED, RUNNING
from coord._platform.clock import timestamp
from coord._records.job_attempts import Attempt, known_end
from coord._records.job_pause import Pause
from coord._records.job_trigger import run_command
from coord._records.set_summary import SetSummary
from coord._records.timetable import is_due_key
from coord._reporting.job_outlook import NO_ATTEMPTS, abandoned_run, is_single_run, next_due, retry_time
from coord._reporting.job_status import JobStatus
from coord.cli.output import RED, YELLOW, table, zoned_time

#: `coord job show` prints this many of the latest attempts, and this many of the latest unsuccessful ones.
_ATTEMPTS_SHOWN = 5
_COLOURS = {PAUSED: YELLOW, "failing": RED, "overdue": RED, "unserved": RED}


def title(name: str) -> str:
    return f"{set_of(name)} item {item_of(name)!r}" if item_of(name) else name


def _state(job: JobStatus) -> str:
    return "unserved" if job.is_only_declared else job.state


def as_json(name: str, job: JobStatus, attempts_max: int | None = None) -> dict[str, Any]:
    return {
        "name": name,
        "state": _state(job),
        "schedule": job.schedule and job.schedule._asdict(),
        "pause": job.pause and job.pause.as_json(),
        "workers": job.workers,
        "attempts": [attempt._asdict() for attempt in job.attempts[:attempts_max]],
        **({"set": job.set.counts} if job.set else {}),
        **({"keys": job.keys.as_json()} if job.keys else {}),
    }


def job_table(jobs: dict[str, JobStatus]) -> list[str]:
    rows, now = [], timestamp()
    retries = {name: f"in {math.ceil(at - now)} s" for name, job in jobs.items() if (at := retry_time(job, now))}
    for name, job in jobs.items():
        last = next(([_result(one), zoned_time(one.began), _took(one)] for one in job.attempts), ["-"] * 3)
        workers = str(len(job.workers)) if job.schedule or job.set or job.declared_by else "-"
        schedule = [_next_due(job) if job.schedule else "-", workers]
        rows.append([name, _state(job), *last, *schedule, *([retries.get(name, "-")] if retries else [])])
    header = "NAME", "STATE", "RESULT", "STARTED", "TOOK", "NEXT", "WORKERS", *(["RETRY"] if retries else [])
    if any(job.set for job in jobs.values()):
        header = *header, "ITEMS"
        for row, job in zip(rows, jobs.values(), strict=True):
            row.append(counts_text(job.set) if job.set else "-")
    if any(job.keys and job.keys.failed for job in jobs.values()):
        header = *header, "KEYS"
        for row, job in zip(rows, jobs.values(), strict=True):
            row.append(str(job.keys or "-"))
    return table(header, rows, frozenset(("TOOK", "WORKERS")), lambda row: _COLOURS.get(row[1], ""))


def job_lines(name: str, job: JobStatus) -> Iterator[str]:
    yield f"job:       {title(name)}"
    yield f"state:     {_state(job)}"
    if (run := job.summary) is not None and run.state == RUNNING and not run.key and job.set is None:
        yield f"running:   in {run.by} since {zoned_time(run.began)}, without a record"
    if (pause := job.pause) is not None:
        yield f"paused:    by {pause.by}, from {zoned_time(pause.since)} until {pause_end(pause)}"
        yield from [f"reason:    {pause.reason}"] if pause.reason else []
        yield from [f"resumed:   by {pause.resumed_by}"] if pause.resumed_by else []
    if job.set is not None:
        yield from _set_lines(job, job.set)
        return
    if (schedule := job.schedule) is not None:
        when = f"{schedule.when} ({schedule.tz})" if isinstance(schedule.when, str) else f"every {schedule.when} s"
        yield f"schedule:  {when}"
        yield f"next:      {_next_due(job)}"
        yield f"workers:   {', '.join(job.workers) or 'none'}"
    if job.keys is not None:
        yield f"keys:      {job.keys}"
        yield "retry:     only if the application calls the job with the same key"
    else:
        yield from _retry_lines(name, job)
    failed = [attempt for attempt in job.attempts if attempt.state not in (DONE, RUNNING)]
    for attempt in dict.fromkeys(job.attempts[:_ATTEMPTS_SHOWN] + failed[:_ATTEMPTS_SHOWN]):
        yield ""
        yield from attempt_lines(attempt)


def _retry_lines(name: str, job: JobStatus) -> Iterator[str]:
    if run := abandoned_run(job, timestamp()):
        yield "retry:     " + (run.reason if run.reason == NO_ATTEMPTS else f"none, because {run.reason}")
        if job.schedule is not None and is_due_key(run.key):
            yield f"to run it: {run_command(name, run.key)}"
    elif job.state == "failing" and job.attempts and (at := retry_time(job, timestamp()) or job.attempts[0].retry_at):
        end = "the period ends" if job.schedule is None else "the next due time comes"
        condition = "" if is_single_run(job) else f", unless {end} first"
        yield f"retry:     not before {zoned_time(at)}{condition}"


def _set_lines(job: JobStatus, summary: SetSummary) -> Iterator[str]:
    yield f"set:       {counts_text(summary)}"
    yield f"next:      {_next_due(job) if job.schedule else '-'}"
    yield f"workers:   {', '.join(job.workers) or 'none'}"
    if not job.items:
        return
    yield ""
    for name, item in job.items.items():
        row = item_row(name, item)
        worker = f", in progress in {row['running_on']}" if row["running_on"] else ""
        error = row["error"] and f": {row['error']}"
        yield f"item {row['item']!r}, due {zoned_time(row['due'])}: {row['state']}{worker}{error}"
        yield from (f"  {line}" for line in _retry_lines(name, item))
    if len(summary.troubled) < summary.counts["failing"] + summary.counts["overdue"]:
        yield "Further items are failing or overdue."
    yield "Pass --item ITEM to see the attempts of an item."


def attempt_lines(attempt: Attempt) -> Iterator[str]:
    yield f"{attempt.key}, attempt {attempt.number}: {_result(attempt)}" + (attempt.error and f": {attempt.error}")
    asked = attempt.triggered_by and f", triggered by {attempt.triggered_by}"
    yield f"  worker {attempt.worker}, started {zoned_time(attempt.began)}, duration {_took(attempt)}{asked}"
    yield from (f"  {line}" for line in attempt.traceback.splitlines())


def pause_end(pause: Pause) -> str:
    return "it is resumed" if pause.ends is None else zoned_time(pause.ends)


def _next_due(job: JobStatus) -> str:
    due = next_due(job, timestamp())
    if due is not None:
        return zoned_time(due)
    return "after the pause" if job.state == PAUSED or (job.set and job.set.counts[PAUSED]) else "none"


def _result(attempt: Attempt) -> str:
    return "succeeded" if attempt.state == DONE else attempt.state


def _took(attempt: Attempt) -> str:
    ended = timestamp() if attempt.state == RUNNING else known_end(attempt)
    return "-" if ended is None else f"{max(0.0, ended - attempt.began):.1f}s"
