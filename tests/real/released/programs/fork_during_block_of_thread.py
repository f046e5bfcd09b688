"""Forks a child that uses a lock, while a thread of the parent is inside the block of another lock."""

import multiprocessing
import threading

import coord

here = coord.from_env(data_dir="shared")
inside = threading.Event()
done = threading.Event()


def work():
    with here.lock("report"):
        inside.set()
        done.wait()


def run_child():
    with here.lock("invoice"):
        print("the child has its lock")
    print("exiting")


worker = threading.Thread(target=work)
worker.start()
inside.wait()
child = multiprocessing.get_context("fork").Process(target=run_child)
child.start()
child.join()
print("the child's exit code:", child.exitcode)
done.set()
