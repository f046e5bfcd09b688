"""A worker that repeats its usual work under new names, and prints the resources that have grown, as JSON.

It runs in a process of its own and in an empty directory, so that it counts nothing from other tests.
"""

import functools
import gc
import json
import os
import threading
import time
from collections import deque
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from unittest.mock import patch

import prometheus_client

import coord
from support.waiting import MAX_WAIT, until

#: Enough rounds to reach the limit on the names in metric labels.
WARM_UP = 60
ROUNDS = 300
#: How many other workers connect and leave during the rounds.
VISITS = 15
#: The size of the smallest leak that must be found. Growth by half of that counts as a leak.
LEAKS = {
    "items": ROUNDS,
    "objects": ROUNDS,
    "descriptors": VISITS,
    "threads": VISITS,
    "series": VISITS,
    "files": VISITS,
}

# At their default sizes, the log, the history and these caches would still be filling up, which looks like a leak.
OPTIONS = coord.Options(
    snapshot_entries=20, history_revisions=5, wal_segment_bytes=64 << 10, session_ttl=300.0, default_timeout=MAX_WAIT
)
CACHE_LIMITS = [
    "coord._consensus.raft.read_index._ROUNDS_KEPT",
    "coord._features.calls.local_reads.SUBJECTS_MAX",
    "coord._features.locks.blocks._BUCKETS",
]
LRU_CACHE = type(functools.lru_cache(print))

open_worker = functools.partial(coord.open, data_dir="data", mode="thread", options=OPTIONS, timeout=MAX_WAIT)


class Work:
    def __init__(self, here: coord.Client) -> None:
        self.here = here
        self.locked = here.locked(lambda number: f"customer/{number}")(lambda number: None)
        self.job = here.once("charge", lock_per_key=True, keep=1, retry=1)(lambda key: None)
        here.config.watch("key/", callback=lambda event: None)

    def run(self, rounds: range) -> None:
        for number in rounds:
            self.run_round(number)
        until(lambda: not self.here.config.keys("coord/once/"), "the expiry of the job's records", interval=0.2)

    def run_round(self, number: int) -> None:
        here = self.here
        with here.lock(f"order/{number}"):
            if number % (ROUNDS // VISITS) == 0:
                with open_worker(registry=None) as other:
                    assert not other.lock(f"order/{number}").acquire(blocking=False)
        here.config.put(f"key/{number}", number, ephemeral=True)
        del here.config[f"key/{number}"]
        here.config.watch(f"watched/{number}/").close()
        self.job(key=str(number))
        with here.election("terms").lead():
            pass
        with ThreadPoolExecutor(1) as new_thread:
            new_thread.submit(self.locked, number).result()


def count() -> dict[str, int]:
    series = sum(len(family.samples) for family in prometheus_client.REGISTRY.collect())
    for one in gc.get_objects():
        if type(one) is LRU_CACHE and one.cache_info().maxsize is not None:
            one.cache_clear()
    gc.collect()
    tracked = gc.get_objects()
    # The collector tracks neither numbers and strings, nor a dict that contains nothing else.
    reachable = tracked + gc.get_referents(*tracked)
    lengths = {id(one): len(one) for one in reachable if issubclass(type(one), (dict, list, set, deque))}
    return {
        "items": sum(lengths.values()),
        "objects": len(tracked),
        "descriptors": len(os.listdir("/dev/fd")),
        "threads": threading.active_count(),
        "series": series,
        "files": sum(len(directories + files) for _, directories, files in os.walk(".")),
    }


def growth_since(before: dict[str, int]) -> dict[str, int]:
    return {name: size - before[name] for name, size in count().items() if size - before[name] >= LEAKS[name] / 2}


def lasting_growth_since(before: dict[str, int]) -> dict[str, int]:
    """Return what has grown, after threads have had time to end and old log segments to be deleted."""
    deadline = time.monotonic() + MAX_WAIT
    while (grown := growth_since(before)) and time.monotonic() < deadline:
        time.sleep(0.5)
    return grown


def find_planted_leaks() -> list[str]:
    """Plant each kind of leak, and return those that were found."""
    numbers = {}
    objects = []
    gauge = prometheus_client.Gauge("planted", "A label for each order.", ["order"])
    plants = {
        "items": numbers.setdefault,
        "objects": lambda number: objects.append([]),
        "descriptors": lambda number: os.open(os.devnull, os.O_RDONLY),
        "threads": lambda number: threading.Thread(target=threading.Event().wait, daemon=True).start(),
        "series": gauge.labels,
        "files": lambda number: Path(f"data/planted-{number}").touch(),
    }
    found = []
    for name, plant in plants.items():
        before = count()
        for number in range(LEAKS[name]):
            plant(number)
        if name in growth_since(before):
            found.append(name)
    return found


def main() -> None:
    for limit in CACHE_LIMITS:
        patch(limit, 8).start()
    with open_worker() as here:
        work = Work(here)
        count()  # the first scrape creates objects that last
        work.run(range(WARM_UP))
        before = count()
        work.run(range(WARM_UP, WARM_UP + ROUNDS))
        grown = lasting_growth_since(before)
    # Background threads could free something during a count, and so hide a planted leak.
    until(lambda: threading.active_count() == 1, "the end of coord's threads")
    print(json.dumps({"grown": grown, "planted": find_planted_leaks()}))


if __name__ == "__main__":
    main()
