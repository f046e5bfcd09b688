"""Deletes a timetable once workers have served for two days without declaring it. If it returns later, it is new.

Neither a TTL nor `renewed` can measure that, because both also age while everything is stopped. Instead, one worker
counts each hour that begins while it is serving. The count is in the timetable's key, so it adds up across restarts.
"""

from contextlib import suppress
from functools import partial

from coord._client.loop import Loop
from coord._consensus.names import has_item, shown_job
from coord._extensions.jobs.plan import StoredTimetable, key_ttl
from coord._extensions.jobs.presence import Roster
from coord._extensions.jobs.threads import start_thread
from coord._features.calls.caller import Caller
from coord._features.config.config_map import ConfigMap
from coord._logs.logs import Log
from coord._records.schedule_summary import declared_in, read_schedule
from coord._records.timetable import SCHEDULES, SERVING
from coord.errors import Conflict, CoordError

_log = Log("coord.jobs")

_HOURS_MAX = 48
#: The counted hours begin this many seconds after the full hour, when few runs are due.
_OFFSET_SECONDS = 2233
#: A process that has just started has not loaded the roster, and may have more schedules to declare.
_SETTLE_SECONDS = 60.0


class UndeclaredTimetables:
    def __init__(self, caller: Caller, loop: Loop, roster: Roster) -> None:
        self._caller = caller
        self._loop = loop
        self._roster = roster
        self._settled_at = loop.clock() + _SETTLE_SECONDS
        self._hour: int | None = None

    def update(self, is_serving: bool) -> None:
        """Start to count if an hour has just begun. Call this regularly, on the loop's thread."""
        loop = self._loop
        before, hour = self._hour, int(loop.wall_clock() - _OFFSET_SECONDS) // 3600
        self._hour = hour
        if is_serving and hour != before and loop.clock() >= self._settled_at and self._roster.is_first():
            start_thread(loop, "schedule-cleanup", partial(count_hour, self._caller, hour, loop.wall_clock()))


def count_hour(caller: Caller, hour: int, now: float) -> None:
    """Count the hour number `hour` for each timetable that no live worker declares, and delete those that are due."""
    config = ConfigMap(caller)
    try:
        live = {SCHEDULES + definition for _, value in config.items(SERVING) for definition in declared_in(value)}
        for path in config.keys(SCHEDULES):
            if path not in live and not has_item(path):
                with suppress(Conflict):  # a worker has just declared the timetable, or has counted this hour
                    _count(config, path, hour, now)
    except CoordError as error:  # the timetables only stay longer
        _log.debug("Could not check for timetables that no worker declares: %s", error)


def _count(config: ConfigMap, path: str, hour: int, now: float) -> None:
    if (entry := config.entry(path)) is None or (schedule := read_schedule(path, entry.value)) is None:
        return
    stored: StoredTimetable = entry.value
    match stored.get("undeclared"):
        # A declaration changes `renewed` and keeps the other fields, so the count then starts again.
        case {"renewed": schedule.renewed, "hour": counted, "hours": int(hours)}:
            hours += counted != hour
        case _:
            hours = 0
    # While the schedule is listed, its alert must be able to fire, even if its next due time is a month away.
    if hours >= _HOURS_MAX and schedule.is_stale(now):
        config.delete(path, revision=entry.revision)
        _log.info(
            "Deleted the timetable %r of schedule %s, because workers have served for two days without declaring it. "
            "If it is declared again, it counts as new, and does not catch up on a missed run.",
            schedule.when,
            shown_job(schedule.name),
        )
    elif hours <= _HOURS_MAX:
        stored = stored | {"undeclared": {"renewed": schedule.renewed, "hour": hour, "hours": hours}}
        config.compare_and_set(path, stored, revision=entry.revision, ttl=key_ttl(stored, now))
