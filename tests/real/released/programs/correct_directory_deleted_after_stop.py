"""Deletes the data directory after each run has stopped, as a test suite does. No run has to wait for its lock."""

import shutil

import coord

for run in (1, 2):
    with coord.from_env(data_dir="shared") as here:
        print("run", run, "has the lock:", bool(here.lock("billing").acquire(blocking=False)))
    shutil.rmtree("shared")
print("exiting")
