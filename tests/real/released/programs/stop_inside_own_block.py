"""Stops the coordinator inside a block, and catches the loss at the end of that block."""

import coord

here = coord.from_env(data_dir="shared")
try:
    with here.lock("singleton") as hold:
        print("exiting")
        here.stop()
        print("lost:", hold.lost.is_set())
except coord.LockLost:
    print("the block raised LockLost")
