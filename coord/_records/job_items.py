"""The config keys of schedule sets. Each item is a job of its own, with its own lock, records and pause."""

from coord._consensus.machine.job_usage import NEWEST
from coord._consensus.names import has_item
from coord._records.timetable import SCHEDULES

#: Follows the set's name where a worker announces that it serves the set.
ANNOUNCED = "/set"
#: Follows the job's name in the key of an item's timetable.
TIMETABLE = "/timetable"
#: With the job's name: the due times of an item's latest completed single runs. These keys use the quota for jobs.
COMPLETED = f"{NEWEST}!/completed/"


def timetable_path(job: str) -> str:
    return SCHEDULES + job + TIMETABLE


def job_at(path: str) -> str:
    """Return the job whose timetable is at the config key `path`, or "" if that is not the key of an item."""
    return path[len(SCHEDULES) : -len(TIMETABLE)] if has_item(path) and path.endswith(TIMETABLE) else ""
