"""Generates load on a group from local threads, and measures throughput and latency.

There are two load models. In `closed_loop`, each caller waits for its response before it calls again. In `open_loop`,
calls start at a fixed rate regardless of earlier responses, as requests to a service do. Only `open_loop` measures a
stall as users experience it.

The scripts in `benchmarks/` also use this module, and add more workloads, the processes, other systems and output.
"""

import contextlib
import itertools
import math
import threading
import time
from array import array
from collections import Counter
from collections.abc import Callable, Iterable, Sized
from dataclasses import dataclass, field

from coord._platform.own_threads import new_thread
lazy from coord._coordinator.coordinator import Coordinator

VALUE_BYTES = 256
#: Number of keys, 8 bytes each, that are written and read in round-robin order.
KEYS = 1000

#: A caller that waits for its next call checks at this interval whether another caller has failed.
_POLL_SECONDS = 0.1

_clock = time.perf_counter


# ---------------------------------------------------------------------------------------------------------------------
# Results.


class Histogram:
    """A latency histogram with 1 % precision and a small memory footprint. The maximum is exact."""

    _WIDTH = math.log(1.02)

    def __init__(self) -> None:
        #: Call counts by bucket index. Each bucket's upper bound is 2% above the previous bound.
        self.buckets: Counter[int] = Counter()
        self.longest = 0.0

    def add(self, seconds: Iterable[float]) -> None:
        log, width = math.log, self._WIDTH
        for duration in seconds:
            # Two readings of a clock may be equal, and 0 has no logarithm.
            self.buckets[math.floor(log(max(duration, 1e-9)) / width)] += 1
            self.longest = max(self.longest, duration)

    def __len__(self) -> int:
        return self.buckets.total()

    def within(self, seconds: float) -> int:
        """Return the number of calls that took at most `seconds`."""
        last = math.log(max(seconds, 1e-9)) / self._WIDTH - 0.5
        return sum(count for bucket, count in self.buckets.items() if bucket <= last)

    def quantile(self, fraction: float) -> float:
        """Return the latency at the quantile `fraction`, or 0 if there were no calls."""
        rank, seen = max(1, math.ceil(fraction * len(self))), 0
        if rank >= len(self):
            return self.longest
        for bucket in sorted(self.buckets):
            seen += self.buckets[bucket]
            if seen >= rank:
                return min(math.exp((bucket + 0.5) * self._WIDTH), self.longest)
        raise AssertionError("the bucket counts do not add up to the total number of calls")


@dataclass
class Result:
    """The measurements of one load run."""

    #: Time from the first call to the last answer.
    seconds: float
    #: Durations of the calls that were answered.
    took: Histogram
    #: Failed calls by error name. Only `open_loop` counts them; the other load models raise the first error.
    failed: Counter[str] = field(default_factory=Counter)
    #: The longest interval without any response. Only `open_loop` measures it; otherwise it is 0.
    gap: float = 0.0

    @property
    def rate(self) -> float:
        """The throughput, in responses per second."""
        return len(self.took) / self.seconds


# ---------------------------------------------------------------------------------------------------------------------
# Load models.

#: The operation that a caller repeats. It receives a different number on each call.
Call = Callable[[int], object]


def closed_loop(make: Callable[[], Call], callers: int, seconds: float) -> Result:
    """Run `callers` threads, each of which makes its next call as soon as the previous call returns.

    Each thread first creates its own `Call` with `make`.
    """
    took = [array("d") for _ in range(callers)]

    def work(caller: int, call: Call, started_at: float, problems: Sized) -> None:
        mine, number, end = took[caller], caller, started_at + seconds
        before = _clock()
        # On an overloaded machine, a thread may first be scheduled after the end time.
        while (before < end or not mine) and not problems:
            call(number)
            now = _clock()
            mine.append(now - before)
            before, number = now, number + callers

    started_at, ended = _in_threads(make, callers, work)
    return Result(ended - started_at, _histogram(took))


def open_loop(make: Callable[[], Call], rate: float, callers: int, seconds: float) -> Result:
    """Start `rate` evenly spaced calls per second. Each call in flight occupies one of the `callers` threads.

    Latency is measured from each call's scheduled start, so it includes the wait for a free thread. This avoids
    coordinated omission, where a stall shows in only a few calls instead of all calls that were due during it.
    """
    took = [array("d") for _ in range(callers)]
    answered = [array("d") for _ in range(callers)]
    failed = [Counter[str]() for _ in range(callers)]
    # `next` on a counter is atomic, so no two callers get the same number.
    numbers = itertools.count()

    def work(caller: int, call: Call, started_at: float, problems: Sized) -> None:
        for number in numbers:
            due = started_at + number / rate
            if due >= started_at + seconds:
                return
            while (early := due - _clock()) > 0 and not problems:
                time.sleep(min(early, _POLL_SECONDS))
            if problems:
                return
            try:
                call(number)
            except Exception as error:
                failed[caller][type(error).__name__] += 1
            else:
                now = _clock()
                took[caller].append(now - due)
                answered[caller].append(now)

    started_at, ended = _in_threads(make, callers, work)
    # No call starts after `seconds`. A gap after that time counts only if a late response ends it.
    moments = sorted([started_at, started_at + seconds, *itertools.chain.from_iterable(answered)])
    gap = max(later - earlier for earlier, later in itertools.pairwise(moments))
    return Result(ended - started_at, _histogram(took), sum(failed, Counter()), gap)


def _in_threads(
    make: Callable[[], Call], callers: int, work: Callable[[int, Call, float, Sized], None]
) -> tuple[float, float]:
    """Run `work(caller, call, started_at, problems)` in threads that start together. Returns the start and end times.

    Re-raises the first exception from any thread, or KeyboardInterrupt. `work` must return as soon as `problems` is not
    empty.
    """
    problems: list[BaseException] = []
    started_at = 0.0

    def begin() -> None:
        nonlocal started_at
        started_at = _clock()

    ready = threading.Barrier(callers, action=begin)

    def run(caller: int) -> None:
        try:
            call = make()
            ready.wait()
            work(caller, call, started_at, problems)
        except BaseException as problem:
            problems.append(problem)
            # Release the threads at the barrier, which would otherwise wait forever. Their errors are appended later,
            # so this error is the one that is raised.
            ready.abort()

    threads = [new_thread(run, args=(caller,), name=f"caller-{caller}", daemon=False) for caller in range(callers)]
    for thread in threads:
        thread.start()
    try:
        for thread in threads:
            thread.join()
    except KeyboardInterrupt as interrupt:
        problems.append(interrupt)
        for thread in threads:
            thread.join()
    if problems:
        raise problems[0]
    return started_at, _clock()


def _histogram(took: Iterable[Iterable[float]]) -> Histogram:
    histogram = Histogram()
    for durations in took:
        histogram.add(durations)
    return histogram


# ---------------------------------------------------------------------------------------------------------------------
# The calls.


class LoadTarget:
    """The operations to measure. A subclass overrides only those that its system supports."""

    def put(self, key: str, value: bytes) -> object:
        """Write a key, and block until the write is committed."""
        raise NotImplementedError

    def read(self, key: str) -> object:
        """Read a key linearizably."""
        raise NotImplementedError

    def lock(self, name: str) -> contextlib.AbstractContextManager[object]:
        """Return a new, reusable lock handle."""
        raise NotImplementedError


class CoordTarget(LoadTarget):
    """A coord group, accessed through a node or a client."""

    def __init__(self, coordinator: Coordinator, prefix: str = "") -> None:
        """Create a target that prepends `prefix` to all key and lock names."""
        self._coordinator = coordinator
        self._config = coordinator.config
        self._prefix = prefix

    def put(self, key: str, value: bytes) -> object:
        return self._config.put(self._prefix + key, value)

    def read(self, key: str) -> object:
        return self._config.get(self._prefix + key, linearizable=True)

    def lock(self, name: str) -> contextlib.AbstractContextManager[object]:
        return self._coordinator.lock(self._prefix + name, fenced=True)


def value_of(number: int) -> bytes:
    return b"%0*d" % (VALUE_BYTES, number)


def key_of(number: int) -> str:
    return f"k{number:07}"


def puts(target: LoadTarget) -> Call:
    return lambda number: target.put(key_of(number % KEYS), value_of(number))


def reads(target: LoadTarget) -> Call:
    return lambda number: target.read(key_of(number % KEYS))


def own_lock(target: LoadTarget) -> Call:
    """Return a call that acquires and releases an uncontended lock."""
    return lock_pair(target.lock(f"own/{threading.get_ident()}"))


def lock_pair(lock: contextlib.AbstractContextManager[object]) -> Call:
    def call(_: int) -> None:
        with lock:
            pass

    return call
