"""Logs the time zone and the next due time of new schedules, so that a wrong zone is noticed before the first run."""

from collections.abc import Mapping
from itertools import islice

from coord._extensions.jobs.turn import Turn
from coord._logs.logs import Log

_log = Log("coord.jobs")

#: Only a worker's first schedules are listed, because an application may have one for each customer.
_LISTED_MAX = 30
#: Seconds for the roster to show the workers that started together.
_SETTLE_SECONDS = 2.0


class StartupLog:
    """Only a schedule's preferred worker lists it, so further workers do not repeat the list."""

    def __init__(self) -> None:
        self._seen: set[str] = set()
        self._log_at: float | None = None

    def update(self, entries: Mapping[str, Turn], clock: float, now: float) -> None:
        """Log the new `entries` in one line. Call this regularly, with the loop's clock and the wall clock."""
        unseen = (entry for name, entry in entries.items() if name not in self._seen and not entry.schedule.is_item)
        if not (new := list(islice(unseen, _LISTED_MAX + 1 - len(self._seen)))):
            return
        if self._log_at is None:
            self._log_at = clock + _SETTLE_SECONDS
        if clock < self._log_at:
            return
        self._log_at = None
        self._seen.update(entry.name for entry in new)
        first_omitted = new.pop() if len(self._seen) > _LISTED_MAX else None
        if own := [_describe(entry, now) for entry in new if entry.place().rank == 0]:
            _log.info("Scheduled: %s. Other workers may list further schedules.", "; ".join(own))
        if first_omitted is not None and first_omitted.place().rank == 0:
            _log.info("Further schedules are not logged. Run `coord job ls` to list them all.")


def _describe(entry: Turn, now: float) -> str:
    timetable = entry.schedule.timetable
    when = timetable.when if isinstance(timetable.when, str) else f"every {timetable.when:.12g} s"
    due = timetable.after(now)
    following = "never due again" if due is None else f"next due {timetable.moment(due).isoformat(' ', 'seconds')}"
    return f"{entry.name!r} ({when}, {timetable.tz}), {following}"
