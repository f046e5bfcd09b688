"""Uses its group although nothing listens on NOTIFY_SOCKET, and gets a warning about that."""

import logging
import os
import threading

import coord
from coord.contrib import systemd

warned = threading.Event()
logging.getLogger("coord.host").addFilter(lambda record: warned.set() or True)
os.environ["NOTIFY_SOCKET"] = f"@coord-program-{os.getpid()}"
node = coord.Node("a", registry=None)
systemd.notify(node)
with node:
    warned.wait()
    node.config["k"] = 1
    print(node.config["k"])
    print("exiting")
