"""Takes a lock around the `yield` of a context manager, and uses that manager in a `locked` function."""

from contextlib import contextmanager

import coord

here = coord.from_env(data_dir="shared")


@contextmanager
def open_ledger():
    with here.lock("ledger"):
        yield ["rent"]


@here.locked("audit")
def audit():
    with open_ledger() as entries:
        return entries


print(audit())
print("exiting")
