"""Stops with holds from `acquire` of the main thread and of a thread that has ended. The stop releases both."""

import threading

import coord

with coord.from_env(data_dir="shared") as here:
    here.lock("main").acquire()
    thread = threading.Thread(target=here.lock("thread").acquire)
    thread.start()
    thread.join()
    print("exiting")

with coord.from_env(data_dir="shared") as again, again.lock("main"), again.lock("thread"):
    print("both are free")
