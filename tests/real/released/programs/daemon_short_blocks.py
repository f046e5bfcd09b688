"""Exits while a daemon thread takes a lock again and again, without handling errors."""

import atexit
import threading
import time

import coord

here = coord.from_env(data_dir="shared")
inside = threading.Event()


def poll():
    while True:
        with here.lock("poller"):
            inside.set()
            time.sleep(0.2)


poller = threading.Thread(target=poll, daemon=True)
# This handler runs after coord's, and keeps the end of the process from racing with the thread's output.
atexit.register(poller.join)
poller.start()
inside.wait()
print("exiting")
