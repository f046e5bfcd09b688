"""A process of `benchmarks.overhead`: opens coord, and times calls on request.

It runs as a script, with the checkout to measure in PYTHONPATH, so it must use only the API that older revisions have.
"""

import json
import sys
import time
from pathlib import Path
from typing import Any

import prometheus_client

import coord

VALUE = "x" * 256


class Worker:
    """Each public method is one request."""

    def __init__(self) -> None:
        self._here: coord.Coordinator
        self._next_name = 0

    def start(self, checkout: str, settings: dict[str, Any] | None) -> None:
        """Call `coord.open` with these settings, or start an in-memory `Node` if there are none."""
        if not Path(coord.__file__).is_relative_to(checkout):
            raise RuntimeError(f"coord was imported from {coord.__file__} instead of {checkout}.")
        if settings is None:
            self._here = coord.Node().start()
        else:
            keys = coord.Keys.load(settings.pop("key_file"))
            # With "auto", the load could move the member to a helper process.
            self._here = coord.open(**settings, keys=keys, mode="thread")
        self._here.config.put("key", VALUE)

    def time_calls(self, workload: str, calls: int) -> list[float]:
        """Return the duration of each call, in seconds."""
        call = {"put": self._put, "one lock": self._one_lock, "distinct locks": self._distinct_lock}[workload]
        durations = []
        for _ in range(calls):
            started = time.perf_counter()
            call()
            durations.append(time.perf_counter() - started)
        return durations

    def use_locks(self, names: list[str]) -> None:
        for name in names:
            self._lock(name)

    def scrape(self) -> tuple[int, float]:
        """Return the number of coord's series in the registry, and the CPU seconds that rendering it took."""
        started = time.process_time()
        page = prometheus_client.generate_latest()
        return page.count(b"\ncoord_"), time.process_time() - started

    def _put(self) -> None:
        self._here.config.put("key", VALUE)

    def _one_lock(self) -> None:
        self._lock("billing")

    def _distinct_lock(self) -> None:
        self._next_name = (self._next_name + 1) % 10_000
        self._lock(f"customer/{self._next_name}")

    def _lock(self, name: str) -> None:
        with self._here.lock(name):
            pass


def serve(worker: Worker) -> None:
    for line in sys.stdin:
        request = json.loads(line)
        result = getattr(worker, request.pop("do"))(**request)
        print(json.dumps({"outcome": "done", "result": result}), flush=True)


if __name__ == "__main__":
    serve(Worker())
