"""Compare the throughput of many callers on one key, lock or job with that of a few callers.

Each caller makes one call at a time, with default settings. Without --address, another process runs the member.
"""

import argparse
import asyncio
import collections
import multiprocessing
import secrets
import statistics
import threading
import time
from collections.abc import Callable
from contextlib import ExitStack, nullcontext
from functools import partial
from typing import Any

import coord
import coord.aio
from benchmarks.processes import temporary_directory

_FORK = multiprocessing.get_context("fork")
#: Seconds allowed for the workers to start, and to finish their last calls.
_PATIENCE_SECONDS = 120
#: Seconds before the calls are counted. At first, all threads compete for the GIL to make their first call.
_WARM_UP_SECONDS = 2.0


def _use(lock: Any) -> Any:
    async def use() -> None:
        async with lock:
            pass

    if isinstance(lock, coord.aio.Lock):
        return use()
    with lock:
        return None


def _job(here: Any, key: str | Callable[[], str]) -> Callable[[], Any]:
    async def in_task() -> None:
        pass

    job = in_task if isinstance(here, coord.aio.Coordinator) else lambda: None
    return here.once("crowd", key=key)(job)


#: Each function receives a synchronous or an async coordinator, and returns the call.
_CALLS: dict[str, Callable[[Any], Callable[[], Any]]] = {
    "counter": lambda here: here.counter("crowd").add,
    "update": lambda here: partial(here.config.update, "crowd", lambda count: count + 1, default=0),
    "register": lambda here: partial(here.register("crowd").update, lambda count: count + 1, default=0),
    "increment": lambda here: here.register("crowd").increment,
    "lock": lambda here: lambda: _use(here.lock("crowd")),
    "semaphore": lambda here: lambda: _use(here.lock("crowd-permits", permits=4)),
    "once": partial(_job, key="only"),
    "once-new-keys": partial(_job, key=secrets.token_hex),
    "put": lambda here: partial(here.config.put, "crowd", 1),
}


class _Tally:
    """The outcomes of one worker's calls. Successes count only within the measured time, and errors always."""

    def __init__(self, seconds: float) -> None:
        self._seconds = seconds
        self.outcomes: list[str] = []

    def start(self) -> None:
        self._start = time.monotonic() + _WARM_UP_SECONDS

    def is_running(self) -> bool:
        return time.monotonic() < self._start + self._seconds

    def record(self, error: Exception | None) -> None:
        if error is not None:
            self.outcomes.append(type(error).__name__)
        elif time.monotonic() >= self._start and self.is_running():
            self.outcomes.append("done")


def _in_threads(call: Callable[[], Any], callers: int, tally: _Tally, begin: Callable[[], None]) -> None:
    def work() -> None:
        gate.wait()
        while tally.is_running():
            try:
                call()
                tally.record(None)
            except coord.CoordError as error:
                tally.record(error)

    gate = threading.Event()
    threads = [threading.Thread(target=work, daemon=True) for _ in range(callers)]
    for thread in threads:
        thread.start()
    begin()
    gate.set()
    for thread in threads:
        thread.join()


async def _in_tasks(here: coord.Coordinator, name: str, callers: int, tally: _Tally, begin: Callable[[], None]) -> None:
    async def work() -> None:
        while tally.is_running():
            try:
                await call()
                tally.record(None)
            except coord.CoordError as error:
                tally.record(error)

    call = _CALLS[name](coord.aio.Coordinator(here))
    begin()
    await asyncio.gather(*(work() for _ in range(callers)))


def _measure(arguments: argparse.Namespace, name: str, mode: str, callers: int) -> collections.Counter[str]:
    """Run the callers on a new group, and count their outcomes."""

    def work(callers: int) -> None:
        def begin() -> None:
            ready.wait(_PATIENCE_SECONDS)
            tally.start()

        tally = _Tally(arguments.seconds)
        with connect() as here:
            with here.lock("started"):  # a new group grants no lock at first
                pass
            if mode == "threads":
                _in_threads(_CALLS[name](here), callers, tally, begin)
            else:
                asyncio.run(_in_tasks(here, name, callers, tally, begin))
        results.put(collections.Counter(tally.outcomes))

    def serve() -> None:
        with nullcontext() if arguments.address else connect():
            results.put(None)
            threading.Event().wait()

    def start(function: Callable[[], None]) -> None:
        process = _FORK.Process(target=function, daemon=True)
        process.start()
        stack.callback(process.join)
        stack.callback(process.kill)

    count = min(arguments.workers, callers)
    ready, results = _FORK.Barrier(count), _FORK.Queue()
    with temporary_directory() as directory, ExitStack() as stack:
        connect: Callable[[], coord.Coordinator] = partial(coord.from_env, data_dir=directory / "coord")
        if arguments.address:
            connect = partial(coord.connect, arguments.address, group=f"crowd-{secrets.token_hex(4)}")
        start(serve)
        results.get(timeout=_PATIENCE_SECONDS)
        for number in range(count):
            start(partial(work, len(range(number, callers, count))))
        limit = arguments.seconds + _PATIENCE_SECONDS
        return sum((results.get(timeout=limit) for _ in range(count)), collections.Counter())


def main() -> None:
    parser = argparse.ArgumentParser(prog="python -m benchmarks.crowd", description=__doc__)
    parser.add_argument("--calls", nargs="+", choices=_CALLS, help="default: all that the backend supports")
    parser.add_argument("--modes", nargs="+", choices=("threads", "tasks"), default=("threads", "tasks"))
    parser.add_argument("--callers", nargs=2, type=int, default=(16, 1000), metavar=("FEW", "MANY"))
    parser.add_argument("--workers", type=int, default=1, help="the processes over which the callers are spread")
    parser.add_argument("--address", metavar="URL", help="a scratch PostgreSQL database or etcd cluster")
    parser.add_argument("--rounds", type=int, default=1)
    parser.add_argument("--seconds", type=float, default=3.0, help="the duration of each measurement")
    arguments = parser.parse_args()
    if min(arguments.rounds, arguments.workers, *arguments.callers) < 1 or not arguments.seconds > 0:
        parser.error("--callers, --workers, --rounds and --seconds must be positive")
    unsupported = ("register", "increment") if arguments.address else ()
    few, many = arguments.callers
    print(f"| | {few:,} callers | {many:,} callers | ratio | errors |\n|---|---:|---:|---:|---|")
    for name in arguments.calls or [name for name in _CALLS if name not in unsupported]:
        for mode in arguments.modes:
            rounds = [[_measure(arguments, name, mode, size) for size in (few, many)] for _ in range(arguments.rounds)]
            low, high = (
                statistics.median(found["done"] for found in column) / arguments.seconds
                for column in zip(*rounds, strict=True)
            )
            errors = sum((found for pair in rounds for found in pair), collections.Counter[str]())
            listed = ", ".join(f"{count:,} {error}" for error, count in errors.items() if error != "done")
            ratio = f"{high / low:.2f}" if low else "-"
            print(f"| {name}, {mode} | {low:,.0f}/s | {high:,.0f}/s | {ratio} | {listed} |", flush=True)


if __name__ == "__main__":
    main()
