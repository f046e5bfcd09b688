"""`python -m benchmarks.inline_calls`: compare a client's inline calls with calls through the background thread.

Linux only.
"""

import math
import statistics
import threading
import time
from collections.abc import Callable
from contextlib import ExitStack
from functools import partial
from unittest import mock

import coord
from benchmarks.processes import Ports, temporary_directory
from benchmarks.systems import Terms
from benchmarks.systems.embedded_coord import Coord
from coord._features.calls import inline_caller

CALLS, PAUSE_SECONDS = 300, 0.003


def _compare(what: str, call: Callable[[], object]) -> None:
    # No call's timeout covers an infinite wait, so with that value every call takes the general path.
    took: dict[float, list[float]] = {inline_caller.MAX_WAIT_SECONDS: [], math.inf: []}
    for _ in range(CALLS):
        for max_wait, times in took.items():
            with mock.patch.object(inline_caller, "MAX_WAIT_SECONDS", max_wait):
                began = time.perf_counter()
                call()
                times.append(time.perf_counter() - began)
            time.sleep(PAUSE_SECONDS)
    inline, general = (1000 * statistics.median(times) for times in took.values())
    print(f"{what}: {inline:.2f} ms by the caller, {general:.2f} ms through the background thread", flush=True)


def _compute(done: threading.Event) -> None:
    while not done.is_set():
        sum(number * number for number in range(1000))


def main() -> None:
    with temporary_directory() as directory, ExitStack() as stack:
        group, done = Coord(directory, Ports(), Terms()), threading.Event()
        stack.callback(group.stop)
        group.start()
        peers = group.settings(group.leader())["node"]["peers"]
        config = stack.enter_context(coord.Client(peers, home="leader")).config
        stack.callback(done.set)
        for host in ("host idle", "1 thread computes"):
            if host != "host idle":
                threading.Thread(target=_compute, args=(done,)).start()
            _compare(f"put, {host}", partial(config.put, "k", 1))
            _compare(f"get, {host}", partial(config.get, "k", max_age=math.inf))


if __name__ == "__main__":
    main()
