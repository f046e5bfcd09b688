"""The job, leader and shard functions around the running code, in one context variable.

A `with` block of a lock is not listed, because a generator can move it to another context. Its frame identifies it: see
`coord._features.locks.blocks`.
"""

import os
import sys
from collections.abc import Callable, Generator
from concurrent.futures import Future
from contextvars import ContextVar, copy_context
from dataclasses import dataclass, field
from functools import partial
from typing import Any, Protocol

from coord._client.lease import Lease
from coord._client.loop import Loop
from coord._concurrency.observed_events import Flag
from coord._concurrency.threads import strand_id
from coord._features.running.consequences import JOB, LEADER, Kind
from coord._features.running.seen import HoldLosses, RunLosses
from coord._platform.statements import contextmanager_with_backstop
from coord.errors import CoordError


class WorkHold(Protocol):
    """The part of a `coord._features.locks.hold_state.HoldState` that this package reads."""

    name: str
    loop: Loop
    losses: HoldLosses
    lost: Flag
    stopping: Flag

    @property
    def caller(self) -> object: ...

    @property
    def subject(self) -> str: ...

    @property
    def lease(self) -> Lease: ...

    @property
    def was_granted(self) -> bool: ...

    @property
    def has_ended(self) -> bool: ...

    @property
    def was_lost(self) -> bool: ...

    @property
    def must_stop(self) -> bool: ...

    def is_held(self) -> bool: ...

    def error(self) -> CoordError: ...


class JobHolds(Protocol):
    """The holds of a job's run, which may replace its hold after an outage."""

    losses: RunLosses

    @property
    def current(self) -> WorkHold: ...


@dataclass(slots=True, eq=False)
class RunningWork:
    """One call of a job, leader or shard function. Tasks and threads that it starts may keep a copy of its context."""

    kind: Kind
    #: The hold under which the function started, and the holds of a job. Both are None after the function has ended,
    #: because a pool's thread may have inherited the context, and keeps it for unrelated work.
    hold: WorkHold | None
    job: JobHolds | None
    #: The losses of a job's run.
    run: RunLosses | None
    pid: int
    #: The function's `strand_id`, or 0 after its end. A thread that inherits the context may be running its cleanup.
    thread: int
    #: The `id` of the exception that was being handled when the function started, or `id(None)`.
    outer_error: int
    #: When to interrupt the function's iteration over a watch. Set by its first wait after it was asked to stop.
    interrupt_at: float | None = None
    #: The unfinished executor calls of the function's tasks.
    _calls: set[Future[Any]] = field(default_factory=set)

    @property
    def current_hold(self) -> WorkHold | None:
        return self.hold if (job := self.job) is None else job.current

    def own_hold(self) -> WorkHold | None:
        """Return `hold` if the caller is the function itself, and not a thread or a process that it has started."""
        return self.hold if self.thread == strand_id() and self.pid == os.getpid() else None

    def add_call(self, call: Future[Any]) -> None:
        """Keep the hold for an executor call, such as that of `asyncio.to_thread`, if the function is cancelled."""
        self._calls.add(call)
        call.add_done_callback(self._end_call)

    def end(self, *, is_cancelled: bool) -> None:
        self.thread = 0
        if not (is_cancelled and self._calls):
            self.hold = self.job = None

    def _end_call(self, call: Future[Any]) -> None:
        self._calls.discard(call)
        if not (self.thread or self._calls):
            self.hold = self.job = None


class _FullTimeouts:
    """Hides the enclosing functions from `shortening_works`."""


@dataclass(slots=True, eq=False)
class _RecordsFor:
    """Hides the enclosing runs from `current_run`, which returns `run` instead."""

    run: RunLosses | None


_Entry = RunningWork | _FullTimeouts | _RecordsFor

#: The entries around the running code, outermost first.
_entries: ContextVar[tuple[_Entry, ...]] = ContextVar("coord.running", default=())


def _add(entry: _Entry) -> None:
    _entries.set((*_entries.get(), entry))


def _remove(entry: _Entry) -> None:
    # Not `reset`, which fails if the garbage collector ends a coroutine in another context.
    _entries.set(tuple(other for other in _entries.get() if other is not entry))


@contextmanager_with_backstop
def working_under(hold: WorkHold, *, job: JobHolds | None = None, kind: Kind = LEADER) -> Generator[None]:
    """Record that the block is the function of `job`, or else the function of the leadership or shard `hold`."""
    kind = kind if job is None else JOB
    run = None if job is None else job.losses
    work = RunningWork(kind, hold, job, run, os.getpid(), strand_id(), id(sys.exc_info()[1]))
    is_cancelled = False
    try:
        _add(work)
        yield
    except BaseException:
        is_cancelled = hold.must_stop
        raise
    finally:
        _remove(work)
        work.end(is_cancelled=is_cancelled)


@contextmanager_with_backstop
def full_timeouts() -> Generator[None]:
    """Let the block's calls wait as usual, even if an enclosing function loses its term."""
    entry = _FullTimeouts()
    try:
        _add(entry)
        yield
    finally:
        _remove(entry)


def call_for[T](run: RunLosses | None, function: Callable[[], T]) -> T:
    """Call `function`, and record the losses that it sees for `run`. None discards them."""
    if current_run() is run:
        return function()
    context = copy_context()
    context.run(_add, _RecordsFor(run))
    return context.run(function)


def for_caller[T](function: Callable[[], T]) -> Callable[[], T]:
    """Wrap a function for another thread, so that the losses that it sees are recorded for the caller's run."""
    return function if (run := current_run()) is None else partial(call_for, run, function)


def enclosing_works() -> list[RunningWork]:
    """Return the job, leader and shard functions that the caller is part of, outermost first."""
    entries = _entries.get()
    return [entry for entry in entries if isinstance(entry, RunningWork)] if entries else []


def is_inside_work() -> bool:
    """Return whether the caller is part of a job, leader or shard function."""
    return bool(enclosing_works())


#: A marker for each `lead` block and `async with` block of a lock in this context. A marker is emptied at the end of
#: its block, which may happen in another context.
_blocks: ContextVar[tuple[list[None], ...]] = ContextVar("coord.blocks", default=())


def mark_block() -> Callable[[], None]:
    """Make `is_inside_block` true in this context and its later copies, until the returned function is called."""
    marker = [None]
    _blocks.set((*filter(None, _blocks.get()), marker))
    return marker.clear


def is_inside_block() -> bool:
    return any(_blocks.get())


def shortening_works() -> list[RunningWork]:
    """Return the functions whose loss may shorten the caller's waits, outermost first."""
    found: list[RunningWork] = []
    for entry in _entries.get():
        if isinstance(entry, _FullTimeouts):
            found.clear()
        elif isinstance(entry, RunningWork) and entry.kind.shortens_calls:
            found.append(entry)
    return found


def current_run() -> RunLosses | None:
    """Return the run for which the caller's losses are recorded, which is normally that of the innermost job."""
    for entry in reversed(_entries.get()):
        if isinstance(entry, _RecordsFor) or (isinstance(entry, RunningWork) and entry.kind is JOB):
            return entry.run
    return None
