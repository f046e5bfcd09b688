"""The settings and runs of a scheduled job, and the config key that stores its timetable."""

from __future__ import annotations

import math
from collections.abc import Callable, Mapping, Sequence
from datetime import UTC, datetime, timedelta, tzinfo
from functools import partial
from typing import TYPE_CHECKING, Any
from zoneinfo import ZoneInfo

from coord._consensus.names import shown_job
from coord._durations import in_seconds
from coord._extensions.jobs import plan as rules
from coord._extensions.jobs.once import JobSettings
from coord._extensions.jobs.project_zone import check_zone
from coord._extensions.jobs.records import DONE, NEWEST, RAN, JobRun, check_due, check_duration, check_flag, record_path
from coord._extensions.jobs.store import CoordinatorStore
from coord._features.callables import Decorated
from coord._features.calls.caller import Caller, CallerVar
from coord._features.config.config_map import ConfigMap
from coord._features.usage.arguments import NAME_BYTES_MAX, check_name
from coord._features.usage.callbacks import check_result
from coord._logs.logs import Log
from coord._records.job_summary import summarize
from coord._records.job_trigger import Trigger
from coord._records.schedule_summary import declared_in
from coord._records.timetable import SCHEDULES, SERVING, Timetable, period_key
from coord._records.update import Put, Update
from coord.errors import ConfigurationError, Conflict, CoordError

if TYPE_CHECKING:
    from coord._client.loop import Loop
    from coord._concurrency.threads import Task
    from coord._extensions.jobs.invocation import JobInvocation
    from coord._features.locks.hold import Hold
    from coord._features.work import WorkCall

_log = Log("coord.jobs")


#: The declared schedules by name.
DECLARED: CallerVar[dict[str, Schedule]] = CallerVar(dict, per_lifetime=False)


class Schedule:
    """The validated arguments of `Coordinator.schedule`, and the scheduled function.

    It has no mutable state, so it keeps working after a fork or restart.
    """

    #: Set by `coord._extensions.jobs.schedule.declare`.
    function: Decorated
    #: Whether this is an item of a set. See `coord._extensions.jobs.sets`.
    is_item = False

    def __init__(
        self,
        caller: Caller,
        name: str,
        when: str | float | timedelta,
        *,
        tz: str | tzinfo,
        grace: float | timedelta | None,
        retry: float | timedelta | None,
        jitter: float | timedelta = 0,
        immediately: bool = False,
        **options: Any,
    ) -> None:
        """Validate the arguments. See `JobSettings` for the `options`."""
        self.name = check_name(name, "job", NAME_BYTES_MAX)
        self.timetable = Timetable(in_seconds(when, "when"), zone_name(tz))
        #: The argument, which may be `DEFAULT_ZONE`.
        self.tz = tz
        check_zone(caller, self.timetable, tz, may_configure=False)
        if problem := self.timetable.oversized_step():
            raise ConfigurationError(f"Schedule {self.name!r} would run more often than intended. {problem}")
        grace, jitter = in_seconds(grace, "grace"), in_seconds(jitter, "jitter")
        check_duration("grace", grace)
        options["zone"] = self.timetable.zone
        self.caller, self.grace, self.path = caller, grace, self.timetable.path(self.name)
        #: The config key of the timetable, as the SERVING keys list it.
        self.definition = self.path.removeprefix(SCHEDULES)
        self._jitter = rules.Jitter(self.name, check_jitter(jitter, self.timetable))
        self._immediately = check_flag("immediately", immediately)
        options |= {"backoff": True} if retry is None else {"retry": retry}
        self.job = JobSettings(caller, self.name, key="unused", keep=rules.keep_seconds(self.timetable), **options)
        self.job.controls.timetable = self.timetable

    def new_plan(self) -> rules.SchedulePlan:
        return rules.SchedulePlan(self.timetable, self.grace, self._jitter, immediately=self._immediately)

    def new_store(self, *arguments: Any, **keywords: Any) -> CoordinatorStore:
        """Return the store for one run. The arguments are those of `CoordinatorStore`, after the caller."""
        return CoordinatorStore(self.caller, *arguments, **keywords)

    def is_declared(self) -> bool:
        return DECLARED.get(self.caller).get(self.name) is self

    def has_missed_run(self, store: CoordinatorStore, stored: rules.StoredTimetable, due: float) -> bool:
        """Return whether to report that the run before `due` never started. Only an item can wait that long."""
        return False

    def has_moved_on(self, store: CoordinatorStore, due: float) -> bool:
        """Return whether an edit has dropped the run for `due`. Only an item can be edited."""
        return False

    def has_same_times(self, other: Schedule) -> bool:
        """Return whether the plan of this schedule is valid for `other` too."""
        return (self.path, self.grace, self._jitter) == (other.path, other.grace, other._jitter)

    def is_responsive(self, loop: Loop, on_response: Task) -> bool:
        """Return whether a call of the function would start promptly. If not, post `on_response` once it would.

        Runs on the loop's thread, after `can_run` has returned True.
        """
        return True

    def can_run(self) -> bool:
        """Return whether this process is able to call the function now."""
        return True

    def call(self, due: float, hold: Hold, run: JobInvocation, work: WorkCall) -> None:
        """Call the scheduled function on behalf of the timer, and block until it has finished."""
        work.run(self._bind(due, hold), partial(check_result, what="schedule"))

    def _bind(self, due: float, hold: Hold) -> Callable[[], Any]:
        return partial(self.function.invoke, (), {}, {"due": self.timetable.moment(due), "hold": hold})

    def new_run(self, due: float, store: CoordinatorStore, first: object, next_start: float) -> JobInvocation:
        """Return the `JobInvocation` for the timer's run at `due`. `first` is that field of the timetable's key."""
        grace_end = self._grace_end(due, first)
        key = period_key(due)
        return self.job.new_run(self.function, self.name, key, False, store, grace_end=grace_end, next_start=next_start)

    def _grace_end(self, due: float, first: object) -> float:
        if self.grace is None or due == first:
            return math.inf
        return self._jitter.start(due, self.timetable.after(due)) + self.grace

    def check_call(self, arguments: Sequence[object], keywords: Mapping[str, object], due: object) -> None:
        """Raise TypeError if the arguments of a call do not fit the function."""
        if due is None and arguments and isinstance(arguments[0], datetime):
            # It would go to another parameter, and the call would use up the newest due time.
            raise TypeError(
                f"Schedule {self.name!r} was not run, because its first argument is a datetime and `due` is missing. "
                "Pass the due time by keyword: due=..."
            )
        self.function.prepare(arguments, keywords)

    def prepare_manual_run(self, moment: object) -> tuple[float, JobInvocation]:
        """Prepare a manual run, and return its due time and its `JobInvocation`.

        `moment` is the requested due time, which is validated here. None selects the most recent due time.
        """
        store = CoordinatorStore(self.caller)
        due, is_backfill = self._select_due(check_due(self.name, moment), store, None)
        return due, self.job.new_run(self.function, self.name, period_key(due), is_backfill, store)

    def prepare_triggered_run(
        self, store: CoordinatorStore, trigger: Trigger, first: object = None
    ) -> tuple[float, JobInvocation]:
        """Like `prepare_manual_run`, but a time without a zone is in the schedule's time zone."""
        moment = datetime.fromisoformat(trigger.due) if trigger.due else None
        if moment is not None and moment.tzinfo is None:
            moment = moment.replace(tzinfo=self.timetable.zone)
        if moment is not None and self._is_former_run(store, due := round(moment.timestamp(), 3)):
            is_backfill = True
        else:
            due, is_backfill = self._select_due(moment, store, trigger)
        grace_end = self._grace_end(due, first)
        return due, self.job.new_run(self.function, self.name, period_key(due), is_backfill, store, trigger, grace_end)

    def _is_former_run(self, store: CoordinatorStore, due: float) -> bool:
        """Return whether a run for `due` was started under another timetable, and is still on record."""
        return bool(store.read(record_path(self.name, period_key(due)), True)[1]) and not self.timetable.includes(due)

    def _select_due(
        self, moment: datetime | None, store: CoordinatorStore, trigger: Trigger | None
    ) -> tuple[float, bool]:
        """Return the due time of a manual run, and whether it is a backfill. Raises ValueError for an invalid time."""
        now = store.now()
        requested = now if moment is None else moment.timestamp()
        if requested > now:
            raise ValueError(f"due={moment} is in the future, and the timer would skip it. Pass a past due time.")
        due = self.timetable.latest(requested) if requested >= 0 else None
        if due is None or (moment is not None and due != requested):
            advice = "Pass a later time." if due is None else f"The previous due time is {self.timetable.moment(due)}."
            raise ValueError(f"{moment or 'Now'} is not a due time of schedule {shown_job(self.name)}. {advice}")
        # A backfill does not become the job's current period.
        return due, due != self.timetable.latest(now)

    def record_manual_run(self, due: float, report: JobRun) -> JobRun:
        """Clear the overdue alert after a manual call has completed a run, and return `report`.

        The timers may have given up on that run, in which case they would not clear the alert.
        """
        if report.outcome in (RAN, DONE):
            try:
                self.complete(CoordinatorStore(self.caller), due, ran=False)
            except CoordError as error:
                _log.warning(
                    "Schedule %s may be reported as overdue although it has run: %s", shown_job(self.name), error
                )
        return report

    def complete(self, store: CoordinatorStore, due: float, *, ran: bool, is_recorded: bool = False) -> None:
        """Record in the timetable's config key that the run at `due` has completed.

        `ran` is true if this process's timer performed the run, and `is_recorded` if its `completion` was committed.
        """
        if not is_recorded:
            self.update_key(store, lambda stored: self._completed(stored, due, store.now(), ran))

    def completion(
        self, store: CoordinatorStore, stored: rules.StoredTimetable, revision: int, due: float, *, ran: bool
    ) -> Update | None:
        """Return the update that `complete` commits if the key still has the value `stored`, at `revision`."""
        value = self._completed(stored, due, store.now(), ran)
        return None if value is None or value == stored or not revision else self._update(store, value, revision)

    def _completed(
        self, stored: rules.StoredTimetable | None, due: float, now: float, ran: bool
    ) -> rules.StoredTimetable | None:
        if not self.timetable.includes(due):
            return stored
        return rules.completed(self.timetable, stored, due, now, ran=ran, jitter=self._jitter)

    def _update(self, store: CoordinatorStore, value: rules.StoredTimetable, revision: int) -> Update:
        return Update({self.path: revision}, [Put(self.path, value, rules.key_ttl(value, store.now()))])

    def was_replaced(self, stored: rules.StoredTimetable, due: float, now: float) -> bool:
        """Return whether the run at `due` must be skipped, because another timetable has run in its place."""
        config, prefix = ConfigMap(self.caller), self.path.rpartition("/")[0] + "/"
        keys = config.items(prefix, linearizable=True)
        # The prefix also matches the keys of a job such as NAME/part.
        others = (rules.parse(value) for path, value in keys if "/" not in path.removeprefix(prefix))
        if not rules.is_replaced(stored, others, due, now) or record_path(self.name, period_key(due)) in config:
            return False
        # A timetable that has not completed a run in this period, such as a withdrawn canary's, has replaced nothing.
        newest, previous = str(config.get(NEWEST + self.name, "")), self.timetable.latest(due - 0.001) or 0.0
        path = record_path(self.name, newest)
        if (last := summarize(path, config.get(path))) is None or last.state != DONE or newest <= period_key(previous):
            return False
        _log.warning(
            "Schedule %s skips its missed run for %s, because the job ran for %s under another schedule. To run it "
            "anyway, use `coord job run`.",
            *(shown_job(self.name), period_key(due), newest),
        )
        return True

    def update_key[T: rules.StoredTimetable | None](
        self, store: CoordinatorStore, change: Callable[[rules.StoredTimetable | None], T]
    ) -> tuple[T, int]:
        """Apply `change` to the stored timetable. Return the result, and the key's revision or 0 if it was written.

        The key is written only if its value changes.
        """
        found, revision = store.read(self.path, False)
        while True:
            value = change(stored := rules.parse(found))
            try:
                if value is None or value == stored:
                    return value, revision
                store.commit(self._update(store, value, revision))
                return value, 0
            except Conflict:
                conflicted, (found, revision) = revision, store.read(self.path, True)
                if revision == conflicted:
                    raise  # No other write came first, so a retry cannot help.


def forget_timetables(store: CoordinatorStore, schedules: Sequence[Schedule]) -> None:
    """Delete the timetables' keys of those `schedules` that no live worker declares."""
    # A worker that starts renews the key, so the revision protects a declaration that is not announced yet.
    keys = [(schedule, *store.read(schedule.path, True)) for schedule in schedules]
    live = {definition for _, value in store.items(SERVING) for definition in declared_in(value)}
    for schedule, stored, revision in keys:
        while revision and schedule.definition not in live:
            try:
                store.delete(schedule.path, revision)
                break
            except Conflict:
                # The end of a run changes the key too, but does not renew it.
                conflicted, (found, revision) = revision, store.read(schedule.path, True)
                if revision == conflicted or _renewed(found) != _renewed(stored):
                    break


def _renewed(value: object) -> object:
    return (rules.parse(value) or {}).get("renewed")


def zone_name(tz: str | tzinfo) -> str:
    """Return the name under which the group stores a time zone. `Timetable` validates it."""
    if not isinstance(tz, tzinfo):
        return tz
    if tz == UTC:
        return "UTC"
    if isinstance(tz, ZoneInfo) and tz.key is not None:
        return tz.key
    if isinstance(name := getattr(tz, "zone", None), str):  # pytz
        return name
    raise ConfigurationError(
        f"tz={tz!r:.100} has no IANA name, so other workers could not load it. Pass a name such as 'Europe/Berlin', a "
        "ZoneInfo or pytz zone with such a name, or datetime.UTC."
    )


def check_jitter(jitter: object, timetable: Timetable) -> float:
    if not isinstance(jitter, int | float) or isinstance(jitter, bool) or not 0 <= jitter < 1e9:
        raise ConfigurationError(f"jitter={jitter!r:.100} is invalid. Pass a non-negative number of seconds.")
    if jitter >= timetable.period_floor and jitter >= (period := timetable.shortest_period()):
        raise ConfigurationError(
            f"jitter={jitter!r} is too long, because when={timetable.when!r} can be due again after {period:g} s. Pass "
            "a jitter that is shorter than that period."
        )
    return float(jitter)
