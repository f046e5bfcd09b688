"""Silences coord with a level, and then disables the existing loggers, as a migration does."""

import logging.config
import sys
import threading

import coord

here = coord.open(data_dir="shared")
logging.getLogger("coord").setLevel(logging.CRITICAL)
logging.config.dictConfig({"version": 1})
logging.basicConfig(stream=sys.stdout)
called = threading.Semaphore(0)


def reload(event):
    called.release()
    raise OSError("the cache is gone")


with here:
    here.config.watch("version", callback=reload)
    for version in range(2):
        here.config["version"] = version
        print("called", called.acquire(timeout=60))
    print("exiting")
