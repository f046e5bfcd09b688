"""Postpones scheduled runs while many others have just started. No I/O and no clocks.

Each run may open a database connection, and PostgreSQL accepts 100 by default. The limit is soft, because runs may last
forever or wait for each other: it may delay a run, but must not cost it.
"""

from collections.abc import Iterable

from coord._extensions.jobs.plan import Jitter
from coord._records.timetable import wait_limit

#: The recent runs that the workers of a schedule divide among themselves, and the smallest share of one worker.
_RUNS_MAX = 50
_SHARE_MIN = 2
#: An older run does not count, so that long runs do not delay every other job.
_RECENT_SECONDS = 60.0


def has_room(ages: Iterable[float], workers: int) -> bool:
    """Return whether one of `workers` processes should start another run. `ages` are its runs' seconds so far."""
    share = max(_RUNS_MAX // max(workers, 1), _SHARE_MIN)
    return sum(age < _RECENT_SECONDS for age in ages) < share


def longest_wait(name: str, window: float, retry: float) -> float:
    """Return how many seconds a run may wait for room, if it must start within `window` seconds.

    The result depends on the job's name, because the postponed runs would otherwise all start together.
    """
    if retry < window:
        window -= retry  # a failed run must still have time for its first retry
    return Jitter(name, wait_limit(window)).start(0.0, None)
