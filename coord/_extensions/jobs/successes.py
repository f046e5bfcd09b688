"""Finds the latest due time of a schedule whose run succeeded, although the record of that run may have expired.

Each run's record inherits that due time from the previous run, in the field `last_due`. A backfill does not precede the
next run, so its success is stored in a config key of its own. Data of 0.3.0 has neither, but its timetable's key
was advanced after each success.
"""

from collections.abc import Callable, Iterable
from contextlib import suppress
from datetime import datetime
from typing import Any

from coord._records.job_attempts import attempts_in
from coord._records.job_keys import backfill_path
from coord._records.job_record import DONE, RunRecord
from coord._records.job_summary import RECORDS, job_of, record_path, summarize
from coord._records.stored_values import number_in
from coord._records.timetable import SCHEDULES, Timetable, period_key
from coord.errors import ConfigurationError

#: A due time that is more than this many seconds in the future comes from a wrong clock. It must not hide later runs.
_SKEW_SECONDS = 3600.0


def due_of(key: str) -> float | None:
    """Return the due time that a period key names, or None if it is not the period key of a schedule."""
    with suppress(ValueError, OverflowError, OSError):
        if period_key(due := datetime.fromisoformat(key).timestamp()) == key:
            return due
    return None


def latest(dues: Iterable[object], now: float) -> float | None:
    """Return the latest plausible due time among `dues`, which are stored values."""
    return max((due for due in map(number_in, dues) if due is not None and due <= now + _SKEW_SECONDS), default=None)


def latest_in(records: Iterable[tuple[str, Any]], now: float) -> float | None:
    """Return the latest successful due time that the records know of. Each record comes with its config key."""
    dues = []
    for path, value in records:
        dues.append(RunRecord(value).last_due)
        if any(attempt.state == DONE for attempt in attempts_in(path, value)):
            dues.append(due_of(job_of(path)[1]))
    return latest(dues, now)


def last_success(items: Callable[[str], Iterable[tuple[str, Any]]], name: str, now: float) -> float | None:
    """Return the latest successful due time of the schedule `name`. `items(prefix)` is a linearizable read."""
    # In this order, because the other keys outlast the records. The prefixes also match a job such as NAME/part.
    records, keys = (
        {path: value for path, value in items(f"{prefix}{name}/") if path.rpartition("/")[0] == prefix + name}
        for prefix in (RECORDS, SCHEDULES)
    )
    dues = [latest_in(records.items(), now), keys.get(backfill_path(name))]
    runs = filter(None, (summarize(path, record) for path, record in records.items()))
    ended = max((run.last_success for run in runs), default=0.0)
    for due in map(_passed_by, keys.values()):
        # The correction of a wrong clock also moves `next`, so the records must confirm a success.
        if due is not None and due <= ended and record_path(name, period_key(due)) not in records:
            dues.append(due)
    return latest(dues, now)


def _passed_by(stored: object) -> float | None:
    """Return the due time before the `next` field of a timetable's key, unless the timetable did not apply yet."""
    if not isinstance(stored, dict):
        return None
    since, following = number_in(stored.get("since")), number_in(stored.get("next"))
    if since is None or following is None:
        return None
    with suppress(ConfigurationError, ValueError, OverflowError):  # any writer can put values here
        due = Timetable(stored.get("when", ""), stored.get("tz", "")).latest(following - 0.001)
        return due if due is not None and due > since else None
    return None
