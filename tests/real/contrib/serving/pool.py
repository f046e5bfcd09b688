"""A long-lived parent with a pool that it recycles. The pool processes inherit or re-import the application."""

import multiprocessing
import signal
import sys

from real.contrib.serving.application import PLUGINS, here, task

# A `coord.from_env` handle serves wherever `start` is called, so a spawned child must not reach the call.
if __name__ == "__main__" or not PLUGINS:
    here.start()

if __name__ == "__main__":
    signal.signal(signal.SIGTERM, lambda *arguments: sys.exit())
    pool = multiprocessing.get_context(sys.argv[1]).Pool(2, maxtasksperchild=1)
    for waits in (False, False, True, True):
        pool.apply_async(task, [waits])
    pool.close()
    pool.join()
    here.wait()
