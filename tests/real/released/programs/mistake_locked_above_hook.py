"""Puts `locked` above `on_leader`, so that the hook runs without the lock."""

import threading

import coord

here = coord.from_env(data_dir="shared")
finished = threading.Event()


@here.locked("migration")
@here.on_leader
def migrate(leadership):
    print("locked:", here.lock("migration").locked())
    finished.set()


with here:
    finished.wait()
    print("exiting")
