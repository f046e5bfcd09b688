"""One host's application, which runs several kinds of work: `python -m real.promises.worker DIRECTORY HOST KIND...`."""

import asyncio
import inspect
import logging
import os
import signal
import subprocess
import sys
import threading
import time
import traceback
from contextlib import contextmanager
from functools import partial
from pathlib import Path

import coord
import coord.aio
from real.promises import signals, work
from real.promises.journal import OLD, Journal
from real.promises.kinds import JOBS, KINDS
from support.waiting import MAX_WAIT

REPEAT_SECONDS = 1.0
#: How long a shutdown waits. The jobs cannot finish in that time, because half their rows are not available yet.
STOP_SECONDS = 5.0


class Worker:
    def __init__(self, journal):
        self.journal = journal
        self.host = journal.host
        self.aio = coord.aio.from_env(healthcheck=self._is_healthy if journal.has_reached("check-health") else None)
        self.here = self.aio.sync
        self.election = self.here.election(signals.LEADER_LOOP)
        #: The latest leadership of the leader loop.
        self.term = None
        self._is_stopping = False
        self._commands = {}
        self._tasks = []

    async def serve(self, kinds):
        self.here.session.on_change(lambda state: self.journal.write("session", detail=state))
        await self.aio.start(MAX_WAIT)
        await self.aio.wait_ready(MAX_WAIT)
        self.journal.announce(f"ready-{self.host}")
        await self._reach(f"start-{self.host}")
        for kind in kinds:
            attempt = partial(kind.form, self, kind)
            if inspect.iscoroutinefunction(kind.form):
                self._tasks.append(asyncio.create_task(self._repeat_async(attempt)))
            else:
                # A stop would give a daemon thread only 2 s, which a busy machine can use up.
                threading.Thread(target=self.repeat, args=[attempt], name=kind.name).start()
            await asyncio.sleep(0.03)  # on a busy machine, a burst of new threads delays the session's renewals
        self.journal.announce(f"started-{self.host}")

        await self._reach(f"stop-{self.host}")
        self._is_stopping = True
        for command in list(self._commands.values()):
            command.terminate()
        await self.aio.stop(MAX_WAIT if self.journal.has_reached("long-grace") else STOP_SECONDS)
        # An exit would hide any work that `stop` has left running.
        await asyncio.Event().wait()

    def new_work(self, kind):
        return work.Work(self.journal, kind.name, is_job=kind.name in JOBS)

    def work(self, kind, hold=None):
        self.new_work(kind).run_until(kind.signal(self, hold))

    def run_command(self, kind, *arguments):
        program = [sys.executable, "-m", work.__name__, self.journal.directory, self.host, kind.name]
        command = [sys.executable, "-m", "coord.cli", *arguments, "--", *program]
        self._commands[kind.name] = subprocess.Popen(command, stdin=subprocess.DEVNULL)
        self._commands[kind.name].wait()

    def record_outcome(self, kind, job_run):
        """Return whether the result of a call means that the job is done, and record it if so."""
        return self._record_done(kind, job_run.outcome in ("ran", "done"))

    def await_done(self, kind, is_done):
        # Earlier polls would only add load. A job that is done too early never handles its remaining rows.
        self.repeat(lambda: self.journal.has_reached("finish") and self._record_done(kind, is_done()))
        return True

    async def await_done_async(self, kind, is_done):
        async def attempt():
            return self._record_done(kind, await is_done())

        await self._reach("finish")
        await self._repeat_async(attempt)
        return True

    def repeat(self, attempt):
        """Call `attempt` until it returns a true value or the worker stops."""
        while not self._is_stopping:
            with self._surviving_errors():
                if attempt():
                    return
            time.sleep(REPEAT_SECONDS)

    async def _repeat_async(self, attempt):
        while not self._is_stopping:
            with self._surviving_errors():
                if await attempt():
                    return
            await asyncio.sleep(REPEAT_SECONDS)

    @contextmanager
    def _surviving_errors(self):
        try:
            yield
        except coord.CoordError as error:
            logging.info("Trying again after %r", error)
        except Exception, asyncio.CancelledError:  # coord must turn its own cancellations into LockLost
            self.journal.write("error", detail=traceback.format_exc())

    def _record_done(self, kind, is_done):
        if is_done:
            self.journal.write("done", kind.name)
        return is_done

    def _is_healthy(self):
        return self.host != OLD or not self.journal.has_reached("fault") or self.journal.has_reached("healed")

    async def _reach(self, step):
        while not self.journal.has_reached(step):
            await asyncio.sleep(work.POLL_SECONDS)


def end_with_test():
    """Kill this worker and its commands if the test's process dies. The worker leads their process group."""
    os.read(sys.stdin.fileno(), 1)
    os.killpg(os.getpid(), signal.SIGKILL)


def main(directory, host, *names):
    logging.basicConfig(level=logging.INFO, format="%(asctime)s %(threadName)s %(name)s %(levelname)s %(message)s")
    threading.Thread(target=end_with_test, daemon=True).start()
    asyncio.run(Worker(Journal(Path(directory), host)).serve([kind for kind in KINDS if kind.name in names]))


if __name__ == "__main__":
    main(*sys.argv[1:])
