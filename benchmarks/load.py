"""The load generator: `python -m benchmarks.load MODULE SETTINGS` executes JSON requests from stdin, one per line.

For an embedded library, this process is also a member. For a system with servers, it has one client per server that it
calls. The load patterns and the timing code are in `coord.cli.diagnostics.load` and `benchmarks.calls`.
"""

import asyncio
import importlib
import json
import os
import sys
import threading
import time
import traceback
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from functools import partial
from typing import Any

from benchmarks import calls
from benchmarks.calls import WINDOW, async_puts, flag_reads, local_reads, mixed, shared_lock, to_json
from benchmarks.systems import Client
from coord.cli.diagnostics import load

#: Summing this many numbers takes a few tenths of a second.
_SUMMED = 10_000_000


def one_lock(client: Client, *, own: bool, cached: bool) -> load.Call:
    """Return a call that acquires and releases a lock. With `own`, only this process uses the lock."""
    name = f"worker/{os.getpid()}" if own else "common"
    return load.lock_pair(client.cached_lock(name) if cached else client.lock(name))


CALLS: dict[str, Callable[[Client], load.Call]] = {
    "put": load.puts,
    "read": load.reads,
    "local read": local_reads,
    "flag": lambda client: flag_reads(client.read),
    "local flag": lambda client: flag_reads(client.read_local),
    "mixed": mixed,
    "own lock": load.own_lock,
    "shared lock": shared_lock,
    "worker lock": partial(one_lock, own=True, cached=False),
    "cached worker lock": partial(one_lock, own=True, cached=True),
    "cached shared lock": partial(one_lock, own=False, cached=True),
}


def closed_loop(client: Client, call: str, callers: int, seconds: float) -> Any:
    return to_json(load.closed_loop(lambda: CALLS[call](client), callers, seconds))


def open_loop(client: Client, call: str, rate: float, callers: int, seconds: float) -> Any:
    return to_json(load.open_loop(lambda: CALLS[call](client), rate, callers, seconds))


def pipelined(client: Client, seconds: float) -> Any:
    return to_json(calls.pipelined(async_puts(client), WINDOW, seconds))


def fan_out(client: Client, seconds: float) -> Any:
    with calls.fan_out(client) as call:
        return to_json(load.closed_loop(lambda: call, 1, seconds))


@contextmanager
def _busy(threads: int, in_c: bool) -> Iterator[None]:
    """Run CPU-bound threads during the block.

    The threads release the GIL every few milliseconds, or with `in_c` only every few tenths of a second.
    """
    done = threading.Event()

    def compute() -> None:
        while not done.is_set():
            if in_c:
                sum(range(_SUMMED))
            else:
                for _ in range(1000):
                    pass

    computing = [threading.Thread(target=compute) for _ in range(threads)]
    for thread in computing:
        thread.start()
    try:
        yield
    finally:
        done.set()
        for thread in computing:
            thread.join()


def beside_a_hog(client: Client, call: str, callers: int, seconds: float) -> Any:
    """Run a closed loop alongside one CPU-bound thread."""
    with _busy(1, in_c=False):
        return closed_loop(client, call, callers, seconds)


def in_a_busy_host(client: Client, threads: int, in_c: bool, seconds: float) -> Any:
    """Write at a low rate alongside CPU-bound threads. A closed loop would hide the wait for the GIL."""
    with _busy(threads, in_c):
        return open_loop(client, "put", 20, 4, seconds)


def between_work(client: Client, threads: int, seconds: float) -> Any:
    """Write after each 50 ms pause. Latency is measured from the call, not from the scheduled end of the pause."""
    put, took, end = CALLS["put"](client), load.Histogram(), time.perf_counter() + seconds
    with _busy(threads, in_c=False):
        while (began := time.perf_counter()) < end:
            put(len(took))
            took.add([time.perf_counter() - began])
            time.sleep(0.05)
    return to_json(load.Result(seconds, took))


def as_worker(client: Client, call: str, start: float, offset: float, interval: float, seconds: float) -> Any:
    """Make calls from the main thread, as a synchronous worker does, and time each call.

    All workers get the same `start`, in seconds since 1970. Calls are due every `interval` from `start + offset` on.
    """
    operation, took = CALLS[call](client), []
    due, end = start + offset, start + seconds
    # On an overloaded machine the request may arrive after the end.
    while due < end and (time.time() < end or not took):
        if (early := due - time.time()) > 0:
            time.sleep(early)
        began = time.perf_counter()
        operation(len(took))
        took.append(time.perf_counter() - began)
        due += interval
    result = load.Result(time.time() - start, load.Histogram())
    result.took.add(took)
    return to_json(result)


def as_tasks(
    client: Client, call: str, tasks: int, start: float, offset: float, interval: float, seconds: float
) -> Any:
    """Like `as_worker`, for the lock pairs of asyncio tasks. With "worker lock", each task has its own lock."""
    names = [{"worker lock": f"task/{os.getpid()}/{number}", "shared lock": "shared"}[call] for number in range(tasks)]
    took: list[float] = []
    end = start + seconds

    async def repeat(lock: Any) -> None:
        due = start + offset
        while due < end and (time.time() < end or not took):
            if (early := due - time.time()) > 0:
                await asyncio.sleep(early)
            began = time.perf_counter()
            async with lock:
                pass
            took.append(time.perf_counter() - began)
            due += interval

    async def run() -> float:
        async with client.async_locks(names) as locks:
            await asyncio.gather(*map(repeat, locks))
            return time.time() - start

    result = load.Result(asyncio.run(run()), load.Histogram())
    result.took.add(took)
    return to_json(result)


def moments(client: Client, calls: int) -> Any:
    """Make sequential writes, and return the Unix times at which each write was sent and acknowledged."""
    put, found = CALLS["put"](client), []
    for number in range(calls):
        called = time.time()
        put(number)
        found.append((called, time.time()))
    return found


def fill(client: Client, entries: int, keys: int) -> Any:
    """Write `entries` entries, spread over `keys` keys."""
    return to_json(calls.pipelined(async_puts(client, keys), WINDOW, calls=entries))


ORDERS: dict[str, Callable[..., Any]] = {
    "fill": fill,
    "moments": moments,
    "closed loop": closed_loop,
    "open loop": open_loop,
    "pipelined": pipelined,
    "fan out": fan_out,
    "beside a hog": beside_a_hog,
    "in a busy host": in_a_busy_host,
    "between work": between_work,
    "as worker": as_worker,
    "as tasks": as_tasks,
    "leader": lambda client: client.leader(),
    "hand over": lambda client: client.hand_over(),
    "syncs": lambda client: client.syncs(),
}


def main() -> None:
    # Redirect stdout to stderr, so that a library's output cannot mix with the responses.
    answers = os.fdopen(os.dup(1), "w")
    os.dup2(2, 1)
    connect = importlib.import_module(f"benchmarks.systems.{sys.argv[1]}").connect
    settings = json.loads(sys.argv[2])
    clients: dict[str, Client] = {}
    if "at" in settings:
        clients[settings["at"]] = connect(settings, settings["at"])
    for line in sys.stdin:
        order = json.loads(line)
        at = order.pop("at")
        if at not in clients:
            clients[at] = connect(settings, at)
        try:
            answer = {"outcome": "done", "result": ORDERS[order.pop("do")](clients[at], **order)}
        except NotImplementedError:
            answer = {"outcome": "unable"}
        except Exception as problem:
            traceback.print_exc()
            answer = {"outcome": "failed", "result": f"{type(problem).__name__}: {problem}"}
        print(json.dumps(answer), file=answers, flush=True)


if __name__ == "__main__":
    main()
