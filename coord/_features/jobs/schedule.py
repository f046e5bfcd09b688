"""The `coordinator.schedule(...)` decorator, which runs a `once` job from a built-in timer.

`coord._features.jobs.timer` starts the runs, and `coord._features.jobs.plan` decides when.
"""

from __future__ import annotations

from collections.abc import Callable
from datetime import datetime
from functools import partial
from typing import TYPE_CHECKING, Any, TypeVar

from coord._features.callables import Decorated
from coord._features.jobs.definition import Schedule
from coord._features.jobs.once import Job, execute
from coord._features.jobs.records import JobRun
from coord._features.jobs.timer import start
from coord._platform.logs import Log
from coord.errors import ConfigurationError

if TYPE_CHECKING:
    from coord._client.loop import Loop
    from coord._features.calls.caller import Caller

_log = Log("coord.jobs")

T = TypeVar("T")

#: The parameters that a scheduled function may ask for.
INJECTED = "due", "hold"


def schedule(caller: Caller, name: str, when: str | float, **options: Any) -> Callable[[Callable[..., T]], Job[T]]:
    """Implement `Coordinator.schedule`."""
    declared = Schedule(caller, name, when, **options)

    def decorate(fn: Callable[..., T]) -> Job[T]:
        function = Decorated(fn, "schedule", INJECTED, declared.name)

        def run(*arguments: Any, due: datetime | None = None, **keywords: Any) -> JobRun:
            declared.check_call(arguments, keywords, due)
            at, steps = declared.prepare_manual_run(due)
            invoke = partial(function.call, arguments, keywords, due=declared.timetable.moment(at))
            job = declared.job
            report = job.report(steps) if steps.is_done() else execute(job, steps, lambda hold: invoke(hold=hold))
            return declared.report_manual_run(at, report)

        def call(*arguments: Any, **keywords: Any) -> Any:
            return run(*arguments, **keywords).result

        decorated: Job[T] = function.wrap(call, run, **declared.job.controls.methods())
        declare(declared, function, decorated)
        return decorated

    return decorate


def declare(declared: Schedule, function: Decorated, job: object) -> None:
    """Register `function` with the timer. It stays scheduled after each restart and in forked children.

    `job` is the decorator's result, which has inherited the attributes of the function.
    """
    try:
        function.prepare((), {})
    except TypeError as error:
        raise TypeError(
            f"{function.label} cannot be scheduled, because the timer passes only `due` and `hold`. Add default values "
            "for its other parameters, or pass a functools.partial or a bound method."
        ) from error
    schedules = declared.caller.schedules
    other = schedules.get(declared.name)
    # The same code may run twice, as in an application factory, or in a script that is also imported.
    if other is not None and (other.path, other.function.label) != (declared.path, function.label):
        raise ConfigurationError(
            f"Schedule {declared.name!r} is declared twice. It already runs {other.function.label} with "
            f"when={other.timetable.when!r} and tz={other.timetable.tz!r}. Give each schedule its own name."
        )
    if inner := vars(job).get("_schedule_name"):
        # The inner job would find its own due time done, and the outer one would record a success without any work.
        raise TypeError(
            f"{function.label} cannot be scheduled, because it is already the job of schedule {inner!r}. To add a "
            "second schedule, pass the undecorated function to `schedule` under another name."
        )
    vars(job)["_schedule_name"] = declared.name
    declared.function, schedules[declared.name] = function, declared

    def begin(loop: Loop) -> None:
        start(schedules[declared.name], loop)

    if other is None:
        declared.caller.at_each_start(begin, "schedules", served=True)
    else:
        _log.warning(
            "Schedule %r was declared again. The new function %s replaces the old one.", declared.name, function.label
        )
        declared.caller.when_started(begin, "schedules", served=True)
