"""Exits while a greenlet is inside a block."""

from gevent import monkey

monkey.patch_all()

import threading  # noqa: E402
import time  # noqa: E402

import gevent  # noqa: E402

import coord  # noqa: E402

here = coord.from_env(data_dir="shared")
inside = threading.Event()


def poll():
    with here.lock("poller"):
        inside.set()
        time.sleep(600)


gevent.spawn(poll)
inside.wait()
print("exiting")
