"""Exits while a daemon thread's block runs until `hold.stopping` is set."""

import atexit
import threading

import coord

here = coord.from_env(data_dir="shared")
inside = threading.Event()


def poll():
    with here.lock("poller") as hold:
        inside.set()
        while not hold.stopping.wait(5):
            pass
        print("the poller was asked to stop")


poller = threading.Thread(target=poll, daemon=True)
# This handler runs after coord's, and keeps the end of the process from racing with the thread's output.
atexit.register(poller.join)
poller.start()
inside.wait()
print("exiting")
