"""`coordinator.schedule_set(...)`, and the handle through which any process changes the items."""

import os
from collections.abc import Callable
from datetime import UTC, datetime, timedelta, tzinfo
from typing import Any, NamedTuple

from coord._consensus.names import escaped_item, item_job, item_of, items_prefix
from coord._durations import deadline_after, in_seconds
from coord._extensions.jobs import operations
from coord._extensions.jobs.controls import trigger_job
from coord._extensions.jobs.definition import check_jitter, zone_name
from coord._extensions.jobs.plan import Jitter, StoredTimetable, next_fields, parse
from coord._extensions.jobs.project_zone import check_zone
from coord._extensions.jobs.records import JobRun
from coord._extensions.jobs.schedule import INJECTED, declare_set
from coord._extensions.jobs.sets.definition import SKEW_SECONDS, SetDefinition
from coord._extensions.jobs.sets.store import completed_dues, remove
from coord._extensions.jobs.store import CoordinatorStore
from coord._features.callables import Decorated
from coord._features.config.config_map import ConfigMap
from coord._features.elections.redeclared import Declaration
from coord._features.usage.arguments import check_name
from coord._logs.logs import Log
from coord._records.job_items import COMPLETED, COMPLETED_MAX, job_at, timetable_path
from coord._records.timetable import SCHEDULES, SingleTime, Timetable, stored_timetable
from coord._records.update import Put, Update
from coord.errors import ConfigurationError, Conflict, QuotaExceeded

_log = Log("coord.jobs")

_ITEM_BYTES_MAX = 128
#: The limit of a group. With their records, the items use less than half of the default quota for jobs.
ITEMS_MAX = 10_000
#: Counting lists all keys, so a process adds this share of the remaining room, within this many seconds, per count.
_SHARE = 1 / 32
_RECOUNT_SECONDS = 10.0


class ScheduleItem(NamedTuple):
    """The schedule of an item in a `ScheduleSet`."""

    #: A cron expression, an interval in seconds, or the time of a single run.
    when: str | float | datetime
    #: The name of the time zone.
    tz: str
    #: The next due time in that zone, regardless of pauses and jitter. A single run keeps its time until it succeeds.
    next_due: datetime


class ScheduleSet:
    """A function decorated with `Coordinator.schedule_set`.

    The methods work in any process, even one that runs no jobs. Unless stated otherwise, they wait up to
    `default_timeout` for the group, and raise the errors of `ConfigMap.put`. An item is a string of 1 to 128 bytes in
    UTF-8, in which "/" and "%" count as three bytes.

    An idle item costs less than a separate job. Its run costs more, because it also takes a slot and checks its
    schedule. A run that has exceeded its `time_limit`, or has lost its lock, frees its slot, although its thread may
    continue. While a deployment changes `max_running`, the old workers start no run while a new worker has one, and
    vice versa.
    """

    def __init__(self, definition: SetDefinition, fn: Callable[..., Any], *, asynchronous: bool = False) -> None:
        self._definition = definition
        self._caller = definition.caller
        #: How many items may be added without counting them again, and until when.
        self._allowance = 0
        self._recount_at = 0.0
        self.__wrapped__ = fn
        function = Decorated(fn, "schedule", INJECTED, definition.name, asynchronous=asynchronous)
        declare_set(definition, function, Declaration(fn))

    def set(self, item: str, when: str | float | timedelta | datetime, *, tz: str | tzinfo | None = None) -> None:
        """Add `item`, or replace its schedule. Once this returns, no run of the old schedule starts.

        The schedule applies from now on, and the item keeps its history and its pause. An equal schedule changes
        nothing. Nor does the time of one of the item's last 16 completed single runs. If the item has another schedule
        by then, it keeps that schedule, and coord logs a warning. To run the item for that time again, call `remove`
        first. These times are remembered for 40 days after the item's latest single run. A set that completes
        thousands of items in that time forgets sooner, but never within two days.

        If a worker's clock was far ahead, the items that it ran or set do not run until that time, and the workers log
        a warning. Calling `set` again repairs such an item, even with an equal schedule.

        when: a cron expression or an interval, as for `Coordinator.schedule`, or an aware datetime for a single run.
            A time in the past runs now, subject to `grace`. The item is deleted when that run has succeeded.
        tz: the time zone of `when` and of `due`. None uses that of the set.

        Raises ConfigurationError for an invalid argument, TypeError if `item` is not a string, and QuotaExceeded if
        the group already has 10,000 items. A cron step that exceeds its field, such as `*/90`, is invalid.
        """
        job = self._job_of(item)
        path = timetable_path(job)
        timetable = _timetable(when, self._definition.tz if tz is None else zone_name(tz))
        jitter = Jitter(job, check_jitter(self._definition.jitter, timetable))
        store = self._new_store()
        while True:
            value, revision = store.read(path, True)
            stored = parse(value) or {}
            is_equal = stored.get("when") == timetable.when and stored.get("tz") == timetable.tz
            if is_equal and stored["renewed"] < store.now() + SKEW_SECONDS:
                return
            revisions = {path: revision}
            if isinstance(timetable, SingleTime):
                dues, revisions[COMPLETED + job] = completed_dues(store, job)
                if timetable.due in dues:
                    # A retried request finds the item deleted. If it exists, this call was probably an edit.
                    if revision:
                        _log.warning(
                            "Item %r of set %r keeps its timetable, because it has already run for %s. To run it for "
                            "that time again, remove it first.",
                            item,
                            self._definition.name,
                            when,
                        )
                    return
            if not is_equal:
                check_zone(self._caller, timetable, self._definition.tz if tz is None else tz)
            if not revision:
                self._check_room(store, item)
            immediately = self._definition.immediately and not revision
            value = _new_value(timetable, jitter, store.now(), self._definition.grace, immediately)
            try:
                return store.commit(Update(revisions, [Put(path, value)]))
            except Conflict:
                continue  # a run or another edit came first

    def remove(self, item: str) -> bool:
        """Delete `item` with its history and its pause, and return whether it existed.

        Once this returns, no run of the item starts. A run in progress finishes, and is not recorded.

        If you set the item again, it waits for its next due time. In a set with `immediately=True`, it runs now for its
        latest due time instead, even if that run had already succeeded.
        """
        job = self._job_of(item, is_stored=True)
        return remove(self._new_store(), job)

    def items(self) -> dict[str, ScheduleItem]:
        """Return the schedule of each item. The read is linearizable."""
        rows = ConfigMap(self._caller).items(SCHEDULES + items_prefix(self._definition.name), linearizable=True)
        now = CoordinatorStore(self._caller).now()
        return {
            item_of(job): _describe(stored, now)
            for path, value in rows
            if (job := job_at(path)) and (stored := parse(value))
        }

    def pause(self, item: str | None = None, duration: float | timedelta | None = None, *, reason: str = "") -> None:
        """Like `Job.pause`, for `item` or for the whole set. Raises CoordError if there is no such item."""
        job = self._definition.name if item is None else self._job_of(item)
        store = self._new_store()
        operations.pause(store, job, store.name, in_seconds(duration, "duration"), reason)

    def resume(self, item: str | None = None) -> bool:
        """End the pause of `item` or of the whole set, and return whether it existed. The two are independent."""
        job = self._definition.name if item is None else self._job_of(item)
        store = self._new_store()
        return operations.resume(store, job, store.name)

    def trigger(
        self, item: str, *, due: datetime | None = None, again: bool = False, timeout: float | timedelta | None = -1
    ) -> JobRun:
        """Like `Job.trigger`, for `item`. The run needs a slot. A single run happens now, instead of at its time.

        To repeat a failed run after the item has been given another time, pass its `due`. The item keeps the new time.
        Without `due`, the future run starts instead, and `coord job run` prints a warning. The item is listed as
        failing until you repeat the run, a later run succeeds, or you remove the item.

        An item keeps its last three runs, and the traceback of its latest attempt. To trigger an older run, which may
        have succeeded, pass `again=True`.
        """
        return trigger_job(self._caller, self._job_of(item), due, again, timeout)

    def _job_of(self, item: str, *, is_stored: bool = False) -> str:
        item = check_name(item, "item", _ITEM_BYTES_MAX, is_stored=is_stored)
        check_name(escaped_item(item), "escaped item", _ITEM_BYTES_MAX, is_stored=is_stored)
        return item_job(self._definition.name, item)

    def _new_store(self) -> CoordinatorStore:
        seconds = self._caller.await_group(None) or self._caller.default_timeout
        store = CoordinatorStore(self._caller)
        store.deadline = deadline_after(store.clock(), seconds)
        return store

    def _check_room(self, store: CoordinatorStore, item: str) -> None:
        self._allowance -= 1
        if self._allowance > 0 and store.clock() < self._recount_at:
            return
        items = sum(bool(job_at(path)) for path in store.keys(SCHEDULES))
        completed = len(store.keys(COMPLETED))
        path = COMPLETED + self._job_of(item)
        while items < ITEMS_MAX and completed >= COMPLETED_MAX and store.retention.make_room(path, (COMPLETED,)):
            completed = len(store.keys(COMPLETED))
        room = min(ITEMS_MAX - items, COMPLETED_MAX - completed)
        if room <= 0:
            raise QuotaExceeded(
                f"Item {item!r} was not added. The group has {items} of at most {ITEMS_MAX} items, and {completed} of "
                f"at most {COMPLETED_MAX} have completed a single run in the last two days. Remove items, or use one "
                "schedule that processes the due rows of a table."
            )
        self._allowance = int(room * _SHARE)
        self._recount_at = store.clock() + _RECOUNT_SECONDS


def _describe(stored: StoredTimetable, now: float) -> ScheduleItem:
    due = stored["next"] or 0
    try:
        timetable = stored_timetable(stored.get("when"), stored.get("tz"))
    except ConfigurationError:  # this machine may lack the time zone, and the other items must still be listed
        return ScheduleItem(stored.get("when", ""), stored.get("tz", ""), datetime.fromtimestamp(due, UTC))
    moment = timetable.moment(due)
    if isinstance(timetable, SingleTime):
        return ScheduleItem(moment, timetable.tz, moment)
    return ScheduleItem(timetable.when, timetable.tz, moment if due > now else timetable.next_moment(now))


def _timetable(when: str | float | timedelta | datetime, tz: str) -> Timetable:
    if isinstance(when, datetime):
        if when.utcoffset() is None:
            raise ConfigurationError(f"when={when} has no time zone. Nothing was changed. Pass an aware datetime.")
        return SingleTime(when.timestamp(), tz)
    timetable = Timetable(in_seconds(when, "when"), tz)
    if problem := timetable.oversized_step():
        raise ConfigurationError(f"when={when!r} would run more often than intended. {problem}")
    return timetable


def _new_value(
    timetable: Timetable, jitter: Jitter, now: float, grace: float | None, immediately: bool
) -> StoredTimetable:
    value: StoredTimetable = {"when": timetable.when, "tz": timetable.tz, "since": now, "renewed": now}
    value["edit"] = os.urandom(8).hex()
    value["grace"] = grace  # for listings, which do not know the declaration
    if isinstance(timetable, SingleTime):
        start = jitter.start(timetable.due, None)
        if grace is not None and start < now:
            value["grace"] = max(0.0, start + grace - now)  # a time in the past has used up some of it
        return value | next_fields(timetable, timetable.due) | {"start": max(now, start)}
    if immediately and (first := timetable.latest(now)):
        return value | next_fields(timetable, first) | {"first": first, "start": now}
    return value | next_fields(timetable, timetable.after(now), jitter)
