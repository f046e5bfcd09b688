"""Stops the coordinator while a thread's block watches `stopping`, and catches the loss in that thread."""

import threading

import coord

inside = threading.Event()


def work():
    try:
        with here.lock("report") as hold:
            inside.set()
            hold.stopping.wait()
    except coord.LockLost:
        print("the report is unfinished")


with coord.from_env(data_dir="shared") as here:
    worker = threading.Thread(target=work)
    worker.start()
    inside.wait()
    print("exiting")
worker.join()
