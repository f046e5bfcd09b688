"""The config keys of a job's retry delays, of its latest backfill, and of the mark that an operator ended its run."""

from collections.abc import Iterable

from coord._consensus.machine.job_usage import RECORDS, RETRY_DELAYS
from coord._consensus.names import JOB, job_of_lock
from coord._records.job_pause import marks_prefix
from coord._records.job_summary import record_path
from coord._records.timetable import SCHEDULES

#: The TTL of the keys at `ended_paths`.
ENDED_SECONDS = 7 * 86_400.0
_BACKFILLED = "/backfilled"


def backfill_path(name: str) -> str:
    """Return the config key that stores the latest due time that was backfilled."""
    return SCHEDULES + name + _BACKFILLED


def is_backfill_path(path: str) -> bool:
    return path.startswith(SCHEDULES) and path.endswith(_BACKFILLED)


def retry_path(name: str, key: str) -> str:
    """Return the config key that tracks the retry delay after a failed run. It exists until the delay is over."""
    return RETRY_DELAYS + record_path(name, key).removeprefix(RECORDS)


def ended_paths(locks: Iterable[str]) -> list[str]:
    """Return a config key for each job's lock among `locks`. An operator who takes the lock away writes that key.

    A frozen or partitioned holder cannot otherwise distinguish that from an outage, and would resume its run.
    """
    return [f"{marks_prefix(job_of_lock(lock))}ended!" for lock in locks if lock.startswith(JOB)]


def not_marked_warning(error: Exception) -> str:
    """Return the warning for an operator whose keys at `ended_paths` could not be written."""
    return (
        f"Could not mark the holder's job runs as ended: {str(error).rstrip('.')}. The holder still loses the lock, "
        "but may resume a run if it is frozen or partitioned. Use `coord job cancel`, or stop that process."
    )
