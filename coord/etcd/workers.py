"""Threads that wait for etcd, so that the loop's thread never does; and what that one sleeps on meanwhile."""

from __future__ import annotations

import threading
from collections.abc import Callable, Mapping
from contextlib import suppress
from functools import partial
from queue import Empty, SimpleQueue
from typing import Any

from coord.engine.loop import Loop
from coord.etcd.gateway import Gateway
from coord.system.clock import clock
from coord.system.threads import awaited, start_thread


class Worker:
    """Does one task at a time for the loop's thread."""

    def __init__(self, loop: Loop, job: str) -> None:
        self.busy = False
        self._loop = loop
        self._tasks: SimpleQueue[tuple[Callable[[], Any], Callable[[Any], None]] | None] = SimpleQueue()
        self._closed = False
        self.thread = threading.Thread(target=self._run, name=f"coord-etcd-{job}-{loop.name}", daemon=True)

    def begin(self, task: Callable[[], Any], done: Callable[[Any], None]) -> None:
        """`done` gets what `task` returned or raised, on the loop's thread, and not after `close`."""
        if self.thread.ident is None:
            start_thread(self.thread, clock())
        self.busy = True
        self._tasks.put((task, done))

    def close(self) -> None:
        self._closed = True
        self._tasks.put(None)

    def _run(self) -> None:
        with awaited():
            while self._work():
                pass

    def _work(self) -> bool:
        found = self._tasks.get()
        if found is None:
            return False
        try:
            result = found[0]()
        except Exception as error:
            result = error
        self._loop.post(partial(self._finish, found[1], result))
        return True

    def _finish(self, done: Callable[[Any], None], result: Any) -> None:
        self.busy = False
        if not self._closed:
            done(result)


class Wakeups:
    """The part of a `Transport` that a `Loop` uses. No frame ever arrives: workers post their results."""

    def __init__(self, gateway: Gateway) -> None:
        self.close, self.abandon = gateway.close, gateway.abandon
        #: Unlike an event, it may be used by a signal handler that has interrupted another use.
        self._wakes: SimpleQueue[None] = SimpleQueue()

    def start(self) -> None:
        """Connections are made when they are needed."""

    def wake(self) -> None:
        if self._wakes.empty():
            self._wakes.put(None)

    def poll(self, timeout: float) -> None:
        with suppress(Empty):
            self._wakes.get(timeout > 0, timeout)

    def receive(self, limit: int) -> list[Any]:
        return []

    def events(self) -> list[Any]:
        return []

    def dropped(self) -> Mapping[str, int]:
        return {}
