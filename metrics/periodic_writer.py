"""The thread that copies metrics to files at a fixed interval, so that a stalled disk delays nothing else."""

import os
from abc import ABC, abstractmethod

from coord._concurrency.threads import ReentrantEvent
from coord._platform.own_threads import new_thread


class PeriodicWriter(ABC):
    """Calls `_write` every `interval` seconds, from `start` until `close`."""

    def __init__(self, thread_name: str, interval: float) -> None:
        self._interval = interval
        self._pid = os.getpid()
        self._stopping = ReentrantEvent()
        self._thread = new_thread(self._run, name=thread_name)

    def start(self) -> None:
        self._thread.start()

    def close(self) -> None:
        """Stop writing, and clean up the files. Blocks for at most one interval."""
        self._stopping.set()
        if self._thread.is_alive():
            self._thread.join(self._interval)

    def runs_here(self) -> bool:
        return os.getpid() == self._pid

    @abstractmethod
    def _write(self) -> None:
        """Update the files. May raise any exception."""

    @abstractmethod
    def _warn(self, error: Exception) -> None:
        """Report that two consecutive writes have failed."""

    @abstractmethod
    def _finish(self) -> None:
        """Clean up the files after `close`."""

    def _run(self) -> None:
        failures = 0
        while not self._stopping.is_set():
            try:
                self._write()
                failures = 0
            except Exception as error:
                failures += 1
                # One write may fail because the application empties the directory, or an exiting sibling removes it.
                if failures == 2:
                    self._warn(error)
            self._stopping.wait(self._interval)
            if not self.runs_here():
                return  # under gevent the thread is a greenlet, which continues in a forked child
        self._finish()
