"""Three worker processes share 12 items. One is killed and another joins, and each time only 4 items move.

All processes run on this machine, so the items of the killed worker pass on immediately. Between machines, that takes
the session timeout and the lock-delay.
"""

import subprocess
import sys
import time
from collections import Counter
from typing import Any

import coord

ITEMS = 12
TIMEOUT = 60.0


def serve() -> None:
    """Run a worker until the parent closes its stdin."""
    with coord.from_env(data_dir="shared") as here:

        @here.shards("mail", count=ITEMS).on_assigned
        def work(shard: coord.Shard) -> None:
            while not shard.stopping.wait(1):
                pass  # poll the mailbox `shard.item` here

        sys.stdin.read()


def start() -> subprocess.Popen[bytes]:
    return subprocess.Popen([sys.executable, __file__, "worker"], stdin=subprocess.PIPE)


def wait_until_even(shards: coord.Shards, workers: int) -> dict[Any, str | None]:
    """Return the owner of each item, once this number of workers own equal shares."""
    deadline = time.monotonic() + TIMEOUT
    while True:
        owners = shards.owners()
        shares = Counter(owners.values())
        if None not in shares and set(shares.values()) == {ITEMS // workers}:
            return owners
        if time.monotonic() > deadline:
            raise TimeoutError(f"The items were not divided evenly within {TIMEOUT:g} s: {owners}")
        time.sleep(0.1)


def show(owners: dict[Any, str | None], before: dict[Any, str | None]) -> None:
    shares = Counter(owners.values())
    moved = {item for item in before if owners[item] != before[item]}
    summary = f"{len(shares)} workers own {', '.join(map(str, shares.values()))} items"
    print(f"{summary}; {len(moved)} moved (*)" if moved else summary)
    for worker in sorted(shares, key=str):
        print(f"  {worker}:", *(f"{item}*" if item in moved else item for item in owners if owners[item] == worker))


def main() -> None:
    # This process registers no function, so it is not a worker and only reads the owners.
    with coord.from_env(data_dir="shared") as here:
        shards = here.shards("mail", count=ITEMS)
        workers = [start() for _ in range(3)]
        try:
            first = wait_until_even(shards, 3)
            show(first, {})

            print("a worker is killed")
            workers[0].kill()
            second = wait_until_even(shards, 2)
            show(second, first)

            print("a new worker joins")
            workers.append(start())
            show(wait_until_even(shards, 3), second)
        finally:
            for worker in workers:
                worker.communicate(timeout=TIMEOUT)


if __name__ == "__main__":
    if sys.argv[1:] == ["worker"]:
        serve()
    else:
        main()
