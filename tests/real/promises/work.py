"""The protected code. It is the same for every kind of work, and does not import coord.

A run handles half its rows immediately, and the rest at the step "finish", so every fault finds it half done. A job
then returns, and other work continues until it is told to stop. As a program, this module runs under a `coord` command.
"""

import asyncio
import os
import signal
import sys
import time
from collections.abc import Callable
from pathlib import Path

from real.promises.journal import ROWS, Journal

POLL_SECONDS = 0.2
#: How long a run continues after its signal. A handover that does not wait for the run is faster than that.
CLEANUP_SECONDS = 0.5


class Work:
    def __init__(self, journal: Journal, kind: str, is_job: bool) -> None:
        self._journal = journal
        self._kind = kind
        self._is_job = is_job
        self._id = os.urandom(6).hex()
        self._handled = 0

    def run_until(self, is_told: Callable[[], object]) -> None:
        """Work, and return normally once `is_told()` is true, as careful code does."""
        self._write("started")
        while not is_told():
            if not self._step():
                break
            time.sleep(POLL_SECONDS)
        else:
            self._write("told")
            time.sleep(CLEANUP_SECONDS)
        self._write("ended")

    async def run_until_cancelled(self) -> None:
        self._write("started")
        try:
            while self._step():
                await asyncio.sleep(POLL_SECONDS)
        except asyncio.CancelledError:
            self._write("told")
            await asyncio.sleep(CLEANUP_SECONDS)
            raise
        finally:
            self._write("ended")

    def record_exit(self) -> None:
        """Fork a child that records the end of this process, even if coord sends SIGKILL to its process group."""
        reader, writer = os.pipe()
        if os.fork() == 0:
            os.setsid()
            os.close(writer)
            os.read(reader, 1)
            self._write("exited")
            os._exit(0)

    def _step(self) -> bool:
        """Handle a row if one is available, and return whether to continue."""
        available = ROWS if self._journal.has_reached("finish") else ROWS // 2
        if self._handled < available:
            self._handled += 1
            self._write("row")
        return self._handled < ROWS or not self._is_job

    def _write(self, event: str) -> None:
        self._journal.write(event, self._kind, self._id)


def main(directory: str, host: str, kind: str) -> None:
    signals = []
    signal.signal(signal.SIGTERM, lambda number, frame: signals.append(number))
    work = Work(Journal(Path(directory), host), kind, is_job="COORD_JOB_NAME" in os.environ)
    work.record_exit()
    work.run_until(lambda: signals)


if __name__ == "__main__":
    main(*sys.argv[1:])
