"""A busy worker that runs on this release and on the previous one. It stops when its stdin is closed.

Usage: python -c SOURCE SETTINGS JOURNAL. Each line of the journal has an event, the worker's PID and a value.
"""

import inspect
import json
import os
import select
import sys
import time

import coord

# The TTL is also the wait of a new elastic group.
OPTIONS = coord.Options(session_ttl=20.0, default_timeout=60.0, snapshot_entries=100)
# An earlier release is imported from the working directory.
IS_NEW = not coord.__file__.startswith(os.getcwd())
HAS_KEY_LOCKS = "lock_per_key" in inspect.signature(coord.Coordinator.once).parameters

here = coord.from_env(**json.loads(sys.argv[1]), options=OPTIONS, registry=None)
journal = os.open(sys.argv[2], os.O_WRONLY | os.O_APPEND)


def record(event, value):
    os.write(journal, f"{event} {os.getpid()} {value}\n".encode())


@here.schedule("tick", 1)
def tick(due):
    record("tick", due.timestamp())


@here.once("charge", key="unused", **({"lock_per_key": True} if HAS_KEY_LOCKS else {}))
def charge(key):
    record("charge", key)
    time.sleep(0.1)


record("is_new", IS_NEW)
here.start(timeout=120)
while not select.select([sys.stdin], [], [], 0.1)[0]:
    with here.lock("count") as hold:
        record("token", hold.token)
        count = here.config.get("count", 0, linearizable=True) + 1
        here.config["count"] = count
        record("count", count)
    charge(key=str(count // 4))  # several workers get each key
    charge(key="0")  # its record must outlast every change of release
    here.wait(0)
here.stop(timeout=60)
