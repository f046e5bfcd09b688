"""The settings of a set, and the schedule that the timer gets for one of its items."""

import math
from collections.abc import Callable
from datetime import datetime, timedelta, tzinfo
from functools import partial
from typing import Any

from coord._consensus.machine.commands import PERMITS_MAX
from coord._consensus.names import MARKER, item_of
from coord._durations import in_seconds
from coord._extensions.jobs.definition import Schedule, check_jitter, zone_name
from coord._extensions.jobs.once import JobSettings
from coord._extensions.jobs.plan import Jitter, SchedulePlan, StoredTimetable, Superseded, parse
from coord._extensions.jobs.records import RECORDS, check_duration, check_flag, record_path
from coord._extensions.jobs.sets.store import RECORDS_MAX, ItemStore, check_edit, completion, deletion
from coord._extensions.jobs.store import CoordinatorStore
from coord._features.callables import Decorated
from coord._features.calls.caller import Caller, CallerVar
from coord._features.locks.hold import Hold
from coord._features.usage.arguments import check_name, check_number
from coord._records.job_items import ANNOUNCED, timetable_path
from coord._records.job_pause import expired_pause_path, pause_path, pause_scopes, read_pause
from coord._records.job_trigger import Trigger
from coord._records.timetable import SingleTime, Timetable, period_key, stored_timetable
from coord._records.update import Put, Update
from coord.errors import ConfigurationError, Conflict

#: With the longest item, the name of an item's job is then still a valid job name.
_NAME_BYTES_MAX = 64
#: A timetable that was written this many seconds in the future comes from a wrong clock.
SKEW_SECONDS = 300.0

#: The declared sets by name.
SETS: CallerVar[dict[str, SetDefinition]] = CallerVar(dict, per_lifetime=False)


class SetDefinition:
    """The validated arguments of `Coordinator.schedule_set`, and the function."""

    function: Decorated

    def __init__(
        self,
        caller: Caller,
        name: str,
        item_class: Callable[[SetDefinition, str, StoredTimetable], ItemSchedule],
        *,
        max_running: int,
        tz: str | tzinfo,
        grace: float | timedelta | None,
        retry: float | timedelta | None,
        jitter: float | timedelta,
        immediately: bool,
        replace: bool,
        **options: Any,
    ) -> None:
        self.caller = caller
        self.name = check_name(name, "schedule set", _NAME_BYTES_MAX)
        if MARKER in self.name:
            raise ConfigurationError(f"The name {name!r} contains {MARKER!r}, which separates a set from its items.")
        check_number("max_running", max_running, 1, PERMITS_MAX)
        self.tz = zone_name(tz)
        any_timetable = SingleTime(0.0, self.tz)
        self.grace = in_seconds(grace, "grace")
        check_duration("grace", self.grace)
        self.jitter = check_jitter(in_seconds(jitter, "jitter"), any_timetable)
        self.immediately = check_flag("immediately", immediately)
        self.replace = check_flag("replace", replace)
        options |= {"backoff": True} if retry is None else {"retry": retry}
        self.job = JobSettings(caller, self.name, key="unused", zone=any_timetable.zone, slots=max_running, **options)
        #: Takes the job's name and the value of its timetable's key. Raises ConfigurationError if that is invalid here.
        self.item = partial(item_class, self)


class ItemSchedule(Schedule):
    """One timetable of an item. Only `set` creates its key, and the runs advance that key."""

    is_item = True

    def __init__(self, of: SetDefinition, name: str, stored: StoredTimetable) -> None:
        self._set = of
        self._stored = stored
        self._edit = stored.get("edit", "")
        self._jitter = Jitter(name, of.jitter)
        self.caller = of.caller
        self.function = of.function
        self.job = of.job
        self.grace = of.grace
        self.name = name
        self.timetable = stored_timetable(stored.get("when"), stored.get("tz"))
        self.path = timetable_path(name)
        self.definition = of.name + ANNOUNCED

    def is_declared(self) -> bool:
        return SETS.get(self.caller).get(self._set.name) is self._set

    def new_plan(self) -> SchedulePlan:
        return _ItemPlan(self.timetable, self.grace, self._jitter, self._stored)

    def new_store(self, *arguments: Any, **keywords: Any) -> CoordinatorStore:
        return ItemStore(self.name, self._edit, self.caller, *arguments, **keywords)

    def _bind(self, due: float, hold: Hold) -> Callable[[], Any]:
        injected = {"due": self.timetable.moment(due), "hold": hold}
        return partial(self.function.invoke, (item_of(self.name),), {}, injected)

    def _select_due(
        self, moment: datetime | None, store: CoordinatorStore, trigger: Trigger | None
    ) -> tuple[float, bool]:
        timetable = self.timetable
        if isinstance(timetable, SingleTime) and (moment is None or round(moment.timestamp(), 3) == timetable.due):
            return timetable.due, False  # it runs now, instead of at its time
        due, is_backfill = super()._select_due(moment, store, trigger)
        if moment is not None and not (trigger and trigger.again) and self._may_have_forgotten(store, due):
            raise ValueError(
                f"The run for {moment} was not started, because it may already have succeeded. An item keeps only its "
                f"last {RECORDS_MAX} runs. To run it anyway, pass again=True or --again."
            )
        return due, is_backfill

    def _may_have_forgotten(self, store: CoordinatorStore, due: float) -> bool:
        """Return whether a record for `due` may have been deleted to make room. The newest record never is."""
        paths = store.keys(f"{RECORDS}{self.name}/")
        path = record_path(self.name, period_key(due))
        return len(paths) >= RECORDS_MAX and path not in paths and path < max(paths)

    def has_missed_run(self, store: CoordinatorStore, stored: StoredTimetable, due: float) -> bool:
        if stored["next"] >= due or (previous := self.timetable.latest(due - 0.001)) is None:
            return False
        paths = [path(name) for name in pause_scopes(self.name) for path in (pause_path, expired_pause_path)]
        pauses = filter(None, (read_pause(path, store.read(path, False)[0]) for path in paths))
        was_paused = any(pause.ends is None or pause.ends > previous for pause in pauses)
        return not was_paused and not store.read(record_path(self.name, period_key(previous)), False)[1]

    def has_moved_on(self, store: CoordinatorStore, due: float) -> bool:
        stored = parse(store.read(self.path, True)[0])
        return stored is not None and stored.get("edit") != self._edit and stored["next"] != due

    def completion(
        self, store: CoordinatorStore, stored: StoredTimetable, revision: int, due: float, *, ran: bool
    ) -> Update | None:
        if isinstance(self.timetable, SingleTime) or not self.timetable.includes(due):
            return completion(store, self.name, due)
        return super().completion(store, stored, revision, due, ran=ran)

    def complete(self, store: CoordinatorStore, due: float, *, ran: bool, is_recorded: bool = False) -> None:
        if not isinstance(self.timetable, SingleTime):
            super().complete(store, due, ran=ran, is_recorded=is_recorded)
            return
        if due != self.timetable.due:
            return  # an earlier run was repeated, and the item keeps its time
        # If this step fails or is lost, the next check finds the run done, and repeats the step.
        value, revision = store.read(self.path, True)
        if (parse(value) or {}).get("edit") == self._edit:
            update = deletion(store, self.name, revision)
            try:
                store.commit(update._replace(puts=completion(store, self.name, due).puts))
            except Conflict as conflict:
                raise Superseded("The item was changed while it was being deleted.") from conflict

    def _completed(self, stored: StoredTimetable | None, due: float, now: float, ran: bool) -> StoredTimetable | None:
        is_own = stored is not None and stored.get("edit") == self._edit
        return super()._completed(stored, due, now, ran=False) if is_own else stored

    def _update(self, store: CoordinatorStore, value: StoredTimetable, revision: int) -> Update:
        return Update({self.path: revision}, [Put(self.path, value | {"renewed": store.now(), "grace": self.grace})])


class _ItemPlan(SchedulePlan):
    """Never runs a due time before the key's `next`, because an item has too few records to prevent a repeat."""

    def __init__(self, timetable: Timetable, grace: float | None, jitter: Jitter, stored: StoredTimetable) -> None:
        super().__init__(timetable, grace, jitter)
        self._edit = stored.get("edit", "")
        self._first = stored.get("first")
        self.accept(stored)
        self._move_to(self._next)

    def upkeep_at(self, now: float) -> float:
        return math.inf

    def refreshed(self, stored: StoredTimetable | None, was_replaced: object) -> StoredTimetable:
        return check_edit(stored, self._edit)

    def accept(self, stored: StoredTimetable) -> None:
        self._next: float = math.inf if stored["next"] is None else stored["next"]

    def pending(self) -> float | None:
        return super().pending() if self._due >= self._next else None
