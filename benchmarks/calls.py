"""Extends `coord.cli.diagnostics.load` with the operations, load model and JSON form that only the benchmarks use."""

import contextlib
import itertools
import math
import statistics
import threading
import time
from array import array
from collections import Counter, deque
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from typing import Any

from coord import Event
from coord.cli.diagnostics import load
from coord.cli.diagnostics.load import KEYS, Call, Histogram, Result, key_of, lock_pair, puts, reads, value_of

#: Number of writes in flight when pipelining.
WINDOW = 512
#: Number of watchers in `fan_out`, which waits until each has received a write.
WATCHERS = 100
#: Seconds that `fan_out` waits for a watcher to be notified.
NOTIFY_SECONDS = 30.0
#: The seconds between two reads of one flag, by row.
READ_PAUSES = {"read in a loop, p50": 0.0, "read at a low rate, p50": 0.005}


class Target(load.LoadTarget):
    """A `LoadTarget` with the operations that only the benchmarks measure."""

    def put_async(self, key: str, value: bytes) -> Callable[[], object]:
        """Start a write, and return a function that waits for it."""
        raise NotImplementedError

    def read_local(self, key: str) -> object:
        """Read a key from the nearest replica, which may be stale."""
        raise NotImplementedError

    def watch(self, key: str, callback: Callable[[bytes], object]) -> Callable[[], object]:
        """Call `callback` with each new value of `key`. Returns a function that cancels the watch."""
        raise NotImplementedError


class CoordTarget(load.CoordTarget, Target):
    def put_async(self, key: str, value: bytes) -> Callable[[], object]:
        return self._config.put_async(self._prefix + key, value).result

    def read(self, key: str) -> object:
        return self._config.get(self._prefix + key)

    def read_local(self, key: str) -> object:
        return self._config.get(self._prefix + key, max_age=math.inf)

    def watch(self, key: str, callback: Callable[[bytes], object]) -> Callable[[], object]:
        def forward(event: Event) -> None:
            callback(event.value)

        return self._config.watch(self._prefix + key, initial=False, conflate=False, callback=forward).close


def pipelined(
    begin: Callable[[int], Callable[[], object]], window: int, seconds: float = math.inf, calls: float = math.inf
) -> Result:
    """Start calls from one thread, and wait for the oldest call only when `window` calls are in flight.

    Stops after `seconds`, or after starting `calls` calls. `begin` starts a call and returns a function that waits for
    its response. Responses are collected in order, and a call's latency lasts until its response is collected.
    """
    took = array("d")
    in_flight: deque[tuple[float, Callable[[], object]]] = deque()

    def finish() -> None:
        since, wait = in_flight.popleft()
        wait()
        took.append(time.perf_counter() - since)

    started_at, number = time.perf_counter(), 0
    while number < calls and (now := time.perf_counter()) < started_at + seconds:
        if len(in_flight) >= window:
            finish()
        in_flight.append((now, begin(number)))
        number += 1
    while in_flight:
        finish()
    result = Result(time.perf_counter() - started_at, Histogram())
    result.took.add(took)
    return result


def async_puts(target: Target, keys: int = KEYS) -> Callable[[int], Callable[[], object]]:
    return lambda number: target.put_async(key_of(number % keys), value_of(number))


def local_reads(target: Target) -> Call:
    return lambda number: target.read_local(key_of(number % KEYS))


def flag_reads(read: Callable[[str], object]) -> Call:
    """Return a call that always reads the same key, as an application reads a flag."""
    key = key_of(0)
    return lambda number: read(key)


def durations(call: Callable[[], object], seconds: float, pause: float) -> list[float]:
    """Repeat a call for `seconds`, with a pause after each call. Return the duration of each call."""
    took: list[float] = []
    end = time.monotonic() + seconds
    while not took or time.monotonic() < end:
        start = time.perf_counter()
        call()
        took.append(time.perf_counter() - start)
        if pause:
            time.sleep(pause)
    return took


def median_durations(calls: Sequence[Callable[[], object]], rounds: int, seconds: float, pause: float) -> list[float]:
    """Measure the calls in interleaved rounds, and return the median duration of each."""
    medians = [[statistics.median(durations(call, seconds, pause)) for call in calls] for _ in range(rounds)]
    return [statistics.median(column) for column in zip(*medians, strict=True)]


def mixed(target: Target) -> Call:
    """Return a workload with nine linearizable reads per write."""
    put, read = puts(target), reads(target)
    counter = itertools.count()
    return lambda number: read(number) if next(counter) % 10 else put(number)


def shared_lock(target: Target) -> Call:
    """Return a call that acquires and releases a single lock that all callers contend for."""
    return lock_pair(target.lock("shared"))


@contextlib.contextmanager
def fan_out(target: Target, watchers: int = WATCHERS) -> Iterator[Call]:
    """Yield a function that writes a key and blocks until all watchers are notified. Call it from one thread only."""
    notified = threading.Semaphore(0)
    closes = [target.watch("watched", lambda _: notified.release()) for _ in range(watchers)]

    def call(number: int) -> None:
        target.put("watched", value_of(number))
        for missing in range(watchers, 0, -1):
            if not notified.acquire(timeout=NOTIFY_SECONDS):
                raise TimeoutError(f"{missing} of {watchers} watchers were not notified within {NOTIFY_SECONDS:g} s")

    try:
        yield call
    finally:
        for close in closes:
            close()


def merge(histogram: Histogram, other: Histogram) -> None:
    """Add the calls of `other` to `histogram`."""
    histogram.buckets.update(other.buckets)
    histogram.longest = max(histogram.longest, other.longest)


def to_json(result: Result) -> dict[str, Any]:
    took = {"longest": result.took.longest, "buckets": sorted(result.took.buckets.items())}
    return {"seconds": result.seconds, "took": took, "failed": dict(result.failed), "gap": result.gap}


def from_json(found: Mapping[str, Any]) -> Result:
    took = Histogram()
    took.buckets.update({int(bucket): int(count) for bucket, count in found["took"]["buckets"]})
    took.longest = float(found["took"]["longest"])
    return Result(found["seconds"], took, Counter(found["failed"]), found["gap"])


def joined(results: Iterable[Result]) -> Result:
    """Combine the results of concurrent closed-loop runs. The `gap` field is not combined."""
    whole = Result(0.0, Histogram())
    for result in results:
        whole.seconds = max(whole.seconds, result.seconds)
        merge(whole.took, result.took)
    return whole
