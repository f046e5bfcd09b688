"""Declares work in a child process, which must report the work as unserved instead of running it.

The argument selects the child: "pool" for a pool worker that inherits COORD_SERVE=1, or "fork" for a fork of a process
that has called `start()`.
"""

import logging
import multiprocessing
import os
import sys
import threading

import coord
from coord._lifecycle import serving

serving.UNSERVED_SECONDS = 0.3
here = coord.from_env(data_dir="data")
reported = threading.Event()
logger = logging.getLogger("coord.host")
logger.addFilter(lambda record: "No process serves" in record.getMessage() and reported.set())


def child():
    here.on_leader(lambda leadership: (yield (print("served", flush=True), reported.set())))
    here.config.get("key")
    print("waited", reported.wait(60), flush=True)


if sys.argv[1] == "pool":
    os.environ["COORD_SERVE"] = "1"
    with multiprocessing.get_context("fork").Pool(1) as pool:
        pool.apply(child)
else:
    here.start()
    if os.fork():
        os.wait()
    else:
        child()
