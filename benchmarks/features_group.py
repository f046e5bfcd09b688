"""The group in which one scenario of `benchmarks.features` runs, and the ways to measure it."""

import asyncio
import math
import multiprocessing
import os
import subprocess
import sys
import time
import urllib.request
import uuid
from collections.abc import Awaitable, Callable, Iterator
from contextlib import contextmanager, suppress
from functools import cached_property
from multiprocessing.connection import Connection
from pathlib import Path
from typing import Any
from wsgiref.util import setup_testing_defaults

import coord
import coord.aio
from benchmarks.processes import ANSWER_SECONDS, Failed, Ports, processor_of
from benchmarks.systems import Terms
from benchmarks.systems.redis import Redis
from coord.contrib import dashboard

FORK = multiprocessing.get_context("fork")


def nothing(*arguments: Any, **keywords: Any) -> Any:
    """Do nothing, as a job or a callback."""


class Worker:
    """A forked process with its own coordinator, which it passes to `declare` before the start."""

    def __init__(self, declare: Callable[[coord.Coordinator], object]) -> None:
        self._pipe, far = FORK.Pipe()
        self.process = FORK.Process(target=self._serve, args=(far, declare), daemon=True)
        self.process.start()
        far.close()
        self._pipe.recv()

    def _serve(self, pipe: Connection, declare: Callable[[coord.Coordinator], object]) -> None:
        self._pipe.close()  # so that this process ends with its parent
        here = coord.from_env()
        declare(here)
        here.start(ANSWER_SECONDS)
        pipe.send(None)
        with suppress(EOFError):
            pipe.recv()
            here.stop()
        os._exit(0)

    def stop(self) -> None:
        self._pipe.send(None)
        self.process.join()


class Bench:
    """A group with default options. `first` runs the member, and `here` makes the calls.

    Start all workers before the first use of `here`, because they are forked.
    """

    def __init__(self, path: str, prefix: str, endpoints: str | None, effort: float) -> None:
        self.directory, self.prefix, self.effort = Path(path), prefix, effort
        #: The CPU time of each row, in seconds per unit.
        self.rows: dict[str, float] = {}
        self._pids = [os.getpid()]
        self._ports = Ports()
        os.environ["COORD_METRICS"] = self._metrics = f"127.0.0.1:{self._ports.take()}"
        if endpoints:
            os.environ.update(COORD_ENDPOINTS=endpoints, COORD_GROUP=f"features-{uuid.uuid4().hex[:8]}")
        else:
            os.environ.update(COORD_DATA_DIR=f"{path}/data", COORD_SINGLE_MACHINE="1")
        self.first = self.worker()

    def worker(self, declare: Callable[[coord.Coordinator], object] = nothing) -> Worker:
        worker = Worker(declare)
        self._pids.append(worker.process.pid or 0)
        return worker

    @cached_property
    def here(self) -> coord.Coordinator:
        here = coord.from_env().start(ANSWER_SECONDS)
        here.default_timeout = ANSWER_SECONDS
        return here

    @cached_property
    def redis(self) -> Any:
        """A client of a new Redis server that syncs every write, or None if Redis is not installed."""
        if Redis.missing():
            return None
        import redis

        self._server = Redis(self.directory, self._ports, Terms())
        self._server.start()
        self._pids += [process.pid for process in self._server.running.values()]
        return redis.Redis.from_url(f"redis://{self._server.addresses[self._server.leader()]}")

    def _cpu(self) -> float:
        # `os.times` has the children that have been reaped.
        return sum(os.times()[2:4]) + sum(processor_of(pid) or 0.0 for pid in self._pids)

    @contextmanager
    def timed(self, row: str, units: float = 1) -> Iterator[None]:
        before = self._cpu()
        yield
        self.rows[row] = self.rows.get(row, 0.0) + (self._cpu() - before) / units

    def repeat(self, row: str, call: Callable[[int], object], count: int = 0, units_each: int = 1) -> None:
        """Time `call(number)` after one call to warm up. The default `count` suits a single request."""
        count = count or math.ceil(300 * self.effort)
        call(-1)
        with self.timed(row, count * units_each):
            for number in range(count):
                call(number)

    def repeat_async(self, row: str, call: Callable[[Any, int], Awaitable[object]], tasks: int = 0) -> None:
        """Time `await call(aio, number)` like `repeat`, or once in each of `tasks` concurrent tasks."""

        async def main() -> None:
            aio, count = coord.aio.Coordinator(self.here), tasks or math.ceil(300 * self.effort)
            await call(aio, -1)
            with self.timed(row, count):
                if tasks:
                    await asyncio.gather(*(call(aio, number) for number in range(count)))
                else:
                    for number in range(count):
                        await call(aio, number)

        asyncio.run(main())

    def command(self, *arguments: str, row: str = "", units: int = 1) -> str:
        with self.timed(row or f"coord {' '.join(arguments[:2])}", units):
            done = subprocess.run([sys.executable, "-m", "coord", *arguments], capture_output=True, text=True)
        if done.returncode:
            raise Failed(f"`coord {' '.join(arguments)}` exited with {done.returncode}: {done.stderr}")
        return done.stdout

    def page(self, path: str, *, mounted: bool = False) -> None:
        """Time requests to the metrics port, or to a dashboard in the calling worker."""
        application = dashboard.wsgi(self.here, authorize=lambda environ: "admin")
        environ = {"PATH_INFO": path}
        setup_testing_defaults(environ)
        for _ in range(count := math.ceil(3 * self.effort)):
            time.sleep(0.6 * self.effort)  # outlasts short caches
            with self.timed(f"GET {path.partition('?')[0]}{', mounted' if mounted else ''}", count):
                if mounted:
                    b"".join(application(environ, nothing))
                else:
                    urllib.request.urlopen(f"http://{self._metrics}{path}", timeout=ANSWER_SECONDS).read()

    def observe(self, *commands: tuple[str, ...]) -> None:
        """Time the idle group, its pages, `coord status` and `commands`."""
        time.sleep(2.5 * self.effort)
        with self.timed("idle second", 4 * self.effort):
            time.sleep(4 * self.effort)
        for path in ("/metrics", "/report.json", "/jobs.json"):
            self.page(path)
        self.page("/report.json", mounted=True)
        for arguments in (("status",), *commands):
            self.command(*arguments)

    def fill(self, count: int, value: object = 1) -> None:
        """Write `count` keys under the prefix, followed by "k/"."""
        batch = max(1, min(100, 200_000 // len(repr(value))))
        for start in range(0, count, batch):
            with self.here.config.transaction() as change:
                for number in range(start, min(count, start + batch)):
                    change.put(f"{self.prefix}k/{number:06}", value)
