"""Finds the open blocks and `leader_only` calls that a stop must wait for. `closing` signals them, and waits.

A hold from `acquire` counts as a block while its thread is alive. The main thread and the stopping thread are exempt,
because a wait for them would stall every program that acquires a lock and then stops or exits.

Any task may resume a suspended async generator, so the wait for a block inside it depends on the task that entered it:

- If that task is calling `stop` outside the generator, for example after a `break`, the stop does not cancel it, and
  waits for `DAEMON_SECONDS`. A block that was entered through `lead` or another context manager cannot be
  distinguished from a block around `stop`, so its task is cancelled.
- If the task has failed or was cancelled, the stop waits for `DAEMON_SECONDS`.
- If the task has ended normally, as a task that fetches one item does, the stop waits for the whole grace period.
- If the task is still running, the stop cancels it, and then waits for `DAEMON_SECONDS`.

`DAEMON_SECONDS` does not apply while asyncio is closing a dropped generator, which runs its `finally` clauses, or to an
`aclose` that starts during the stop.
"""

import math
import threading
from collections.abc import Iterator
from dataclasses import dataclass, field
from inspect import iscoroutine
from typing import Any, NamedTuple
from weakref import WeakSet

from coord._client.lock_request import HELD, LEAVING, OVER
from coord._consensus.machine.cluster_clock import NANOSECONDS
from coord._consensus.names import LOCK_PREFIXES, shown_lock
from coord._features.calls.caller import Caller, CallerVar
from coord._features.locks import blocks, reentry
from coord._features.locks.hold import Hold
from coord._features.locks.hold_state import Phase, request_of, state_of
from coord._features.locks.left_calls import LATE_HOLDS, exempt_this_thread
from coord._features.running.enclosing import is_inside_work
from coord._process import stop_limits


class Running(NamedTuple):
    """A block or a `leader_only` call that can continue while the stop waits."""

    hold: Hold
    #: None if no thread is known to continue the code.
    thread: int | None
    description: str
    #: Seconds for which the stop waits for the code, even if it runs on a daemon thread.
    allowance: float


@dataclass
class Awaited:
    """The code that a stop waits for or exempts. All calls of `stop` in one lifetime of a coordinator share it."""

    #: The holds of the blocks, and the threads of the `leader_only` calls, from which `stop` was called. The
    #: application has thereby released these locks.
    own_holds: set[Hold] = field(default_factory=set)
    own_threads: set[int] = field(default_factory=set)
    #: The tasks that may be awaiting `stop` from the cleanup of an async generator, as a lifespan does.
    own_tasks: WeakSet[object] | None = None
    #: The holds of the blocks in async generators that a task left suspended when it called `stop`.
    left_holds: set[Hold] = field(default_factory=set)
    #: The threads that are in `Coordinator.wait` inside a block, and so continue only after `signal_blocks`.
    waiting_threads: set[int] = field(default_factory=set)
    #: The running calls of each leadership that the stop has ended. See `keep_for_calls`.
    calls: dict[Hold, dict[object, int]] = field(default_factory=dict)
    #: The leaderships in `calls` that were lost before the stop.
    lost: set[Hold] = field(default_factory=set)
    #: When the stop started to wait for each entry. An abandoned block gets a new wait, for closing its generator.
    awaited_since: dict[Running, float] = field(default_factory=dict)


AWAITED: CallerVar[Awaited] = CallerVar(Awaited, per_lifetime=True)


def exempt_enclosing(caller: Caller) -> None:
    """Do not wait for the blocks around the running code. Call this before passing a stop to another thread.

    The current task's other blocks are in suspended generators. They no longer cancel this task, but they keep their
    locks, because another task may be consuming them.
    """
    awaited = AWAITED.get(caller)
    awaited.own_holds.update(enclosing_holds(caller))
    exempt_this_thread(lambda hold: hold.caller is caller)
    if awaited.own_tasks is None:  # a later call would also exempt the generators that are closed during the stop
        awaited.own_tasks = WeakSet(task for one in _one_per_event_loop(caller) for task in one.possible_stoppers())
    for block in blocks.of_caller_in_tasks(caller):
        if block.interruption.is_current() and not block.encloses_caller():
            block.interruption.disarm()
            awaited.left_holds.add(block.hold)
    if is_inside_work():
        awaited.own_threads.add(threading.get_ident())


def keep_for_calls(caller: Caller, leadership: Hold, calls: dict[object, int]) -> None:
    """Count the `leader_only` calls of a leadership as blocks. Its candidate releases the lock."""
    AWAITED.get(caller).calls[leadership] = calls


def keep_for_lost_calls(caller: Caller, leadership: Hold, calls: dict[object, int]) -> None:
    """Like `keep_for_calls` for a lost leadership, but only until its lock passes on. A later wait protects nothing."""
    awaited = AWAITED.get(caller)
    if leadership not in awaited.calls:
        awaited.lost.add(leadership)
        awaited.calls[leadership] = calls


def enclosing_holds(caller: Caller) -> list[Hold]:
    """Return the holds of the blocks around the running code, and those from `acquire` that count as its blocks."""
    open_blocks = blocks.of_caller(caller)
    holds = [block.hold for block in open_blocks if block.scope.is_current()]
    acquired = {hold for hold, thread in _acquired(caller) if thread is threading.current_thread()}
    holds += acquired.difference(block.hold for block in open_blocks)
    return holds + [task.hold for task in blocks.of_caller_in_tasks(caller) if task.encloses_caller()]


def running_blocks(caller: Caller) -> Iterator[Running]:
    """Yield the open blocks that are not exempt, and the executor calls that have outlasted their blocks."""
    loop = caller.running_loop()
    if not loop.has_threads:
        return  # in virtual time, the stop blocks the only thread
    awaited = AWAITED.get(caller)
    threads = {hold: thread.ident for hold, thread in _acquired(caller) if thread is not threading.current_thread()}
    for block in blocks.of_caller(caller):
        if block.scope.needs_this_thread():
            threads.pop(block.hold, None)
        else:
            threads[block.hold] = block.scope.thread.ident
    cleaning = {one.loop for one in _one_per_event_loop(caller) if one.is_generator_closing(awaited.own_tasks or ())}
    for task in blocks.of_caller_in_tasks(caller):
        if task.thread != threading.get_ident() and not task.interruption.loop.is_closed():
            # A task's normal end does not abandon the block, because another task may be consuming its generator.
            is_left = task.hold in awaited.left_holds or task.interruption.has_task_failed()
            is_abandoned = is_left and task.interruption.loop not in cleaning
            threads[task.hold] = None if is_abandoned else task.thread
    for hold, thread in threads.items():
        if state_of(hold).awaits_block(loop) and hold not in awaited.own_holds:
            yield Running(hold, thread, f"a block of lock {shown_lock(hold.name)}", stop_limits.DAEMON_SECONDS)
    for hold in LATE_HOLDS.get(caller).copy() - awaited.own_holds:
        if state_of(hold).loop is loop and request_of(hold).state not in (LEAVING, OVER):
            yield Running(hold, None, f"an executor call under lock {shown_lock(hold.name)}", math.inf)


def _acquired(caller: Caller) -> Iterator[tuple[Hold, threading.Thread]]:
    """Yield the application's holds from `acquire` with their threads, except for the main thread and ended threads.

    A hold that a transaction keeps counts on the main thread too, because its work is still uncommitted.
    """
    yield from ((hold, thread) for hold, thread in reentry.kept_holds(caller) if thread.is_alive())
    loop = caller.loop_with_engine
    for request in [] if loop is None else loop.local.requests.in_use():
        is_internal = request.is_optional or request.name.startswith(LOCK_PREFIXES)
        if isinstance(hold := request.holder, Hold) and not is_internal:
            thread = None if (user := state_of(hold).user) is None else user()
            if isinstance(thread, threading.Thread) and thread is not threading.main_thread() and thread.is_alive():
                yield hold, thread


def _one_per_event_loop(caller: Caller) -> list[Any]:
    """Return the `Interruption` of one async block on each event loop. Importing that class would import asyncio."""
    return list({block.interruption.loop: block.interruption for block in blocks.of_caller_in_tasks(caller)}.values())


def running_calls(caller: Caller) -> Iterator[Running]:
    """Yield the `leader_only` calls of `keep_for_calls` and `keep_for_lost_calls` that are not exempt."""
    awaited = AWAITED.get(caller)
    for leadership, calls in awaited.calls.copy().items():
        is_lost = leadership in awaited.lost or state_of(leadership).phase is Phase.LOST
        if is_lost and request_of(leadership).state != HELD:
            continue
        # In a partition, a call also has half of the lock-delay.
        allowance = max(stop_limits.DAEMON_SECONDS, request_of(leadership).delay / NANOSECONDS / 2)
        for call, thread in calls.copy().items():
            # An async call that awaits the stop is cancelled like any other.
            is_own = thread in awaited.own_threads and not iscoroutine(call)
            if thread != threading.get_ident() and not is_own:
                yield Running(leadership, thread, f"a leader_only call of election {leadership.name!r}", allowance)
