"""The `coordinator.schedule(...)` decorator, which runs a `once` job from a built-in timer.

`coord._extensions.jobs.timer` starts the runs, and `coord._extensions.jobs.turn` decides when.
"""

from __future__ import annotations

from contextlib import suppress
from dataclasses import dataclass
from datetime import datetime, timedelta
from functools import partial
from typing import TYPE_CHECKING, Any

from coord._extensions.jobs.controls import SCHEDULE_NAMES
from coord._extensions.jobs.definition import DECLARED, Schedule
from coord._extensions.jobs.invocation import JOB_NAMES
from coord._extensions.jobs.once import JobDecorator, execute
from coord._extensions.jobs.records import JobRun, check_flag
from coord._extensions.jobs.sets.definition import SETS, SetDefinition
from coord._extensions.jobs.timer import TIMER, refresh
from coord._features.callables import Decorated
from coord._features.calls.caller import Caller, CallerVar
from coord._features.elections.redeclared import Declaration
from coord._features.usage.arguments import NAME_BYTES_MAX, check_name
from coord.errors import ConfigurationError

if TYPE_CHECKING:
    from coord._client.loop import Loop


#: The parameters that a scheduled function may ask for.
INJECTED = "due", "hold"
_ACTIVITY = "schedules"
#: By name, the function of each schedule and set.
_DECLARATIONS: CallerVar[dict[str, Declaration]] = CallerVar(dict, per_lifetime=False)


def schedule(
    caller: Caller, name: str, when: str | float | timedelta, *, replace: bool = False, **options: Any
) -> JobDecorator:
    """Implement `Coordinator.schedule`."""
    check_flag("replace", replace)
    declared = Schedule(caller, name, when, **options)

    def decorate(fn: Any) -> Any:
        function = Decorated(fn, "schedule", INJECTED, declared.name)

        def run(*arguments: Any, due: datetime | None = None, **keywords: Any) -> JobRun:
            declared.check_call(arguments, keywords, due)
            at, steps = declared.prepare_manual_run(due)
            invoke = partial(function.call, arguments, keywords, due=declared.timetable.moment(at))
            job = declared.job
            report = job.report(steps) if steps.is_done() else execute(job, steps, lambda hold: invoke(hold=hold))
            return declared.record_manual_run(at, report)

        def call(*arguments: Any, **keywords: Any) -> Any:
            return declared.job.result_of_call(function, run(*arguments, **keywords))

        decorated = function.wrap(call, run, **declared.job.controls.methods())
        declare(declared, function, Declaration(fn), decorated, replace)
        return decorated

    return decorate


def declare(declared: Schedule, function: Decorated, declaration: Declaration, job: Any, replace: bool) -> None:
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
    if declared.name in SETS.get(declared.caller):
        raise ConfigurationError(f"{declared.name!r} is already the name of a schedule set. Choose another name.")
    schedules = DECLARED.get(declared.caller)
    SCHEDULE_NAMES.set(declared.caller, schedules.keys())
    other = None if replace else schedules.get(declared.name)
    if other is not None and (other.path, other.function.label) != (declared.path, function.label):
        raise ConfigurationError(
            f"Schedule {declared.name!r} is declared twice. It already runs {other.function.label} with "
            f"when={other.timetable.when!r} and tz={other.timetable.tz!r}. Give each schedule its own name, or pass "
            "replace=True."
        )
    if other is not None:
        _check_redeclaration(declared.caller, declared.name, declaration)
    if inner := vars(job).get("_schedule_name"):
        # The inner job would find its own due time done, and the outer one would record a success without any work.
        raise TypeError(
            f"{function.label} cannot be scheduled, because it is already the job of schedule {inner!r}. To add a "
            "second schedule, pass the undecorated function to `schedule` under another name."
        )
    vars(job)["_schedule_name"] = declared.name
    _DECLARATIONS.get(declared.caller)[declared.name] = declaration
    declared.function, schedules[declared.name] = function, declared
    _notify_timer(declared.caller, declared.name)


def declare_set(declared: SetDefinition, function: Decorated, declaration: Declaration) -> None:
    """Like `declare`, for a set."""
    try:
        function.prepare(("item",), {})
    except TypeError as error:
        raise TypeError(
            f"{function.label} cannot be the function of a schedule set. It must take the item as its first parameter. "
            "Apart from `due` and `hold`, its other parameters need default values."
        ) from error
    sets = SETS.get(declared.caller)
    other = None if declared.replace else sets.get(declared.name)
    if declared.name in DECLARED.get(declared.caller) or (other is not None and other.function.label != function.label):
        raise ConfigurationError(
            f"{declared.name!r} is declared twice. Give each schedule and set its own name. To replace the function "
            "of a set, pass replace=True."
        )
    if other is not None:
        _check_redeclaration(declared.caller, declared.name, declaration)
    _DECLARATIONS.get(declared.caller)[declared.name] = declaration
    declared.function = function
    sets[declared.name] = declared
    _notify_timer(declared.caller, declared.name)


def _is_same(one: object, other: object) -> bool:
    # A module that is executed again creates a new partial, even of a function from a module that is not.
    if isinstance(one, partial) and isinstance(other, partial):
        with suppress(ValueError):  # arrays have no single answer
            return (one.func, one.args, one.keywords) == (other.func, other.args, other.keywords)
    return one == other


def _check_redeclaration(caller: Caller, name: str, declaration: Declaration) -> None:
    """Raise ConfigurationError unless dropping the function of the schedule or set `name` loses no work."""
    older = _DECLARATIONS.get(caller).get(name, declaration)
    if not declaration.replaces(older, caller) and not _is_same(declaration.function, older.function):
        raise ConfigurationError(
            f"{name!r} is declared twice. It already runs {older.source.name} from {older.source.file}, which another "
            f"function from {declaration.source.file} would replace. Give each schedule and set its own name, or pass "
            "replace=True."
        )


def unschedule(caller: Caller, name: str) -> bool:
    """Implement `Coordinator.unschedule`."""
    name = check_name(name, "job", NAME_BYTES_MAX)
    if DECLARED.get(caller).pop(name, None) is None and SETS.get(caller).pop(name, None) is None:
        return False
    JOB_NAMES.get(caller).pop(name, None)
    _DECLARATIONS.get(caller).pop(name, None)
    if caller.loop is not None:
        _notify_timer(caller, name)
    elif not DECLARED.get(caller) and not SETS.get(caller):
        caller.cancel_at_start(_TimerStart(caller))
    return True


def _notify_timer(caller: Caller, name: str) -> None:
    # A timer is assigned before it reads the schedules, so one that is not seen here will see the change.
    if TIMER.get(caller) is not None:
        caller.when_started(partial(refresh, caller, name), _ACTIVITY, served=True)
    else:
        start = _TimerStart(caller)
        caller.register(start, keep=True)
        caller.cancel_at_start(start)
        caller.when_started(start, _ACTIVITY, served=True)


@dataclass(frozen=True)
class _TimerStart:
    """Starts the timer in each lifetime of a coordinator with schedules. All instances for one caller are equal."""

    caller: Caller

    def __call__(self, loop: Loop) -> None:
        refresh(self.caller, None, loop)

    def _carry_over(self, forked: bool) -> None:
        if DECLARED.get(self.caller) or SETS.get(self.caller):
            self.caller.when_started(self, _ACTIVITY, served=True)
