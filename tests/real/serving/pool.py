"""A long-lived parent with a pool that it recycles. The pool processes inherit or re-import the application."""

import multiprocessing
import signal
import sys

from serving.application import here, note, task

here.start()

if __name__ == "__main__":
    signal.signal(signal.SIGTERM, lambda *arguments: sys.exit())
    note("worker")
    pool = multiprocessing.get_context(sys.argv[1]).Pool(2, maxtasksperchild=1)
    for _ in range(4):
        pool.apply_async(task)
    pool.close()
    pool.join()
    here.wait()
