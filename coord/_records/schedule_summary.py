"""Reads the config keys of schedules, for the metrics, the dashboard and `coord once ls`.

Workers store the due times, so a reader needs no time zone database.
"""

import math
from collections.abc import Iterable
from operator import attrgetter
from typing import NamedTuple

from coord._consensus.names import has_item
from coord._records.job_pause import Pause, last_pauses
from coord._records.job_record import RUNNING
from coord._records.job_summary import JobSummary
from coord._records.timetable import SCHEDULES, period_key

# Any writer can put values under SCHEDULES, so numbers and strings are bounded. A datetime ends with the year 9999.
_NUMBER_MAX = 250_000_000_000
_TEXT_LENGTH_MAX = 256
_DAY = 86_400.0


class StoredSchedule(NamedTuple):
    """A job's schedule, as stored in the config map. Times are Unix timestamps."""

    name: str
    when: str | float
    tz: str
    #: The first due time that has not been completed.
    next: float
    #: When a process that declares this timetable last renewed it.
    renewed: float
    #: The due time after `next`; infinity if the key has none.
    following: float
    #: The config key, without the prefix SCHEDULES.
    definition: str = ""
    #: Seconds after `next` at which its run is meant to start, because of `jitter` or `immediately`.
    start_delay: float = 0.0
    #: Seconds after that in which the run may start. Only the items of sets store this.
    grace: float = math.inf

    @property
    def grace_end(self) -> float:
        return self.next + self.start_delay + self.grace

    def is_stale(self, now: float) -> bool:
        """Return whether no worker has renewed this timetable for two days, and it has been overdue for a day.

        Workers do not renew the items of a set, so an item is never stale.
        """
        return now > self.next + _DAY and now > self.renewed + 2 * _DAY and not has_item(self.name)


class ScheduleSummary(NamedTuple):
    """A job's current schedule, combined with the status of its runs."""

    name: str
    when: str | float
    tz: str
    next: float
    #: Seconds since `next`, or 0.0 before it. During a first attempt, the seconds by which it has overrun its period.
    overdue: float
    #: When the job's last successful run ended; 0.0 if none is known.
    last_success: float
    #: Seconds from `next` to the due time after it; None if that is not known.
    period: float | None = None


def read_schedule(path: str, value: object) -> StoredSchedule | None:
    """Return the schedule stored at the config key `path`, or None if `value` is not a valid schedule."""
    if not isinstance(value, dict) or not path.startswith(SCHEDULES):
        return None
    name = path.removeprefix(SCHEDULES).rpartition("/")[0]
    when, tz, due, renewed = (value.get(field, "") for field in ("when", "tz", "next", "renewed"))
    following = value["following"] if _is_number(value.get("following")) else math.inf
    if name and (_is_text(when) or _is_number(when)) and _is_text(tz) and _is_number(due) and _is_number(renewed):
        # In a timetable that 0.3.0 stored, `next` has advanced without `start`.
        delay = min(max(value["start"], due), following) - due if _is_number(value.get("start")) else 0.0
        grace = value["grace"] if _is_number(value.get("grace")) and value.get("first") != due else math.inf
        return StoredSchedule(name, when, tz, due, renewed, following, path.removeprefix(SCHEDULES), delay, grace)
    return None


def declared_in(serving: object) -> list[str]:
    """Return the definitions that the value of a SERVING key lists."""
    return [one for one in serving if isinstance(one, str)] if isinstance(serving, list) else []


def without_removed(stored: list[StoredSchedule], serving: Iterable[object], now: float) -> list[StoredSchedule]:
    """Omit the stale timetables that no live worker declares. They remain stored, in case their workers only stopped.

    `serving` yields the values of the SERVING keys, and is read only if a timetable is stale.
    """
    if not (removed := {schedule.definition for schedule in stored if schedule.is_stale(now)}):
        return stored
    removed.difference_update(*map(declared_in, serving))
    return [schedule for schedule in stored if schedule.definition not in removed]


def current_schedules(
    stored: Iterable[StoredSchedule | None], serving: Iterable[object] = ()
) -> dict[str, StoredSchedule]:
    """Return each job's most recently renewed schedule, preferring those that a live worker declares.

    A replaced schedule remains stored for at least two days. `serving` yields the values of the SERVING keys, and is
    read only if a job has several schedules.
    """
    schedules = sorted(filter(None, stored), key=attrgetter("renewed"))
    current = {schedule.name: schedule for schedule in schedules}
    if len(current) < len(schedules):
        live = {definition for value in serving for definition in declared_in(value)}
        current |= {schedule.name: schedule for schedule in schedules if schedule.definition in live}
    return current


def summarize_schedules(
    stored: Iterable[StoredSchedule | None],
    jobs: Iterable[JobSummary],
    now: float,
    pauses: Iterable[Pause] = (),
    serving: Iterable[object] = (),
) -> list[ScheduleSummary]:
    """Return a summary of each job that has a schedule, ordered by name. See `current_schedules` for `serving`."""
    by_name, summaries = {job.name: job for job in jobs}, []
    # A job is overdue only from the end of its pause.
    resumed_at = {name: end_of_pause(pause, now) for name, pause in last_pauses(pauses).items()}
    for name, (_, when, tz, due, _, following, _, delay, _) in sorted(current_schedules(stored, serving).items()):
        job = by_name.get(name)
        # A first attempt gets one period. After that it blocks a later due time, and may be hanging.
        deadline = max(due, job.began) + following - due if job and _is_first_attempt(job, due) else due + delay
        overdue = max(0.0, now - max(deadline, resumed_at.get(name, 0.0)))
        period = following - due if following < math.inf else None
        summaries.append(ScheduleSummary(name, when, tz, due, overdue, job.last_success if job else 0.0, period))
    return summaries


def end_of_pause(pause: Pause, now: float) -> float:
    """Return the time from which a job can be overdue again; infinity during the pause."""
    if pause.is_active(now):
        return math.inf
    # An end in the future comes from a clock that is ahead, and must not silence the alert.
    return pause.ends if pause.ends is not None and pause.ends <= now else 0.0


def _is_first_attempt(job: JobSummary, due: float) -> bool:
    """Return whether `job` is currently on its first attempt at the run scheduled for `due`.

    The first attempt at a later run also counts, unless the job has failed since its last success.
    """
    if job.state != RUNNING or job.tries > 1:
        return False
    key = period_key(due)
    # A job that fails in every period starts a first attempt in each, which must not interrupt its alert.
    return job.key == key or (job.key > key and not job.failures)


def _is_number(value: object) -> bool:
    return isinstance(value, int | float) and not isinstance(value, bool) and 0 <= value < _NUMBER_MAX


def _is_text(value: object) -> bool:
    return isinstance(value, str) and 0 < len(value) <= _TEXT_LENGTH_MAX
