"""Puts `locked` below `on_leader`, so that the hook runs with the lock."""

import threading

import coord

here = coord.from_env(data_dir="shared")
finished = threading.Event()


@here.on_leader
@here.locked("migration")
def migrate(leadership):
    print("locked:", here.lock("migration").locked())
    finished.set()
    leadership.stopping.wait()


with here:
    finished.wait()
    print("exiting")
