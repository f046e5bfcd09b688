"""Exits with a lock that a setup thread has left in an `ExitStack`."""

import threading
from contextlib import ExitStack

import coord

here = coord.from_env(data_dir="shared")
stack = ExitStack()
setup = threading.Thread(target=stack.enter_context, args=[here.lock("singleton")])
setup.start()
setup.join()
print("exiting")
