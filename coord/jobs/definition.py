"""The settings and runs of a scheduled job, and the config key that stores its timetable."""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from datetime import datetime
from typing import TYPE_CHECKING, TypeVar

from coord.api.callables import Decorated
from coord.api.checks import NAME_BYTES_MAX, check_name
from coord.api.config_map import ConfigMap
from coord.errors import ConfigurationError, Conflict, CoordError
from coord.jobs import plan as rules
from coord.jobs.once import JobRun, JobSettings
from coord.jobs.records import DONE, RAN, record_path
from coord.system.logs import Log
from coord.wire.timetable import Timetable, period_key

if TYPE_CHECKING:
    from coord.api.hold import Hold
    from coord.calls.caller import Caller
    from coord.jobs.invocation import JobInvocation

_log = Log("coord.jobs")

T = TypeVar("T", bound="rules.StoredTimetable | None")


class Schedule:
    """The validated arguments of `Coordinator.schedule`, and the scheduled function.

    It has no mutable state, so it keeps working after a fork or restart.
    """

    #: Set by `coord.jobs.schedule.declare`.
    function: Decorated

    def __init__(
        self,
        caller: Caller,
        name: str,
        when: str | float,
        *,
        tz: str,
        grace: float | None,
        attempts: int | None,
        retry: float,
    ) -> None:
        self.name = check_name(name, "job", NAME_BYTES_MAX)
        self.timetable = Timetable(when, tz)
        if grace is not None and (not isinstance(grace, int | float) or isinstance(grace, bool) or not 0 < grace < 1e9):
            raise ConfigurationError(
                f"grace={grace!r} is invalid. Pass None, or a positive number of seconds that is less than a billion."
            )
        self.caller, self.grace, self.path = caller, grace, self.timetable.path(self.name)
        keep = rules.keep_seconds(self.timetable)
        self.job = JobSettings(caller, self.name, key="unused", attempts=attempts, retry=retry, keep=keep)

    def can_run(self) -> bool:
        """Return whether this process is able to call the function now."""
        return True

    def call(self, due: float, hold: Hold) -> object:
        """Call the scheduled function on behalf of the timer, and block until it has finished."""
        return self.function.call((), {}, due=self.timetable.moment(due), hold=hold)

    def new_run(self, due: float, *, explicit: bool = False) -> JobInvocation:
        """Return the `JobInvocation` for `due`. `explicit` marks a backfill, which does not become the job's current
        period."""
        return self.job.new_run(self.name, period_key(due), explicit)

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
        if moment is not None and not isinstance(moment, datetime):
            raise TypeError(f"due={moment!r:.100} is not a datetime. Pass a time when {self.name!r} is due.")
        if moment is not None and moment.utcoffset() is None:
            raise ValueError(f"due={moment} has no time zone. Pass an aware datetime.")
        now = self.caller.running_loop().wall_clock()
        requested = now if moment is None else moment.timestamp()
        if requested > now:
            raise ValueError(f"due={moment} is in the future, and the timer would skip it. Pass a past due time.")
        due = self.timetable.latest(requested) if requested >= 0 else None
        if due is None or (moment is not None and due != requested):
            advice = "Pass a later time." if due is None else f"The previous due time is {self.timetable.moment(due)}."
            raise ValueError(f"{moment or 'Now'} is not a due time of schedule {self.name!r}. {advice}")
        return due, self.new_run(due, explicit=due != self.timetable.latest(now))

    def report_manual_run(self, due: float, report: JobRun) -> JobRun:
        """Clear the overdue alert after a manual call has completed a run, and return `report`.

        The timers may have given up on that run, in which case they would not clear the alert.
        """
        if report.outcome in (RAN, DONE):
            try:
                self.complete(due, ran=False)
            except CoordError as error:
                _log.warning("Schedule %r may be reported as overdue although it has run: %s", self.name, error)
        return report

    def complete(self, due: float, *, ran: bool) -> None:
        """Record in the timetable's config key that the run at `due` has completed.

        `ran` is true if this process's timer performed the run.
        """
        clock = self.caller.running_loop().wall_clock
        self.update_key(lambda stored: rules.completed(self.timetable, stored, due, clock(), ran=ran))

    def was_replaced(self, stored: rules.StoredTimetable, due: float, now: float) -> bool:
        """Return whether the run at `due` was skipped because a different timetable was in effect."""
        config, prefix = ConfigMap(self.caller), self.path.rpartition("/")[0] + "/"
        keys = config.items(prefix, linearizable=True)
        # The prefix also matches the keys of a job such as NAME/part.
        others = (rules.parse(value) for path, value in keys if "/" not in path.removeprefix(prefix))
        return rules.is_replaced(stored, others, due, now) and record_path(self.name, period_key(due)) not in config

    def update_key(self, change: Callable[[rules.StoredTimetable | None], T]) -> T:
        """Apply `change` to the stored timetable, and return the result. The key is written only if its value
        changes."""
        config, loop = ConfigMap(self.caller), self.caller.running_loop()
        entry = config.entry(self.path)
        while True:
            stored, revision = (None, 0) if entry is None else (rules.parse(entry.value), entry.revision)
            value = change(stored)
            try:
                if value is not None and value != stored:
                    ttl = rules.key_ttl(value, loop.wall_clock())
                    config.compare_and_set(self.path, value, revision=revision, ttl=ttl)
            except Conflict as conflict:
                entry = conflict.entry
                if revision == (0 if entry is None else entry.revision):
                    raise  # No other write came first, so a retry cannot help.
            else:
                if value is not None and (listener := loop.engine.counters.record_listener) is not None:
                    listener(self.path, value)
                return value
