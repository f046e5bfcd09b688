"""Probes a lock inside its own block, and waits with a timeout for a block that another thread ends."""

import threading
import time
from contextlib import ExitStack

import coord

here = coord.from_env(data_dir="shared")


@here.locked("report", on_busy="skip")
def refresh():
    return "refreshed"


def finish(stack):
    with stack:
        while not here.lock("report").describe().waiting:
            time.sleep(0.01)


with here.lock("report"):
    print(refresh(), here.lock("report").acquire(timeout=0.01))

with ExitStack() as stack:
    stack.enter_context(here.lock("report"))
    worker = threading.Thread(target=finish, args=[stack.pop_all()])
worker.start()
with here.lock("report", timeout=60) as hold:
    print(hold.held())
worker.join()
print("exiting")
