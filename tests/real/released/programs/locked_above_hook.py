"""Puts `locked` above `on_leader`, so that the hook would run without the lock."""

import threading

import coord

here = coord.from_env(data_dir="shared")
finished = threading.Event()

try:

    @here.locked("migration")
    @here.on_leader
    def migrate(leadership):
        print("locked:", here.lock("migration").locked())
        finished.set()

    here.start()
    finished.wait()
finally:
    print("exiting")
