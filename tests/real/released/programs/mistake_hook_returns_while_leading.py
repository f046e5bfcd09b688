"""Has an `on_leader` function that starts its work and returns, so that nothing stops the work."""

import logging
import threading

import coord

started, warned = threading.Event(), threading.Event()
logging.getLogger("coord.locks").addFilter(lambda record: warned.set() or True)
here = coord.from_env(data_dir="shared")


@here.on_leader
def start(leadership):
    started.set()


with here:
    started.wait()
    warned.wait(5)  # a stop before the function has returned would prevent the warning
print("exiting")
