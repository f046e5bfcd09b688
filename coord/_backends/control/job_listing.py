"""Selects the jobs that `coord status` shows, in the format of the dashboard's rows."""

from collections.abc import Mapping
from heapq import nsmallest
from typing import Any, TypedDict

from coord._extensions.dashboard.job_cache import JOB_CACHE
from coord._extensions.dashboard.job_rows import STATES, job_row
from coord._features.calls.caller import Caller
from coord._reporting.job_status import JobStatus, state_of


class WorstJobs(TypedDict):
    jobs: list[dict[str, Any]]
    #: The number of all jobs, including those that are not listed.
    job_count: int


def worst_jobs(jobs: Mapping[str, JobStatus], now: float, limit: int) -> WorstJobs:
    """Return the rows of up to `limit` jobs, the worst state first. Each row has only the job's latest run."""
    names = nsmallest(limit, jobs, key=lambda name: (STATES.index(state_of(jobs[name])), name))
    rows = [job_row(name, jobs[name], now) for name in names]
    return {"jobs": [{**row, "runs": row["runs"][-1:]} for row in rows], "job_count": len(jobs)}


def cached_worst_jobs(caller: Caller, limit: int) -> WorstJobs | None:
    """Return `worst_jobs` of the listing from the last check for problems, or None if there is no listing yet."""
    listing = JOB_CACHE.get(caller).listing
    return None if listing is None else worst_jobs(listing.jobs, listing.now, limit)
