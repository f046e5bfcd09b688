"""A rate limit that all workers share. Each call reserves the next free time slot, and sleeps until then.

A call costs one write, so this suits limits of up to a few dozen calls per second. Machines need synchronized clocks.
The limit has one fixed key. Do not put a visitor's name into that key, or visitors could fill the config map.
For a limit on each visitor, see docs/reference/config-details.md#rate-limits.
"""

import time
from concurrent.futures import ThreadPoolExecutor

import coord

MAILS_PER_SECOND = 10


def wait_for_mail_slot(here: coord.Coordinator) -> None:
    slot = here.config.update("rate/mail", lambda last: max(time.time(), last + 1 / MAILS_PER_SECOND), default=0.0)
    time.sleep(max(0.0, slot - time.time()))


def send_mails(here: coord.Coordinator) -> None:
    for _ in range(4):
        wait_for_mail_slot(here)


with coord.from_env(data_dir="shared") as here, ThreadPoolExecutor() as pool:
    started = time.time()
    list(pool.map(send_mails, [here] * 3))
    print(f"12 calls stayed within the limit: {time.time() - started >= 1.1}")
