"""Checks the results of barriers: with a timeout at closed ones, and without a timeout at open ones."""

import coord

with coord.from_env(data_dir="shared") as here:
    barrier = here.barrier("migration")
    barrier.create()
    print("closed:", barrier.wait(0.1))
    barrier.remove()
    print("open:", barrier.wait())
    print("too few:", here.double_barrier("pair", 2).enter(timeout=0.1))
    alone = here.double_barrier("alone", 1)
    print("enough:", alone.enter(), alone.leave())
    print("exiting")
