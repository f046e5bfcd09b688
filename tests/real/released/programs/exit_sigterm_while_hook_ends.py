"""Gets SIGTERM while its exit waits for a leader hook. Outside uWSGI, the signal ends the process immediately."""

import os
import signal
import threading

import coord

here = coord.from_env(data_dir="shared")
elected = threading.Event()


@here.on_leader
def lead(leadership):
    elected.set()
    leadership.stopping.wait()
    os.kill(os.getpid(), signal.SIGTERM)
    threading.Event().wait()


here.start()
elected.wait()
print("exiting", flush=True)
