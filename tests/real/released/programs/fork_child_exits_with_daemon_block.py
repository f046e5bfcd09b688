"""Has a `multiprocessing` child that exits while its daemon thread is inside a block."""

import multiprocessing
import threading
import time

import coord

here = coord.from_env(data_dir="shared")
inside = threading.Event()


def poll():
    with here.lock("poller"):
        inside.set()
        time.sleep(600)


def run_child():
    threading.Thread(target=poll, daemon=True).start()
    inside.wait()
    print("exiting")


child = multiprocessing.get_context("fork").Process(target=run_child)
child.start()
child.join()
print("the child's exit code:", child.exitcode)
