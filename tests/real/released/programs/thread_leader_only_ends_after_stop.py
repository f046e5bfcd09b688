"""Ends a `leader_only` call only after the coordinator has stopped, as when a scheduler is shut down last."""

import threading

import coord

here = coord.from_env(data_dir="shared")
inside = threading.Event()
done = threading.Event()


@here.leader_only("scheduler", lock_delay=10)
def work():
    inside.set()
    done.wait()


def run_scheduler():
    while not done.wait(0.1):
        work()


with here:
    worker = threading.Thread(target=run_scheduler)
    worker.start()
    inside.wait()
    print("exiting")
done.set()
worker.join()
print("the worker has ended")
