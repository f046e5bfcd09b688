"""The names and config keys of schedule sets. Each item is a job of its own, with its own lock, records and pause."""

from __future__ import annotations

from urllib.parse import unquote

from coord._consensus.machine.job_usage import NEWEST
from coord._records.timetable import SCHEDULES

#: Separates the set's name from the item in the name of the item's job.
ITEM = "/!/item="
#: Follows the set's name in the name of the semaphore that limits its runs.
SLOTS = "/!/slots"
#: Precedes the set's name in the metric label of that semaphore.
SLOTS_LABEL = "once-slot:"
#: Follows the set's name where a worker announces that it serves the set.
ANNOUNCED = "/set"
#: Follows the job's name in the key of an item's timetable.
TIMETABLE = "/timetable"
#: With the job's name: the due times of an item's latest completed single runs. These keys use the quota for jobs.
COMPLETED = f"{NEWEST}!/completed/"


def item_job(name: str, item: str) -> str:
    """Return the name of the job for `item` in the set `name`."""
    return name + ITEM + item.replace("%", "%25").replace("/", "%2F")


def set_of(job: str) -> str:
    """Return the name of the set to which `job` belongs. Any other job's name is returned unchanged."""
    return job.partition(ITEM)[0]


def item_of(job: str) -> str:
    """Return the item of `job`, or "" if the job does not belong to a set."""
    return unquote(job.partition(ITEM)[2])


def timetable_path(job: str) -> str:
    return SCHEDULES + job + TIMETABLE


def job_at(path: str) -> str:
    """Return the job whose timetable is at the config key `path`, or "" if that is not the key of an item."""
    return path[len(SCHEDULES) : -len(TIMETABLE)] if ITEM in path and path.endswith(TIMETABLE) else ""
