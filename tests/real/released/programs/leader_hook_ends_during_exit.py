"""Exits while a leader hook is running. The hook ends as soon as it is asked to."""

import threading

import coord

here = coord.open(data_dir="shared", registry=None)
leading = threading.Event()


@here.on_leader
def lead(leadership):
    leading.set()
    leadership.stopping.wait()
    print("stopped")


leading.wait()
print("exiting")
