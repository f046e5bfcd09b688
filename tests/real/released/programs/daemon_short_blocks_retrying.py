"""Exits while a daemon thread takes a lock again and again, and retries after each of coord's errors."""

import threading
import time

import coord

here = coord.from_env(data_dir="shared")
inside = threading.Event()


def poll():
    while True:
        try:
            with here.lock("poller"):
                inside.set()
                time.sleep(0.2)
        except coord.CoordError:
            time.sleep(1)


threading.Thread(target=poll, daemon=True).start()
inside.wait()
print("exiting")
