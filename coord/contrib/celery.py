"""`celery beat` on every host, but each task sent once: `celery -A app beat -S coord.contrib.celery.LeaderScheduler`.

    app.conf.coordinator = "coordination:here"  # where to find the coordinator, or the coordinator itself

One beat process leads, and sends the tasks; when it is gone, another one continues. The config map says when each task
was last sent. The leader alone writes that, before it sends the task: so no task is ever sent twice, but one may be
left out if the leader ends at that very moment. There is no schedule file.

What must not live here: anything about workers, which need nothing but the coordinator.
"""

from __future__ import annotations

from datetime import datetime
from typing import Any

from celery.beat import Scheduler
from celery.utils.imports import import_from_cwd, symbol_by_name
from celery.utils.log import get_logger

import coord.aio
from coord.api.caller import caller_of
from coord.api.coordinator import Coordinator
from coord.api.election import Election
from coord.api.leadership import Leadership
from coord.errors import CoordError, LeadershipLost

_logger = get_logger("celery.beat")

#: Seconds between two checks whether this process leads.
_LOOK_SECONDS = 1.0


class LeaderScheduler(Scheduler):  # type: ignore[misc]  # celery has no types
    """Sends tasks only while it leads the election "celery-beat/NAME"; NAME is the name of the Celery app."""

    def __init__(self, app: Any, *arguments: Any, lazy: bool = False, **keywords: Any) -> None:
        self._election: Election | None = None
        self._leadership: Leadership | None = None
        #: The leadership under which `schedule` was read.
        self._read_under: Leadership | None = None
        super().__init__(app, *arguments, lazy=lazy, **keywords)
        if lazy:
            return  # celery only wants to print it
        found = app.conf.get("coordinator")
        # As celery looks for the app itself: in the folder that it is started in, too.
        found = symbol_by_name(found, imp=import_from_cwd) if isinstance(found, str) else found
        self._coordinator = found.sync if isinstance(found, coord.aio.Coordinator) else found
        if not isinstance(self._coordinator, Coordinator):
            raise TypeError('app.conf.coordinator: expected a coordinator, or where it is: "module:name"')
        election = self._election = self._coordinator.election(f"celery-beat/{app.main}", lock_delay=0.0)
        election.on_elected(self._elected)
        election.on_revoked(self._revoked)
        if caller_of(self._coordinator).loop is None and found is not self._coordinator:
            self._coordinator.start()  # beat has no event loop in which `async with` would start it
        caller_of(self._coordinator).start_if_waiting()
        election.volunteer()

    def tick(self, *arguments: Any, **keywords: Any) -> float:
        """Send what is due; returns the seconds until the next tick. After a failure of the group, beat tries again."""
        leadership = self._leadership
        if leadership is None or not leadership.held():
            return _LOOK_SECONDS
        try:
            if leadership is not self._read_under:
                self._read(leadership)
            seconds: float = super().tick(*arguments, **keywords)
        except CoordError as error:
            _logger.warning("beat: nothing was sent: %s", error)
            self._read_under = None
            return _LOOK_SECONDS
        return min(seconds, _LOOK_SECONDS)

    def apply_entry(self, entry: Any, producer: Any = None) -> None:
        """Record in the config map that the task is sent, which only the leader can; then send it."""
        leadership, following = self._leadership, self.schedule[entry.name]
        if leadership is None:
            raise LeadershipLost(f"{entry.name} is left to the next leader")
        with self._coordinator.config.transaction() as change:
            change.require(leadership)
            change.put(self._key(entry.name), [following.last_run_at.isoformat(), following.total_run_count])
        super().apply_entry(entry, producer=producer)

    def close(self) -> None:
        super().close()
        if self._election is not None:
            self._election.close()

    @property
    def info(self) -> str:
        return "    . scheduler -> as long as it leads"

    def _elected(self, leadership: Leadership) -> None:
        _logger.info("beat: leads, and sends what is due")
        self._leadership = leadership

    def _revoked(self, leadership: Leadership, reason: str) -> None:
        _logger.info("beat: leads no more: %s", reason)
        self._leadership = None

    def _read(self, leadership: Leadership) -> None:
        """Continue where the last leader stopped."""
        for name, entry in self.schedule.items():
            row = self._coordinator.config.get(self._key(name), linearizable=True)
            if row is not None:
                entry.last_run_at = datetime.fromisoformat(row[0])
                entry.total_run_count = row[1]
        self._heap = None
        self._read_under = leadership

    def _key(self, name: str) -> str:
        return f"celery-beat/{self.app.main}/{name}"
