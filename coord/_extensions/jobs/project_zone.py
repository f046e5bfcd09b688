"""Refuses a cron expression without `tz` if its author may have meant the time zone of the process or its framework."""

from collections.abc import Callable
from datetime import UTC, datetime, timedelta, tzinfo

from coord._features.calls.caller import Caller, CallerVar
from coord._records.timetable import Timetable
from coord.errors import ConfigurationError

#: The moments at which a zone's offsets are read. They are fixed, so that a restart cannot change the result.
_WEEKS = [datetime(2027, 1, 1, tzinfo=UTC) + timedelta(weeks=week) for week in range(53)]


class _Omitted(str):
    pass


#: The default of `tz`. It cannot follow the local zone, because old and new workers would then both run the job.
DEFAULT_ZONE: str = _Omitted("UTC")
#: Returns the Django project's time zone, or None for that of the system. It replaces the process's zone.
PROJECT_ZONE: CallerVar[Callable[[], tzinfo | None] | None] = CallerVar(lambda: None, per_lifetime=False)
#: Returns the zone of the Celery application, as far as it is known. The argument is `may_configure` of `check_zone`.
CELERY_ZONE: CallerVar[Callable[[bool], tzinfo] | None] = CallerVar(lambda: None, per_lifetime=False)


def check_zone(caller: Caller, timetable: Timetable, tz: object, *, may_configure: bool = True) -> None:
    """Raise ConfigurationError if the argument `tz` was omitted, and a local zone would give other due times.

    may_configure: whether Celery may load its configuration now. A module that is being imported may not have
        finished that configuration.
    """
    if tz is not DEFAULT_ZONE or not isinstance(timetable.when, str):
        return
    if (project_zone := PROJECT_ZONE.get(caller)) is not None:
        _check(timetable, project_zone(), "the project")
    else:
        _check(timetable, None, "this process")
    if (celery_zone := CELERY_ZONE.get(caller)) is not None:
        _check(timetable, celery_zone(may_configure), "the Celery application")


def _check(timetable: Timetable, zone: tzinfo | None, owner: str) -> None:
    offsets = {moment.astimezone(zone).utcoffset() for moment in _WEEKS}
    if any(timetable.moves_with(offset) for offset in offsets if offset):
        raise ConfigurationError(
            f"when={timetable.when!r} needs a time zone, because {owner} is not in UTC. Nothing was scheduled. "
            f'Pass tz="{zone or "Area/City"}" for the local time of {owner}. For an existing schedule, tz="UTC" '
            "keeps today's times."
        )
