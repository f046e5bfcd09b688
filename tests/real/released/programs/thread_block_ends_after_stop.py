"""Tells a thread to leave its block only after the coordinator has stopped."""

import threading
from contextlib import suppress

import coord

inside = threading.Event()
done = threading.Event()


def work():
    with suppress(coord.LockLost), here.lock("report"):
        inside.set()
        done.wait()


with coord.from_env(data_dir="shared") as here:
    worker = threading.Thread(target=work)
    worker.start()
    inside.wait()
    print("exiting")
done.set()
worker.join()
print("the worker has ended")
