"""The plugin for Celery workers, `serve`, and a scheduler for `celery beat`.

The scheduler lets beat run on every host while each task is sent only once:

    celery -A app beat -S coord.contrib.celery.LeaderScheduler
    app.conf.coordinator = "coordination:here"  # the coordinator's import path, or the coordinator itself

One beat process leads and sends the tasks. If it stops, another one continues. The config map replaces the schedule
file of Celery's `PersistentScheduler`, with the same rules for new, changed and removed entries. The leader records
each task before it sends the task, so no task is sent twice, but one may be lost if the leader dies between the steps.

Each entry has a key `celery-beat/APP/ENTRY` with the value `[last_run_at, total_run_count, timezone, enable_utc]`.
An entry that an earlier release stored may have only the first two items.
"""

import hashlib
import sys
from contextlib import suppress
from datetime import UTC, datetime, tzinfo
from functools import partial
from typing import Any

from celery import signals
from celery.beat import Scheduler
from celery.utils.imports import import_from_cwd, symbol_by_name
from celery.utils.log import get_logger
from celery.utils.time import timezone

import coord.aio
from coord._consensus.machine.commands import KEY_BYTES_MAX
from coord._coordinator.coordinator import Coordinator
from coord._extensions.jobs.definition import DECLARED
from coord._extensions.jobs.project_zone import CELERY_ZONE, check_zone
from coord._features.calls.caller import Caller, caller_of
from coord._features.elections.election import Election, current_leadership
from coord._features.elections.leadership import Leadership
from coord.contrib._plugin import Handle, restartable, serve_in_background
from coord.errors import ConfigurationError, CoordError, LeadershipLost, QuotaExceeded

_logger = get_logger("celery.beat")

#: Seconds between checks of whether this process is the leader.
_POLL_SECONDS = 1.0


def serve(app: Any, here: Handle | str) -> None:
    """Run the background work of `here` in the main process of each `celery worker` of `app`. Never blocks.

    Pool processes, beat, other commands and programs that send tasks do not serve. A warm shutdown starts no more runs,
    and lets the running work finish. If the group is unavailable, the worker logs a warning and keeps retrying.

    The work starts once the worker has connected to its broker.

    A cron expression needs `tz` if it would have other due times in Celery's `timezone`. If that zone is already known,
    the declaration or this call raises ConfigurationError. Otherwise, the worker exits with that error when it starts.

    here: a result of `coord.from_env` or `coord.open`, or its import path, such as "coordination:here". Raises
        TypeError for any other object.
    """
    if not isinstance(here, str):
        _use_zone(app, caller_of(restartable(here)))
    started: list[Coordinator] = []

    def on_setup(instance: Any, **details: object) -> None:
        if instance.app is app:
            # An import before the pool forks could start a coordinator that the pool cannot use. A module that has not
            # been imported has declared no work to warn about, and `on_ready` reports a wrong path.
            with suppress(Exception):
                found = symbol_by_name(here, imp=lambda name, **options: sys.modules[name])
                caller = caller_of(restartable(found))
                caller.serving.awaits_broker = True
                _use_zone_or_exit(app, caller)

    def on_ready(sender: Any, **details: object) -> None:
        if sender.app is app:
            coordinator = restartable(_imported(here))
            caller = caller_of(coordinator)
            _use_zone_or_exit(app, caller)
            started.append(coordinator)
            caller.serving.suspend("")
            serve_in_background(caller)
            caller.serving.awaits_broker = False

    def on_shutting_down(**details: object) -> None:
        # The remaining tasks may still use the coordinator, so it stops later.
        for each in started:
            caller_of(each).serving.suspend("its Celery worker is shutting down")

    def on_shutdown(**details: object) -> None:
        while started:
            started.pop().stop()

    signals.celeryd_after_setup.connect(on_setup, weak=False)
    signals.worker_ready.connect(on_ready, weak=False)
    signals.worker_shutting_down.connect(on_shutting_down, weak=False)
    signals.worker_shutdown.connect(on_shutdown, weak=False)


def _use_zone(app: Any, caller: Caller) -> None:
    """Check the existing and later schedules against the zone of `app`. Raises ConfigurationError."""
    CELERY_ZONE.set(caller, partial(_zone_of, app))
    for schedule in list(DECLARED.get(caller).values()):
        check_zone(caller, schedule.timetable, schedule.tz, may_configure=False)


def _use_zone_or_exit(app: Any, caller: Caller) -> None:
    try:
        _use_zone(app, caller)
    except ConfigurationError as error:
        raise SystemExit(str(error)) from error  # Celery would only log another exception, and run without schedules


def _zone_of(app: Any, may_configure: bool) -> tzinfo:
    if app.configured or may_configure:
        name = app.conf.timezone
    else:
        # Reading a setting would load the configuration, and later handlers of on_after_configure would never run.
        # Celery keeps `in` and `setdefault` lazy.
        changes = app.conf.changes
        name = changes.setdefault("timezone") if "timezone" in changes else None
    return timezone.get_timezone(name) if name else UTC


def _imported(here: object) -> Any:
    # Also search the working directory, as Celery does for the app itself.
    return symbol_by_name(here, imp=import_from_cwd) if isinstance(here, str) else here


class LeaderScheduler(Scheduler):  # type: ignore[misc]  # celery has no types
    """A Celery beat scheduler that sends tasks only while this process is the leader.

    The election is named "celery-beat/NAME", where NAME is the app name. The leader records each task in the config
    map, under "celery-beat/NAME/", before it sends the task.

    The records follow the rules of Celery's schedule file. An entry continues from its last run even if the entry
    changes, and a missed task is sent once. A change of `timezone` or `enable_utc` resets all entries.
    """

    def __init__(self, app: Any, *arguments: Any, lazy: bool = False, **keywords: Any) -> None:
        self._election: Election | None = None
        self._was_leader = False
        #: The leadership under which `schedule` was read.
        self._read_under: Leadership | None = None
        super().__init__(app, *arguments, lazy=lazy, **keywords)
        if lazy:
            return  # Celery creates a lazy instance only to print it
        found = _imported(app.conf.get("coordinator"))
        self._coordinator = found.sync if isinstance(found, coord.aio.Coordinator) else found
        if not isinstance(self._coordinator, Coordinator):
            raise TypeError('app.conf.coordinator must be a coordinator or an import path such as "module:name"')
        # It has no hooks, because those would run only in a process that serves.
        self._election = self._coordinator.election(f"celery-beat/{app.main}", lock_delay=0.0)
        caller = caller_of(self._coordinator)
        if caller.loop is None and not caller.lifecycle.start_pending and found is not self._coordinator:
            self._coordinator.start()  # beat has no event loop in which `async with` would start it
        caller.await_start(-1)
        self._election.volunteer()

    def setup_schedule(self) -> None:
        # The base class uses the opposite order, in which the merge removes `celery.backend_cleanup` again.
        self.merge_inplace(self.app.conf.beat_schedule)
        self.install_default_entries(self.schedule)

    def tick(self, *arguments: Any, **keywords: Any) -> float:
        """Send due tasks, and return the seconds until the next tick. Coord errors are retried on the next tick."""
        leadership = self._leadership
        if self._was_leader != (leadership is not None):
            self._was_leader = not self._was_leader
            _logger.info("beat: %s", "elected leader, sending due tasks" if leadership else "no longer the leader")
        if leadership is None:
            return _POLL_SECONDS
        try:
            if leadership is not self._read_under:
                self._read(leadership)
            seconds: float = super().tick(*arguments, **keywords)
        except CoordError as error:
            _logger.warning("beat: could not send due tasks: %s", error)
            self._read_under = None
            return _POLL_SECONDS
        return min(seconds, _POLL_SECONDS)

    def apply_entry(self, entry: Any, producer: Any = None) -> None:
        """Record the task as sent in the config map, and then send it. Only the leader can write that record."""
        # Not `_leadership`: beat may have lost and regained it while it connected to the broker, and in the meantime
        # another leader may have sent this task.
        leadership = self._read_under
        if leadership is None:
            raise LeadershipLost(f"{entry.name} was not sent, because this process is no longer the leader")
        self._store(leadership, self.schedule[entry.name])
        super().apply_entry(entry, producer=producer)

    def close(self) -> None:
        super().close()
        if self._election is not None:
            self._election.close()

    @property
    def info(self) -> str:
        return "    . scheduler -> active only while leader"

    @property
    def _leadership(self) -> Leadership | None:
        return None if self._election is None else current_leadership(self._election)

    def _read(self, leadership: Leadership) -> None:
        """Load the previous leader's state, delete removed entries, and store the start time of each new entry."""
        config = self._coordinator.config
        rows = dict(config.items(self._key(""), linearizable=True))
        for key in rows.keys() - {self._key(name) for name in self.schedule}:
            with config.transaction() as change:
                change.require(leadership)
                change.delete(key)
        for name, entry in self.schedule.items():
            row = rows.get(self._key(name))
            self._restore(entry, row)
            if row != self._row(entry):
                try:
                    self._store(leadership, entry)
                except QuotaExceeded as error:  # the entries that already have a key can still be sent
                    _logger.warning("beat: cannot store the state of %s: %s", name, error)
                    entry.last_run_at = entry.default_now()  # an entry that stays due would block the others
        self.populate_heap()
        self._read_under = leadership

    def _restore(self, entry: Any, row: list[Any] | None) -> None:
        """Restore the entry's last run time and run count from `row`. Without a valid row, treat the entry as new."""
        if row is not None and not _is_valid(row):
            _logger.warning("beat: reset entry %s because its record is not valid: %.200r", entry.name, row)
            row = None
        if row is not None and _settings_changed(row[2:], self._settings()):
            _logger.warning(
                "beat: reset entry %s because [timezone, enable_utc] changed from %s to %s",
                entry.name,
                row[2:],
                self._settings(),
            )
            row = None
        if row is None:
            # The entry's own time is when this process started, which on a standby may have been weeks ago.
            configured = dict(self.app.conf.beat_schedule.get(entry.name, {}))
            entry.last_run_at = configured.get("last_run_at") or entry.default_now()
            entry.total_run_count = configured.get("total_run_count") or 0
        else:
            entry.last_run_at = _with_zone(datetime.fromisoformat(row[0]), entry.default_now().tzinfo)
            entry.total_run_count = row[1]

    def _store(self, leadership: Leadership, entry: Any) -> None:
        with self._coordinator.config.transaction() as change:
            change.require(leadership)
            change.put(self._key(entry.name), self._row(entry))

    def _row(self, entry: Any) -> list[Any]:
        return [entry.last_run_at.isoformat(), entry.total_run_count, *self._settings()]

    def _settings(self) -> list[Any]:
        zone = self.app.conf.timezone
        return [None if zone is None else str(zone), bool(self.app.conf.enable_utc)]

    def _key(self, name: str) -> str:
        prefix = f"celery-beat/{self.app.main}/"
        key = f"{prefix}{name}"
        # `add_periodic_task` names an entry after its task and arguments, so names can have any length.
        return key if len(key.encode()) <= KEY_BYTES_MAX else prefix + hashlib.sha256(key.encode()).hexdigest()


def _is_valid(row: Any) -> bool:
    """Return whether `row` starts with a time and a count. A mistaken edit must not crash beat on every host."""
    with suppress(LookupError, TypeError, ValueError):
        datetime.fromisoformat(row[0])
        return isinstance(row[1], int)
    return False


def _settings_changed(stored: list[Any], current: list[Any]) -> bool:
    """Return whether the time zone settings have changed. As in Celery, settings stored as None are not compared."""
    return any(old is not None and old != new for old, new in zip(stored, current, strict=False))


def _with_zone(moment: datetime, zone: tzinfo | None) -> datetime:
    """Convert `moment` to `zone` if their UTC offsets match. Otherwise return `moment` unchanged.

    An ISO string keeps only the UTC offset. Celery adds days to the local time of the last run, so without the zone's
    rules the next run would be an hour off after a daylight-saving change.
    """
    if moment.tzinfo is None or zone is None:
        return moment
    local = moment.astimezone(zone)
    return local if local.utcoffset() == moment.utcoffset() else moment
