"""A pool of threads in which no call waits for another."""

import os
from collections import deque
from collections.abc import Callable
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import suppress
from contextvars import Context
from functools import partial

from coord._concurrency.threads import THREAD_LIMIT_REMEDY
from coord._platform.clock import clock
from coord._platform.interrupts import reraise_interrupt
from coord.errors import not_ready

#: `ThreadPool.trim` ends the threads that have been idle for this many seconds.
IDLE_SECONDS = 5.0


class ThreadPool:
    """Runs each call on an idle thread, or on a new thread if there is none.

    Each thread belongs to an executor of its own, so the process's exit waits for running calls and not for idle
    threads. A thread ends when its executor is dropped.
    """

    def __init__(self, name: str, idle_max: int) -> None:
        """Create a pool that keeps at most `idle_max` idle threads."""
        self._name = name
        self._pid = os.getpid()
        #: The idle executors, each with the end of its last call. The newest is reused first, so that others expire.
        self._idle: deque[tuple[ThreadPoolExecutor, float]] = deque(maxlen=idle_max)

    def submit[T](self, function: Callable[[], T]) -> Future[T]:
        """Start `function`. Raises Unavailable if the process cannot start another thread."""
        if self._pid != os.getpid():  # a forked child inherits the executors, but not their threads
            self.clear()
            self._pid = os.getpid()
        try:
            executor = self._idle.pop()[0]
        except IndexError:
            executor = ThreadPoolExecutor(1, self._name)
        try:
            # On some builds, a new thread would keep this caller's context for the calls of all later callers.
            work = Context().run(executor.submit, function)
        except RuntimeError as error:
            reraise_interrupt(error)
            if "start new thread" not in str(error):  # the process is exiting
                raise
            message = f"The call had no effect, because no thread could be started for it. {THREAD_LIMIT_REMEDY}"
            raise not_ready(message) from error
        work.add_done_callback(partial(self._put_back, [executor]))
        return work

    def trim(self) -> None:
        """End the threads that have been idle for `IDLE_SECONDS`."""
        limit = clock() - IDLE_SECONDS
        with suppress(IndexError):
            while self._idle[0][1] <= limit:
                self._idle.popleft()

    def clear(self) -> None:
        """End the idle threads."""
        self._idle.clear()

    def _put_back(self, busy: list[ThreadPoolExecutor], work: object) -> None:
        self._idle.append((busy.pop(), clock()))  # a future keeps its callbacks, and must not keep the thread
