"""Gets SIGTERM during `wait()`, and has its own handler, which stops the coordinator."""

import os
import signal

import coord

here = coord.from_env(data_dir="shared")


@here.on_leader
def lead(leadership):
    print("exiting")
    os.kill(os.getpid(), signal.SIGTERM)
    leadership.stopping.wait()
    print("the hook has ended")


signal.signal(signal.SIGTERM, lambda number, frame: here.stop())
print("wait() returned", here.wait())
