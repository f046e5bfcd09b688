"""Finds the tasks that a work has created, with one search for all the works that must stop at the same time.

asyncio cannot list the children of a task, so a search visits every task of the event loop. In a server with many
connections, a search for each item of a shard set would block that loop for seconds.
"""

import asyncio
from collections import deque
from collections.abc import Callable
from functools import cache, partial
from typing import Any
from weakref import WeakValueDictionary

from coord._concurrency.task_wakeups import schedule_on_loop
from coord._features.locks.left_calls import LeftCalls
from coord.aio.executors import tasks_by_work


class _Batch:
    """The pending stops of one event loop. No task runs between them, so they can share the result of a search."""

    def __init__(self) -> None:
        self.stops: deque[Callable[[], object]] = deque()
        self.search: Callable[[asyncio.AbstractEventLoop], dict[LeftCalls, list[asyncio.Task[Any]]]] = tasks_by_work

    def run(self) -> None:
        self.search = cache(tasks_by_work)
        try:
            while self.stops:
                self.stops.popleft()()
        finally:
            self.search = tasks_by_work


#: Only the event loop's scheduled calls keep a batch alive.
_batches: WeakValueDictionary[asyncio.AbstractEventLoop, _Batch] = WeakValueDictionary()


def schedule_stop(loop: asyncio.AbstractEventLoop, stop: Callable[[], object]) -> None:
    """Schedule a function that cancels a task, or that calls `tasks_under`. Thread-safe."""
    # It joins a batch only on the event loop, so that it cannot overtake the first step of its task.
    schedule_on_loop(loop, partial(_join_batch, loop, stop))


def _join_batch(loop: asyncio.AbstractEventLoop, stop: Callable[[], object]) -> None:
    batch = _batches.setdefault(loop, _Batch())
    batch.stops.append(stop)
    loop.call_soon(batch.run)  # once for each stop, because an exception ends a run


def tasks_under(left: LeftCalls, loop: asyncio.AbstractEventLoop) -> list[asyncio.Task[Any]]:
    """Return the unfinished tasks that have inherited the context of `track`, including the tracked task itself."""
    batch = _batches.get(loop)
    return (tasks_by_work if batch is None else batch.search)(loop).get(left, [])
