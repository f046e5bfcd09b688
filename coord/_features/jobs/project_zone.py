"""Refuses a cron expression without `tz` if its author may have meant the time zone of the application's framework."""

from __future__ import annotations

from collections.abc import Callable
from datetime import UTC, datetime, timedelta, tzinfo

from coord._features.calls.caller import Caller, CallerVar
from coord._records.timetable import Timetable
from coord.errors import ConfigurationError

#: The moments at which a zone's offsets are read. They are fixed, so that a restart cannot change the result.
_WEEKS = [datetime(2027, 1, 1, tzinfo=UTC) + timedelta(weeks=week) for week in range(53)]


class _Omitted(str):
    pass


#: The default of `tz`. It cannot follow the project, because old and new workers would then both run the job.
DEFAULT_ZONE: str = _Omitted("UTC")
#: A plugin's function that returns the project's time zone, or None for that of the system.
PROJECT_ZONE: CallerVar[Callable[[], tzinfo | None] | None] = CallerVar(lambda: None, per_lifetime=False)


def check_zone(caller: Caller, timetable: Timetable, tz: object) -> None:
    """Raise ConfigurationError if the argument `tz` was omitted, and the project's zone would give other due times."""
    if tz is not DEFAULT_ZONE or (project_zone := PROJECT_ZONE.get(caller)) is None:
        return
    zone = project_zone()
    offsets = {moment.astimezone(zone).utcoffset() for moment in _WEEKS}
    if any(timetable.moves_with(offset) for offset in offsets if offset):
        raise ConfigurationError(
            f"when={timetable.when!r} needs a time zone, because the project is not in UTC. Nothing was scheduled. "
            f'Pass tz="{zone or "Area/City"}" for the local time of the project. For an existing schedule, tz="UTC" '
            "keeps today's times."
        )
