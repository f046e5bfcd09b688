"""Runs a job that exceeds its time limit inside a lock of its own, and then stops in an orderly way."""

import coord

with coord.from_env(data_dir="shared") as here:
    with here.lock("feed"):
        print("the lock is available")

    @here.once("sync", key="monday", time_limit=1)
    def sync(hold):
        with here.lock("feed"):
            hold.lost.wait()

    try:
        sync()
    except coord.LockLost:
        print("cancelled")
    with here.lock("feed"):
        print("keys:", here.config.keys("coord/once-cancelled/", linearizable=True))
    print("exiting")
