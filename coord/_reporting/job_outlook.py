"""Derives what happens next to a job or an item: a retry, its next due time, or nothing without an operator."""

import math
from contextlib import suppress
from typing import NamedTuple

from coord._records.job_record import RUNNING
from coord._records.job_summary import INTERRUPTED, PAUSED
from coord._records.timetable import Timetable, is_due_key, period_key
from coord._reporting.job_status import JobStatus
from coord.errors import ConfigurationError

NO_ATTEMPTS = "no attempt is left"
_NO_GRACE = "its grace period leaves no time"


class Abandoned(NamedTuple):
    """An unsuccessful or missed run that no worker will start by itself."""

    key: str
    #: Follows the word "because".
    reason: str


def abandoned_run(job: JobStatus, now: float) -> Abandoned | None:
    """Return the run that makes the job failing or overdue, if it is known that this run will not start again."""
    if job.set is not None or (job.summary is not None and job.summary.state == RUNNING):
        return None
    if job.state == "overdue" and job.item is not None and job.item.grace_end <= now:
        return Abandoned(period_key(job.item.next), _NO_GRACE)
    last = job.attempts[0] if job.attempts else job.summary
    if job.state == "failing" and last is not None and (reason := _why_not_retried(job, last.key, now)):
        return Abandoned(last.key, reason)
    return None


def _why_not_retried(job: JobStatus, key: str, now: float) -> str:
    if is_given_up(job):
        return NO_ATTEMPTS
    if job.schedule is None:
        return ""
    awaited = period_key(job.schedule.next)
    last = job.attempts[0] if job.attempts else None
    if key != awaited:
        if last is not None and last.triggered_by and not job.schedule.overdue:
            return "the run was manual"
        # Without the attempt, a manual run looks the same as one whose due time was replaced.
        if last is not None and (key < awaited or is_single_run(job)):
            return "the schedule has moved to another due time"
    if last is not None and last.grace_end is not None and last.grace_end < max(now, last.retry_at or now):
        return _NO_GRACE
    return ""


def is_single_run(job: JobStatus) -> bool:
    return job.item is not None and is_due_key(job.item.when)


def is_given_up(job: JobStatus) -> bool:
    """Return whether the job's latest attempt was unsuccessful, and the last that its `attempts` option allows."""
    if job.state != "failing" or job.set is not None or job.keys is not None:
        return False
    return any(attempt.is_last and attempt.state != RUNNING for attempt in job.attempts[:1])


def retry_time(job: JobStatus, now: float) -> float | None:
    """Return the Unix time at which a failing schedule's retry delay ends, or None if it is not waiting for that.

    An interrupted run is repeated as soon as its lock is free, so its time is `now` unless a delay applies.
    """
    if job.set is not None:
        first = min(filter(None, (retry_time(item, now) for item in job.items.values())), default=None)
        return first if first is not None and first <= (next_due(job, now) or 0.0) else None
    if job.state != "failing" or job.schedule is None or not job.workers or not job.attempts:
        return None
    last = job.attempts[0]
    if abandoned_run(job, now):
        return None
    if last.state == INTERRUPTED and job.schedule.next <= now and (last.retry_at or now) <= now:
        return now
    if (retry_at := last.retry_at) is None:
        return None
    # A single run that was triggered early is retried at its own time.
    retry_at = max(retry_at, job.schedule.next)
    end = math.inf if is_single_run(job) else next_due(job, now) or 0.0
    return retry_at if now < retry_at < end else None


def next_due(job: JobStatus, now: float) -> float | None:
    """Return the next due time, or the missed one if the job is overdue. Return None if it is paused or has none."""
    if job.schedule is None or job.state == PAUSED:
        return None
    if job.set is not None:
        unlisted = (one for name, one in job.set.items.items() if name not in job.items and one.state != PAUSED)
        # The stored due time of a failing item usually remains in the past.
        dues = [one.schedule.next for one in unlisted if one.state != "failing" or one.schedule.next > now]
        dues += filter(None, (next_due(item, now) for item in job.items.values()))
        is_cut = job.set.counts["failing"] > len(job.set.troubled)
        return min(dues, default=job.schedule.next if is_cut else None)
    abandoned = abandoned_run(job, now)
    if is_single_run(job):
        is_over = abandoned is not None and abandoned.key == job.schedule.when
        return None if is_over else retry_time(job, now) or job.schedule.next
    # The stored due time advances only when a run succeeds.
    if abandoned or job.state in (RUNNING, "failing"):
        with suppress(ConfigurationError):  # this machine may lack the time zone
            return Timetable(job.schedule.when, job.schedule.tz).after(now) or job.schedule.next
    return job.schedule.next
