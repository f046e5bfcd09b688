"""Limits the threads of a burst of calls, without making a call wait for unrelated ones."""

import os
import threading
from collections import deque
from collections.abc import Callable, Hashable
from concurrent.futures import Future
from contextlib import suppress
from functools import partial
from typing import Any

from coord.errors import Unavailable

#: Runs a function on an idle or a new thread. Raises Unavailable at the process's thread limit.
type StartThread = Callable[[Callable[[], None]], object]

#: The most calls of one kind that run at once.
THREADS = 32


def kind_of_call(*parts: Any) -> tuple[Hashable, ...]:
    """Identify the functions among `parts`, which are a function and its arguments. Calls of one kind are related.

    A function among the arguments counts too, because it may be the one that blocks.
    """
    kind: tuple[Hashable, ...] = ()
    for part in filter(callable, parts):
        if type(part) is partial:
            kind += kind_of_call(part.func, *part.args)
        else:
            # The closures of one definition share their code, and only the name tells decorated functions apart.
            kind += (id(getattr(part, "__code__", type(part))), str(getattr(part, "__qualname__", "")))
    return kind


class _Queue:
    def __init__(self, kind: Hashable, start_thread: StartThread) -> None:
        self.kind, self.start_thread = kind, start_thread
        self.calls: deque[tuple[Future[Any], Callable[[], Any]]] = deque()
        #: The threads that serve this queue, and how many of them are about to take a call.
        self.threads = self.free = 0


class CallQueues:
    """A queue for each kind of call, with up to `THREADS` threads. A queue exists only while it has calls."""

    def __init__(self) -> None:
        self._reset()

    def _reset(self) -> None:
        self._lock = threading.RLock()
        self._queues: dict[Hashable, _Queue] = {}
        self._pid = os.getpid()

    def submit[T](self, function: Callable[[], T], kind: Hashable, start_thread: StartThread) -> Future[T]:
        """Queue `function`. Raises Unavailable if its queue has no thread, and none can be started."""
        if self._pid != os.getpid():  # a forked child inherits the queues, but not their threads
            self._reset()
        work: Future[T] = Future()
        with self._lock:
            if (queue := self._queues.get(kind)) is None:
                self._add_thread(queue := _Queue(kind, start_thread))
                self._queues[kind] = queue
            else:
                self._grow(queue)
            queue.calls.append((work, function))
        return work

    def _grow(self, queue: _Queue) -> None:
        """Make sure that a thread is about to take a call. One is enough, because it does the same for the next."""
        if queue.free <= 0 and queue.threads < THREADS:
            with suppress(Unavailable, RuntimeError):  # at the thread limit or the exit, the present threads must do
                self._add_thread(queue)

    def _add_thread(self, queue: _Queue) -> None:
        queue.start_thread(partial(self._serve, queue))
        # Counted afterwards, so that an interrupt cannot make calls wait for a thread that does not exist.
        queue.threads += 1
        queue.free += 1

    def _serve(self, queue: _Queue) -> None:
        while self._run_next(queue):
            pass

    def _run_next(self, queue: _Queue) -> bool:
        with self._lock:
            while queue.calls:
                work, function = queue.calls.popleft()
                if work.set_running_or_notify_cancel():
                    break
            else:
                queue.free -= 1
                queue.threads -= 1
                if queue.threads <= 0 and self._queues.get(queue.kind) is queue:
                    del self._queues[queue.kind]
                return False
            queue.free -= 1
            if queue.calls:
                self._grow(queue)
        try:
            finish = partial(work.set_result, function())
        except BaseException as error:
            finish = partial(work.set_exception, error)
        with self._lock:
            queue.free += 1  # before the caller wakes, so that its next call needs no second thread
        finish()
        del work, finish  # the traceback of an error refers to this frame
        return True
