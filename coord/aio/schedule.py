"""`schedule` for coroutine functions.

It uses the timer of `coord._extensions.jobs.schedule`. Each run's thread waits while the event loop awaits the
function.
A manual call runs in the caller's task, like a call of `once`.
"""

from __future__ import annotations

import math
import signal
import weakref
from asyncio import AbstractEventLoop, CancelledError
from collections.abc import Awaitable
from contextvars import Context
from datetime import datetime, timedelta
from functools import partial
from traceback import walk_tb
from typing import TYPE_CHECKING, Any

from coord._concurrency import strands
from coord._concurrency.task_wakeups import schedule_on_loop
from coord._extensions.jobs.definition import Schedule
from coord._extensions.jobs.records import JobRun, check_flag
from coord._extensions.jobs.schedule import INJECTED, declare
from coord._features.callables import Decorated
from coord._features.elections.redeclared import Declaration
from coord._features.locks.hold_state import state_of
from coord._features.locks.left_calls import LeftCalls
from coord._features.usage.callbacks import check_result
from coord._platform.interrupts import interrupt_in
from coord.aio.awaited_tasks import tracking
from coord.aio.bridge import Bridge
from coord.aio.callbacks import awaiting
from coord.aio.jobs import AsyncJobDecorator, async_methods, execute, reporting_cancellation
from coord.aio.overruns import overrun_timer

if TYPE_CHECKING:
    from coord._client.loop import Loop
    from coord._concurrency.threads import Task
    from coord._extensions.jobs.invocation import JobInvocation
    from coord._features.locks.hold import Hold
    from coord._features.work import WorkCall


#: Seconds for which an event loop counts as responsive after it has answered a ping.
_PING_VALID_SECONDS = 0.25


class _Ping:
    """Checks that an event loop is not blocked. A process that cannot start a job must not take its lock."""

    def __init__(self, event_loop: AbstractEventLoop) -> None:
        self.event_loop = weakref.ref(event_loop)
        self.is_pending, self.answered_at = False, -math.inf

    def answer(self, loop: Loop, on_response: Task) -> None:
        def record() -> None:
            self.is_pending, self.answered_at = False, loop.clock()
            on_response()

        if loop.running:
            loop.post(record)


#: The schedules of one coordinator share a ping.
_pings: weakref.WeakKeyDictionary[Loop, _Ping] = weakref.WeakKeyDictionary()


class AsyncSchedule(Schedule):
    def __init__(self, bridge: Bridge, *arguments: Any, **options: Any) -> None:
        super().__init__(*arguments, **options)
        self._callbacks = bridge.callbacks

    def can_run(self) -> bool:
        event_loop = self._callbacks.event_loop
        return event_loop is not None and event_loop.is_running()

    def is_responsive(self, loop: Loop, on_response: Task) -> bool:
        event_loop = self._callbacks.event_loop
        if event_loop is None or not self.function.is_async:
            return event_loop is not None
        if (ping := _pings.get(loop)) is None or ping.event_loop() is not event_loop:
            ping = _pings[loop] = _Ping(event_loop)
        if ping.answered_at < loop.clock() - _PING_VALID_SECONDS and not ping.is_pending:
            ping.is_pending = True
            Context().run(schedule_on_loop, event_loop, partial(ping.answer, loop, on_response))
        return not ping.is_pending

    def call(self, due: float, hold: Hold, run: JobInvocation, work: WorkCall) -> None:
        def wait(awaitable: Awaitable[object]) -> None:
            left = LeftCalls(state_of(hold))
            strands.run(left.awaited(perform(awaitable, left)))

        def perform(awaitable: Awaitable[object], left: LeftCalls) -> strands.Procedure[None]:
            exits: list[SystemExit] = []
            loop = self._callbacks.event_loop
            run.coroutine = weakref.ref(coroutine := _catch_exit(run, awaitable, exits, left))
            try:
                with run.holds.cancellable():
                    yield from awaiting(coroutine, loop, "schedule", hold.stopping, overrun_timer(hold), tracking(left))
            except CancelledError:
                hold.check()
                raise
            if exits:
                raise exits.pop()
            left.ask_to_stop()  # a call that runs until `stopping` would otherwise keep the job forever

        work.run(self._bind(due, hold), partial(check_result, what="schedule"), wait, self.function.is_async)


async def _catch_exit[T](run: JobInvocation, work: Awaitable[T], exits: list[SystemExit], left: LeftCalls) -> T | None:
    """Await `work`, and append any SystemExit to `exits` instead of letting it stop the event loop.

    A SystemExit from a signal handler that interrupted the job is re-raised, because it is meant to end the process.
    """
    try:
        with reporting_cancellation(run):
            return await work
    except SystemExit as error:
        handlers = {getattr(signal.getsignal(number), "__code__", None) for number in signal.valid_signals()}
        # `interrupt_in` misses a handler that deletes its arguments, and `handlers` misses a wrapped handler.
        if interrupt_in(error) is error or any(frame.f_code in handlers for frame, _ in walk_tb(error.__traceback__)):
            raise
        left.add_awaited()
        exits.append(error)
        return None


def schedule(
    bridge: Bridge, name: str, when: str | float | timedelta, *, replace: bool = False, **options: Any
) -> AsyncJobDecorator:
    """Implement `coord.aio.Coordinator.schedule`."""
    check_flag("replace", replace)
    declared = AsyncSchedule(bridge, bridge.caller, name, when, **options)

    def decorate(fn: Any) -> Any:
        function = Decorated(fn, "schedule", INJECTED, declared.name, asynchronous=True)

        async def run(*arguments: Any, due: datetime | None = None, **keywords: Any) -> JobRun:
            declared.check_call(arguments, keywords, due)
            at, steps = await bridge.call(declared.prepare_manual_run, due)
            invoke = partial(function.call_async, arguments, keywords, due=declared.timetable.moment(at))
            job = declared.job
            done = await bridge.query(steps.is_done)
            report = job.report(steps) if done else await execute(bridge, job, steps, invoke)
            return await bridge.call(declared.record_manual_run, at, report)

        async def call(*arguments: Any, **keywords: Any) -> Any:
            return declared.job.result_of_call(function, await run(*arguments, **keywords))

        bridge.callbacks.bind()
        decorated = function.wrap(call, run, **async_methods(bridge, declared.job.controls, function.label))
        declare(declared, function, Declaration(fn), decorated, replace)
        return decorated

    return decorate
