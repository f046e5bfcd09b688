"""Holds a lock for its whole life, in an `ExitStack` that it never closes."""

from contextlib import ExitStack

import coord

here = coord.from_env(data_dir="shared")
stack = ExitStack()
stack.enter_context(here.lock("singleton"))
print("exiting")
