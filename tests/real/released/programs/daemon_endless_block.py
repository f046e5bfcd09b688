"""Exits while a daemon thread is in a block that never ends."""

import threading
import time

import coord

here = coord.from_env(data_dir="shared")
inside = threading.Event()


def poll():
    with here.lock("poller"):
        inside.set()
        while True:
            time.sleep(0.1)


threading.Thread(target=poll, daemon=True).start()
inside.wait()
print("exiting")
