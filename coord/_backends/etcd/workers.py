"""Worker threads that make blocking etcd requests for the loop thread, and the poller that the loop waits on."""

import queue
import threading
from collections import deque
from collections.abc import Callable
from functools import partial
from typing import Any

from coord._backends.etcd.gateway import Gateway
from coord._backends.etcd.retry import backoff
from coord._client.loop import Loop
from coord._client.wakeups import Wakeups
from coord._concurrency.threads import awaited
from coord._logs.logs import Log
from coord._platform.own_threads import new_thread

_log = Log("coord.net")

Task = Callable[[], Any]
#: Called on the loop's thread with what the task returned or raised.
Done = Callable[[Any], None]


class Workers:
    """A client's pool of worker threads, with one thread per running task. Only the loop thread calls these methods."""

    def __init__(self, loop: Loop) -> None:
        self._loop = loop
        #: A None entry stops the thread that receives it.
        self._queue: queue.SimpleQueue[tuple[Task, Done] | None] = queue.SimpleQueue()
        self._threads: list[threading.Thread] = []
        #: Tasks that have not finished, and threads that were not asked to end.
        self._tasks = self._size = 0
        self._failed_starts = 0
        self._closed = False

    def run(self, task: Task, done: Done) -> None:
        if not self._closed:
            self._tasks += 1
            self._queue.put((task, done))
            if not self._failed_starts:
                self._grow()

    def shrink(self, keep: int) -> None:
        """Stop idle threads, but keep at least `keep` threads."""
        while self._size > max(self._tasks, keep):
            self._size -= 1
            self._queue.put(None)

    def close(self) -> None:
        """Stop each thread after its current task."""
        self._closed = True
        for _ in range(self._size):
            self._queue.put(None)
        self._size = 0

    def join(self, deadline: float) -> None:
        for thread in self._threads:
            thread.join(max(0.0, deadline - self._loop.clock()))

    def _grow(self) -> None:
        while self._size < self._tasks and not self._closed:
            thread = new_thread(self._work, name=f"coord-etcd-{self._loop.name}")
            try:
                thread.start()
            except RuntimeError as error:
                self._start_failed(error)
                return
            self._size += 1
            self._threads = [*filter(threading.Thread.is_alive, self._threads), thread]
        self._failed_starts = 0

    def _start_failed(self, error: RuntimeError) -> None:
        if not self._failed_starts:
            _log.warning(
                "%s: cannot start a thread for a request to etcd: %s. The request will wait for a free thread. Raise "
                "the thread limit (ulimit -u, or pids.max of the container).",
                self._loop.name,
                error,
            )
        self._failed_starts += 1
        self._loop.later(backoff(self._failed_starts), self._grow)

    def _work(self) -> None:
        with awaited():
            while self._run_next():
                pass

    def _run_next(self) -> bool:
        entry = self._queue.get()
        if entry is None:
            return False
        try:
            result = entry[0]()
        except Exception as error:
            result = error
        self._loop.post(partial(self._finish, entry[1], result))
        return True

    def _finish(self, done: Done, result: Any) -> None:
        self._tasks -= 1
        done(result)


class Lane:
    """A queue for one kind of task.

    Tasks start in order on the worker threads, and at most `width` tasks run at a time. A busy lane does not delay
    other lanes.
    """

    def __init__(self, workers: Workers, width: int = 1) -> None:
        self._workers, self._free = workers, width
        self._waiting: deque[tuple[Task, Done]] = deque()
        self._closed = False

    @property
    def busy(self) -> bool:
        return not self._free

    def begin(self, task: Task, done: Done) -> None:
        self._waiting.append((task, done))
        self._start_next()

    def close(self) -> None:
        """Discard the results of running tasks."""
        self._closed = True

    def _start_next(self) -> None:
        if self._free and self._waiting:
            task, done = self._waiting.popleft()
            self._free -= 1
            self._workers.run(task, partial(self._finish, done))

    def _finish(self, done: Done, result: Any) -> None:
        self._free += 1
        if not self._closed:
            done(result)
            self._start_next()


class GatewayWakeups(Wakeups):
    """Closes the gateway when the loop ends."""

    def __init__(self, gateway: Gateway) -> None:
        super().__init__()
        self._gateway = gateway

    def close(self) -> None:
        self._gateway.close()
        self.poller.close()

    def abandon(self) -> None:
        self._gateway.abandon()
        self.poller.abandon()
