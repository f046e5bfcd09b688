"""The options that `schedule` and `schedule_set` share."""

from datetime import timedelta, tzinfo
from typing import TypedDict


class ScheduleOptions(TypedDict, total=False):
    """See `coord.Coordinator.schedule` for the meanings and defaults."""

    tz: str | tzinfo
    grace: float | timedelta | None
    attempts: int | None
    retry: float | timedelta | None
    time_limit: float | timedelta | None
    lock_delay: float | timedelta | None
    fenced: bool
    jitter: float | timedelta
    immediately: bool
    replace: bool
