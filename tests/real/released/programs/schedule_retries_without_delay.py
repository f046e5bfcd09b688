"""Runs a schedule whose first attempt fails, and waits for the retry of the same due time."""

import threading

import coord

dues = []
done = threading.Event()

with coord.from_env(data_dir="shared") as here:

    @here.schedule("report", "0 0 1 1 *", retry=0, immediately=True)
    def report(due):
        dues.append(due)
        if len(dues) == 1:
            raise ConnectionError("the database is restarting")
        done.set()

    done.wait()
    print("attempts:", len(dues), "due times:", len(set(dues)))
    print("exiting")
