"""A rate limit that all workers share. Each call reserves the next free time slot, and sleeps until then.

A call costs one write, so this suits limits of up to a few dozen calls per second. Machines need synchronized clocks.
"""

import time
from concurrent.futures import ThreadPoolExecutor

import coord


def wait_for_slot(here: coord.Coordinator, name: str, per_second: float) -> None:
    slot = here.config.update(f"rate/{name}", lambda last: max(time.time(), last + 1 / per_second), default=0.0)
    time.sleep(max(0.0, slot - time.time()))


def send_mails(here: coord.Coordinator) -> None:
    for _ in range(4):
        wait_for_slot(here, "mail", per_second=10)


with coord.from_env(data_dir="shared") as here, ThreadPoolExecutor() as pool:
    started = time.time()
    list(pool.map(send_mails, [here] * 3))
    print(f"12 calls stayed within the limit: {time.time() - started >= 1.1}")
