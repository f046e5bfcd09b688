"""Passes `blocking` as a boolean, and gives `acquire` its own timeout on a lock that has one for `with`."""

import coord

with coord.from_env(data_dir="shared") as here:
    lock = here.lock("report")
    print("first:", bool(lock.acquire(True)))
    print("second:", bool(here.lock("report").acquire(False)))
    print("third:", bool(here.lock("report", timeout=60).acquire(timeout=0.2)))
    lock.release()
    patient = here.lock("invoice", timeout=60)
    print("other lock:", bool(patient.acquire(timeout=-1)))
    patient.release()
    print("exiting")
