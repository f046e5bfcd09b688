"""Holds a lock in an `ExitStack` that an exit handler closes."""

import atexit
from contextlib import ExitStack

import coord

here = coord.from_env(data_dir="shared")
stack = ExitStack()
stack.enter_context(here.lock("singleton"))
atexit.register(stack.close)
print("exiting")
