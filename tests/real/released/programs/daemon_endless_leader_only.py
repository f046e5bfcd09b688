"""Exits while a daemon thread is in a `leader_only` call that never ends."""

import threading
import time

import coord

here = coord.from_env(data_dir="shared")
inside = threading.Event()


@here.leader_only("poller", lock_delay=10)
def poll():
    inside.set()
    while True:
        time.sleep(0.1)


def keep_polling():
    while True:
        poll()
        time.sleep(1)


threading.Thread(target=keep_polling, daemon=True).start()
inside.wait()
print("exiting")
