"""The `once` decorator for coroutine functions.

The caller's task waits for the job's lock and runs the job's function. `coord._extensions.jobs.invocation` reads and
writes the job's records.
"""

# See `coord._features.signatures`.
# mypy: disable-error-code="overload-cannot-match, overload-overlap"

from __future__ import annotations

import asyncio
import contextvars
import threading
import weakref
from collections.abc import Awaitable, Callable, Coroutine, Iterator
from concurrent.futures import Future
from contextlib import contextmanager
from datetime import datetime, timedelta
from functools import partial
from inspect import isawaitable
from typing import TYPE_CHECKING, Any, Protocol, overload

from coord._concurrency.async_sleep import sleep
from coord._concurrency.event_loops import Cancellations, Interruption, outcome_of, this_task
from coord._extensions.jobs.admission import Acquire, Sleep
from coord._extensions.jobs.controls import JobControls
from coord._extensions.jobs.invocation import NO_THREAD
from coord._extensions.jobs.once import JobSettings
from coord._extensions.jobs.records import DONE, RAN, JobRun
from coord._features.callables import Decorated, Name
from coord._features.locks.app_transactions import check_async_job
from coord._features.locks.hold_state import state_of
from coord._features.locks.left_calls import LeftCalls
from coord._features.running.enclosing import is_inside_work, working_under
from coord._features.signatures import JobParameters, JobResult, P, T
from coord._features.usage.callbacks import check_callable, check_result, is_async
from coord._logs.logs import Log
from coord._logs.warn_once import WarnOnce
from coord.aio.awaited_tasks import Trigger, tracking
from coord.aio.bridge import Bridge, spawn
from coord.aio.lock import acquire
from coord.aio.overruns import overrun_timer

if TYPE_CHECKING:
    from coord._extensions.jobs.invocation import JobInvocation
    from coord._features import signatures as types
    from coord._features.locks.hold import Hold

_log = Log("coord.jobs")

#: The runs whose function is executing, and the task of each.
_executing: dict[JobInvocation, weakref.ref[asyncio.Task[Any]]] = {}


class AsyncJob(Protocol[JobResult, JobParameters]):
    """A coroutine function decorated with `Coordinator.once` or `Coordinator.schedule`.

    A call runs the job unless it has already completed for the current period. It returns the function's result, or
    None if it did not run the function. Pass `key="..."`, or `due=...` for a schedule, to run a different period.

    A plain call of a `once` job with an explicit key, or with `on_busy="wait"`, returns only if the key is done.

    A call runs in the caller's task, with that task's context variables. Cancelling the call cancels the function,
    including on a timeout or at the end of `asyncio.run`. The run counts as a failed attempt, unless the function has
    already returned.

    Closing an event loop without cancelling its tasks leaves the run's record in the "running" state, as a crash does.
    The lock is released when the task is garbage-collected.

    A regular function runs on a thread if it is a schedule's function or the `key` function. A name function runs on
    the event loop, and must not block.

    In annotations, write `AsyncJob`, `AsyncJob[Result]` or `AsyncJob[Result, [Parameter, ...]]`.
    """

    @overload
    def __call__(
        self, *arguments: JobParameters.args, **keywords: JobParameters.kwargs
    ) -> Coroutine[Any, Any, JobResult | None]: ...
    @overload
    def __call__(self, *arguments: Any, key: str | None, **keywords: Any) -> Coroutine[Any, Any, JobResult | None]: ...
    @overload
    def __call__(
        self, *arguments: Any, due: datetime | None, **keywords: Any
    ) -> Coroutine[Any, Any, JobResult | None]: ...
    def __call__(self, *arguments: Any, **keywords: Any) -> Coroutine[Any, Any, JobResult | None]:
        """Run the job, and return its result or None."""

    @overload
    def run(self, *arguments: JobParameters.args, **keywords: JobParameters.kwargs) -> Coroutine[Any, Any, JobRun]: ...
    @overload
    def run(self, *arguments: Any, key: str | None, **keywords: Any) -> Coroutine[Any, Any, JobRun]: ...
    @overload
    def run(self, *arguments: Any, due: datetime | None, **keywords: Any) -> Coroutine[Any, Any, JobRun]: ...
    def run(self, *arguments: Any, **keywords: Any) -> Coroutine[Any, Any, JobRun]:
        """Run the job like a call, but return a `JobRun`."""

    @property
    def sync(self) -> JobControls:
        """The blocking `pause`, `resume`, `trigger`, `last_success` and `next_due`, for regular functions."""

    async def pause(
        self, duration: float | timedelta | None = None, *, reason: str = "", name: str | None = None
    ) -> None:
        """Prevent new runs in all workers, for `duration` seconds or until `resume`."""

    async def resume(self, *, name: str | None = None) -> bool:
        """End a pause, and return whether the job was paused."""

    async def trigger(
        self, *, due: datetime | None = None, again: bool = False, timeout: float | timedelta | None = -1
    ) -> JobRun:
        """Have a serving worker run this schedule now, and wait for the run. Cancelling the call does not end it."""

    async def last_success(self) -> datetime | None:
        """Return the latest due time whose run succeeded in any worker, in the schedule's time zone, or None."""

    async def next_due(self) -> datetime:
        """Return the first due time after now, in the schedule's time zone, regardless of pauses and jitter."""


class _MethodJob(AsyncJob[JobResult, ...], Protocol[JobResult, JobParameters]):
    """A job that is a method. `JobParameters` lacks `self`."""

    @overload
    def __get__(self, instance: None, owner: type, /) -> AsyncJob[JobResult, ...]: ...
    @overload
    def __get__(self, instance: object, owner: type, /) -> AsyncJob[JobResult, JobParameters]: ...


class AsyncJobDecorator(Protocol):
    """The decorator that `once` and `schedule` return. See `coord._features.signatures`."""

    @overload
    def __call__(self, fn: types.Takes[Hold, Awaitable[T]], /) -> AsyncJob[T, ...]: ...
    @overload
    def __call__(self, fn: types.Takes[datetime, Awaitable[T]], /) -> AsyncJob[T, ...]: ...
    @overload
    def __call__(self, fn: types.Key0[Awaitable[T]], /) -> AsyncJob[T, ...]: ...
    @overload
    def __call__(self, fn: types.Key1[Awaitable[T]], /) -> AsyncJob[T, ...]: ...
    @overload
    def __call__(self, fn: types.Key2[Awaitable[T]], /) -> AsyncJob[T, ...]: ...
    @overload
    def __call__(self, fn: types.Key3[Awaitable[T]], /) -> AsyncJob[T, ...]: ...
    @overload
    def __call__(self, fn: types.Key4[Awaitable[T]], /) -> AsyncJob[T, ...]: ...
    @overload
    def __call__(self, fn: types.ClassMethod[Awaitable[T]], /) -> AsyncJob[T, ...]: ...
    @overload
    def __call__(self, fn: types.Method[P, Awaitable[T], *types.Types], /) -> _MethodJob[T, P]: ...
    @overload
    def __call__(self, fn: types.Positional[P, Awaitable[T], *types.Types], /) -> AsyncJob[T, P]: ...
    @overload
    def __call__(self, fn: Callable[..., Awaitable[T]], /) -> AsyncJob[T, ...]: ...
    @overload
    def __call__(self, fn: Callable[..., T], /) -> AsyncJob[T, ...]: ...


class _AsyncMethod(partial[Any]):
    """A job's method that warns once if blocking work calls it. As a `partial`, it counts as a coroutine function.

    It cannot block instead, because the caller may pass the coroutine to `asyncio.run`.
    """

    job_label = ""
    warning: WarnOnce

    def __call__(self, /, *arguments: Any, **keywords: Any) -> Any:
        try:
            asyncio.get_running_loop()
        except RuntimeError:
            if is_inside_work() and self.warning.is_first():
                method = self.args[0].__name__
                _log.warning(
                    "%s returns a coroutine, which does nothing unless it is awaited. It was called in a regular "
                    "function. Call %s there instead.",
                    f"{self.job_label}.{method}()",
                    f"{self.job_label}.sync.{method}()",
                )
        return super().__call__(*arguments, **keywords)


def async_methods(bridge: Bridge, controls: JobControls, label: str) -> dict[str, Any]:
    """Return the async versions of a job's methods by name, and `sync`. `label` names the job's function."""

    async def call(method: Callable[..., T], /, *arguments: Any, **keywords: Any) -> T:
        return await bridge.wait(partial(method, *arguments, **keywords))

    methods = {name: _AsyncMethod(call, method) for name, method in controls.methods().items()}
    for method in methods.values():
        method.job_label = label
        method.warning = WarnOnce()
    return {**methods, "sync": controls}


def once(bridge: Bridge, name: Name, **options: Any) -> AsyncJobDecorator:
    """Implement `coord.aio.Coordinator.once`."""
    job = JobSettings(bridge.caller, name, **options)
    if callable(job.key):
        check_callable(job.key, "once(key=...)")

    def decorate(fn: Any) -> Any:
        function = Decorated(fn, "once", ("key", "hold"), job.name, asynchronous=True)

        async def run(*arguments: Any, key: str | None = None, **keywords: Any) -> JobRun:
            return await _run(bridge, job, function, key, arguments, keywords)

        async def call(*arguments: Any, key: str | None = None, **keywords: Any) -> Any:
            report = await _run(bridge, job, function, key, arguments, keywords, job.insists(key))
            return job.result_of_call(function, report)

        return function.wrap(call, run, **async_methods(bridge, job.controls, function.label))

    return decorate


def on_behalf_of_task(stop: Callable[[float], None]) -> Callable[[float], None]:
    """Wrap a coordinator's `stop` method so that it does not wait for the current task's own jobs.

    The current task awaits the wrapper on another thread.
    """
    task = this_task()
    runs = [run for run, owner in _executing.copy().items() if owner() is task]

    def call(timeout: float) -> None:
        for run in runs:
            run.move_to(threading.get_ident())
        stop(timeout)

    return call


async def _run(
    bridge: Bridge,
    job: JobSettings,
    function: Decorated,
    key: str | None,
    arguments: tuple[Any, ...],
    keywords: dict[str, Any],
    insists: bool = False,
) -> JobRun:
    name = job.prepare(function, key, arguments, keywords)
    explicit = key is not None
    if key is None:
        key = await _current_key(bridge, job.key) if callable(job.key) else job.key
    run = None if key is None else job.new_run(function, name, key, explicit)
    if run is not None and run.admission.retries_start(job.timeout):
        await bridge.request(run.admission.await_start, job.timeout)
    if run is None or await bridge.query(run.is_done):
        return job.report(run)
    if insists:
        run.insist()
    report = await execute(bridge, job, run, partial(function.call_async, arguments, keywords, key=run.key))
    if insists and report.outcome not in (RAN, DONE):
        raise await bridge.call(run.refusal)
    return report


async def execute(bridge: Bridge, job: JobSettings, run: JobInvocation, call: Callable[..., Awaitable[Any]]) -> JobRun:
    """Acquire the job's lock and await `call(hold=...)`. The call is skipped if the job's records rule out a run."""
    try:
        run.limit_campaigns()
        report = await _execute(bridge, job, run, call)
        if run.campaign_limits:
            await bridge.call(run.end_campaigns, waits=True)
    finally:
        run.end_campaigns(waits=False)
    return report


async def _execute(bridge: Bridge, job: JobSettings, run: JobInvocation, call: Callable[..., Awaitable[Any]]) -> JobRun:
    task = weakref.ref(this_task())
    run.check_not_inside(task, job.timeout)
    if job.checks_leader_first(run) and not await bridge.query(run.passes_guards):
        return job.report(run)
    await check_async_job(job.caller, run.lock_name)
    is_late = False
    try:
        await _admit(bridge, job, run)
        if not run.admission.holds:
            return job.report(run)
        run.enter(task)
        hold = run.holds.first
        left = LeftCalls(state_of(hold))
        try:
            with tracking(left, Trigger.ANY_CANCELLATION):
                result = await _await_function(run, hold, call) if await bridge.query(run.begin) else None
        except GeneratorExit:
            # The task is being garbage-collected, because its event loop was closed without cancelling it.
            run.abandon()
            raise
        except BaseException as error:
            is_late = left.ask_to_stop()
            finished = _finish(run, error, left)
            if not is_late:  # a timeout must not wait for the executor calls that it has left running
                await outcome_of(finished)
            raise
        left.ask_to_stop()  # a call that runs until `stopping` would otherwise keep the job forever
        await outcome_of(_finish(run, None, left))
    except asyncio.CancelledError, GeneratorExit:
        raise  # `finish` may still need the hold
    except BaseException:
        if not is_late:
            run.clean_up()
        raise
    return job.report(run, result)


async def _admit(bridge: Bridge, job: JobSettings, run: JobInvocation) -> None:
    """Perform the steps of the run's admission in the current task."""
    admission = run.admission
    steps = admission.steps(run.waits, job.timeout)
    result: object = None
    try:
        while True:
            step = steps.send(result)
            if isinstance(step, Acquire):
                result = await acquire(bridge, step.lock, True, step.timeout)
            elif isinstance(step, Sleep):
                await sleep(step.seconds)
            else:
                result = await bridge.query(step)
    except StopIteration:
        return
    except BaseException:
        admission.abandon()
        raise


async def _current_key(bridge: Bridge, fn: Callable[[], Any]) -> Any:
    key = fn() if is_async(fn) else await bridge.call(contextvars.copy_context().run, fn)
    return check_result(await key if isawaitable(key) else key, "once(key=...)")


async def _await_function(run: JobInvocation, hold: Hold, call: Callable[..., Awaitable[Any]]) -> Any:
    """Await the job's function. When `hold.stopping` is set, cancel the function and raise LockLost."""
    interruption = Interruption(hold.stopping, overrun_timer(hold))
    _executing[run] = weakref.ref(this_task())
    try:
        run.holds.check()  # a cancellation would take effect only at the function's first `await`
        work = call(hold=hold)
        run.coroutine = weakref.ref(work)
        with run.holds.cancellable(), working_under(state_of(hold), job=run.holds), reporting_cancellation(run):
            result = await work
    except BaseException as error:
        if interruption.end(error):
            hold.check()
        raise
    finally:
        del _executing[run]
    interruption.end(None)
    return result


@contextmanager
def reporting_cancellation(run: JobInvocation) -> Iterator[None]:
    """Treat coord's cancellation of the current task as a loss. It may come from an enclosing lock or leadership."""
    task = weakref.ref(this_task())
    before = Cancellations.of(this_task())
    try:
        yield
    finally:
        if (current := task()) is not None and Cancellations.of(current).is_stopped_since(before):
            run.holds.losses.record_loss()


def _finish(run: JobInvocation, error: BaseException | None, left: LeftCalls) -> Future[None]:
    """Start `run.finish`, after the calls in `left`. It continues even if the task is cancelled or the event loop ends.

    It runs on a dedicated thread, because it retries as long as the hold lasts and would delay other calls in a pool.
    """

    def finish() -> None:
        left.wait()
        run.finish(error)

    run.move_to(NO_THREAD)
    try:
        return spawn(finish)
    except RuntimeError:  # no thread could be started
        run.abandon()
        raise
