"""Deletes the keys of withdrawn timetables that no other worker declares. They would otherwise become overdue."""

from collections.abc import Callable
from functools import partial

from coord._client.loop import Loop
from coord._extensions.jobs.check import ReportFilter
from coord._extensions.jobs.definition import Schedule, forget_timetables
from coord._extensions.jobs.store import CoordinatorStore
from coord._extensions.jobs.threads import start_thread
from coord._logs.logs import Log
from coord.errors import AuthenticationError, CoordError

_log = Log("coord.jobs")

_RETRY_SECONDS = 8.0


class Withdrawals:
    def __init__(self, loop: Loop, may_delete: Callable[[str], bool], is_unreported: ReportFilter) -> None:
        self._loop, self._may_delete, self._is_unreported = loop, may_delete, is_unreported
        #: The schedules whose key has yet to be deleted, by config key.
        self.pending: dict[str, Schedule] = {}
        self._in_flight = False

    def update(self) -> None:
        """Start to delete the pending keys of the jobs for which `may_delete(name)` is true."""
        if self._in_flight or not self._loop.running:
            return
        if schedules := [one for one in self.pending.values() if self._may_delete(one.name)]:
            self._in_flight = True
            start_thread(self._loop, "schedule-withdrawal", partial(self._delete, schedules))

    def _delete(self, schedules: list[Schedule]) -> None:
        seconds = 0.0
        try:
            forget_timetables(CoordinatorStore(schedules[0].caller, loop=self._loop), schedules)
        except CoordError as error:
            if self._is_unreported("withdrawal"):
                _log.warning("Withdrawn schedules could not be removed, and may be reported as overdue: %s", error)
            if not isinstance(error, AuthenticationError):
                seconds, schedules = _RETRY_SECONDS, []
        finally:
            self._loop.later(seconds, partial(self._on_deleted, schedules))

    def _on_deleted(self, schedules: list[Schedule]) -> None:
        self._in_flight = False
        for schedule in schedules:
            if self.pending.get(schedule.path) is schedule:
                del self.pending[schedule.path]
        self.update()
