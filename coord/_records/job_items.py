"""The config keys of schedule sets. Each item is a job of its own, with its own lock, records and pause."""

from typing import Any

from coord._consensus.machine.job_usage import NEWEST
from coord._consensus.names import has_item
from coord._records.stored_values import number_in
from coord._records.timetable import SCHEDULES

#: Follows the set's name where a worker announces that it serves the set.
ANNOUNCED = "/set"
#: Follows the job's name in the key of an item's timetable.
TIMETABLE = "/timetable"
#: With the job's name: the due times of an item's latest completed single runs. These keys use the quota for jobs.
COMPLETED = f"{NEWEST}!/completed/"
#: A group with this many of those keys refuses new items.
COMPLETED_MAX = 30_000


def timetable_path(job: str) -> str:
    return SCHEDULES + job + TIMETABLE


def completed_value(dues: list[Any], days: int) -> list[Any]:
    """Return the value of a COMPLETED key whose TTL is `days`, or the guaranteed minimum if `days` is 0.

    The days come last. An older release appends a due time when it writes its own TTL, which invalidates them.
    """
    return [*dues, {"days": days}] if days else dues


def read_completed(value: object) -> tuple[list[Any], int]:
    """Return the arguments of `completed_value` for a stored value, which may be absent or malformed."""
    parts = value if isinstance(value, list) else []
    days = number_in(parts[-1].get("days")) if parts and isinstance(parts[-1], dict) else None
    return [part for part in parts if not isinstance(part, dict)], int(days or 0)


def job_at(path: str) -> str:
    """Return the job whose timetable is at the config key `path`, or "" if that is not the key of an item."""
    return path[len(SCHEDULES) : -len(TIMETABLE)] if has_item(path) and path.endswith(TIMETABLE) else ""
