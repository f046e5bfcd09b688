"""Three worker processes share 12 items. One is killed and another joins, and each time only 4 items move.

All processes run on this machine, so the items of the killed worker pass on immediately. Between machines, that takes
the session timeout and the lock-delay.
"""

from __future__ import annotations

import subprocess
import sys
import tempfile
import time
from collections import Counter
from typing import Any

import coord

ITEMS = 12
TIMEOUT = 60.0


def serve(name: str, data_dir: str) -> None:
    """Run a worker until the parent closes its stdin."""
    with coord.open(data_dir=data_dir, process=name) as here:

        @here.shards("mail", count=ITEMS).on_assigned
        def work(shard: coord.Shard) -> None:
            while not shard.stopping.wait(1):
                pass  # poll the mailbox `shard.item` here

        sys.stdin.read()


def start(name: str, data_dir: str) -> subprocess.Popen[bytes]:
    return subprocess.Popen([sys.executable, __file__, name, data_dir], stdin=subprocess.PIPE)


def wait_until_even(shards: coord.Shards, workers: str) -> dict[Any, str | None]:
    """Return the owner of each item, once these workers own equal shares."""
    deadline = time.monotonic() + TIMEOUT
    while Counter((owners := shards.owners()).values()) != dict.fromkeys(workers, ITEMS // len(workers)):
        if time.monotonic() > deadline:
            raise TimeoutError(f"The items were not divided evenly within {TIMEOUT:g} s: {owners}")
        time.sleep(0.1)
    return owners


def show(owners: dict[Any, str | None], before: dict[Any, str | None]) -> None:
    shares = Counter(owners.values())
    moved = {item for item in before if owners[item] != before[item]}
    summary = f"{len(shares)} workers own {', '.join(map(str, shares.values()))} items"
    print(f"{summary}; {len(moved)} moved (*)" if moved else summary)
    for worker in sorted(shares, key=str):
        print(f"  {worker}:", *(f"{item}*" if item in moved else item for item in owners if owners[item] == worker))


def main(data_dir: str) -> None:
    # This process registers no function, so it is not a worker and only reads the owners.
    with coord.open(data_dir=data_dir) as here:
        shards = here.shards("mail", count=ITEMS)
        workers = {name: start(name, data_dir) for name in "abc"}
        try:
            first = wait_until_even(shards, "abc")
            show(first, {})

            print("b is killed")
            workers["b"].kill()
            second = wait_until_even(shards, "ac")
            show(second, first)

            print("d joins")
            workers["d"] = start("d", data_dir)
            show(wait_until_even(shards, "acd"), second)
        finally:
            for worker in workers.values():
                worker.communicate(timeout=TIMEOUT)


if __name__ == "__main__":
    if len(sys.argv) == 3:
        serve(sys.argv[1], sys.argv[2])
    else:
        with tempfile.TemporaryDirectory(prefix="coord-") as directory:
            main(directory)
