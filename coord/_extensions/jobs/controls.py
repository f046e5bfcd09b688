"""Implements the methods of a decorated job, such as `pause` and `trigger`.

`coord._extensions.jobs.once.Job` documents them.
"""

from collections.abc import Callable, Container
from datetime import datetime, timedelta, tzinfo
from functools import partial
from typing import Any

from coord._consensus.names import shown_job
from coord._durations import deadline_after, in_seconds
from coord._extensions.jobs import operations, successes, triggers
from coord._extensions.jobs.records import DONE, RAN, JobRun, check_due
from coord._extensions.jobs.store import CoordinatorStore
from coord._features.callables import Name
from coord._features.calls.caller import Caller, CallerVar
from coord._features.config.config_map import ConfigMap
from coord._features.usage.arguments import NAME_BYTES_MAX, check_name, timeout_seconds
from coord._platform.clock import timestamp
from coord._records.timetable import Timetable
from coord.errors import CoordError

#: A view of the keys of `definition.DECLARED`. That module imports this one.
SCHEDULE_NAMES: CallerVar[Container[str]] = CallerVar(tuple, per_lifetime=False)
#: Replaces the timer's part in `Job.trigger` inside `coord.testing.in_memory`.
RUN_TRIGGERED: CallerVar[Callable[[Caller, str, datetime | None, bool, float], JobRun] | None]
RUN_TRIGGERED = CallerVar(lambda: None, per_lifetime=False)


class JobControls:
    #: None for a `once` job.
    timetable: Timetable | None = None

    def __init__(self, caller: Caller, name: Name, zone: tzinfo | None) -> None:
        """Create the controls. `zone` is the time zone of a schedule, and None for a `once` job."""
        self._caller, self._name, self._zone = caller, name, zone

    def methods(self) -> dict[str, Callable[..., Any]]:
        methods: list[Callable[..., Any]] = [self.pause, self.resume, self.trigger, self.last_success, self.next_due]
        return {method.__name__: method for method in methods}

    def pause(self, duration: float | timedelta | None = None, *, reason: str = "", name: str | None = None) -> None:
        name, store = self._resolve(name), CoordinatorStore(self._caller)
        operations.pause(store, name, store.name, in_seconds(duration, "duration"), reason)

    def resume(self, *, name: str | None = None) -> bool:
        name, store = self._resolve(name), CoordinatorStore(self._caller)
        return operations.resume(store, name, store.name)

    def trigger(
        self, *, due: datetime | None = None, again: bool = False, timeout: float | timedelta | None = -1
    ) -> JobRun:
        name = self._name
        if not isinstance(name, str) or name not in SCHEDULE_NAMES.get(self._caller):
            if self._zone is not None:
                raise CoordError(f"Job {name!r} was not run, because this process has withdrawn its schedule. Call it.")
            raise TypeError("Only a schedule can be triggered. To run a `once` job, call it.")
        return trigger_job(self._caller, name, due, again, timeout)

    def last_success(self) -> datetime | None:
        if self._zone is None or not isinstance(self._name, str):
            raise TypeError("Only a schedule has due times. A `once` job can store its progress in the config map.")
        items = partial(ConfigMap(self._caller).items, linearizable=True)
        due = successes.last_success(items, self._name, CoordinatorStore(self._caller).now())
        return None if due is None else datetime.fromtimestamp(due, self._zone)

    def next_due(self) -> datetime:
        if self.timetable is None:
            raise TypeError("Only a schedule has due times. A `once` job runs when it is called.")
        loop = self._caller.loop
        return self.timetable.next_moment(timestamp() if loop is None else loop.wall_clock())

    def _resolve(self, name: str | None) -> str:
        if callable(self._name) == (name is None):
            raise TypeError("Pass name=... if, and only if, the job's name is a function of its arguments.")
        return check_name(self._name if name is None else name, "job", NAME_BYTES_MAX)


def trigger_job(
    caller: Caller, name: str, due: datetime | None, again: bool, timeout: float | timedelta | None
) -> JobRun:
    store = CoordinatorStore(caller)
    timeout_seconds(timeout, caller.default_timeout)  # reject an invalid timeout before starting
    seconds = timeout_seconds(caller.await_start(timeout), caller.default_timeout)
    if (run_triggered := RUN_TRIGGERED.get(caller)) is not None:
        return run_triggered(caller, name, check_due(name, due), bool(again), seconds)
    store.deadline = deadline_after(store.clock() + triggers.WITHDRAW_SECONDS, seconds)
    key, attempt = triggers.trigger(store, name, store.name, check_due(name, due), bool(again), seconds)
    if attempt is not None and attempt.state != DONE:
        details = attempt.error or "its worker died or lost the lock"
        raise CoordError(f"Job {shown_job(name)} failed in {attempt.worker}: {details}\n{attempt.traceback}".rstrip())
    return JobRun(DONE if attempt is None else RAN, key)
