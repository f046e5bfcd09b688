"""Keeps a member running after the application drops its last reference to it.

This happens, for example, when a notebook cell is run again.

Such a member runs until the process exits, or until the application starts another member in the same data directory.
"""

import gc
import os
import weakref
from collections.abc import Callable

#: Maps each data directory to the pid, the user-facing object, and a stop function that does not reference that object.
_running: dict[str, tuple[int, object, Callable[[], None]]] = {}


def keep(obj: object, directory: str, stop: Callable[[], None]) -> None:
    """Keep an object alive until `release` is called. `stop` must not hold a reference to the object."""
    _running[directory] = os.getpid(), obj, stop


def release(obj: object, directory: str) -> None:
    """Drop the reference to an object that has been stopped. Idempotent."""
    found = _running.get(directory)
    if found is not None and found[1] is obj:
        _running.pop(directory, None)  # a signal handler may have stopped it meanwhile


def stop_if_unreferenced(directory: str) -> bool:
    """Stop the member in the data directory `directory` if the application no longer references it.

    Returns False if there is no such member, if it is still referenced, or if it belongs to the parent process.
    """
    found = _running.get(directory)
    if found is None or found[0] != os.getpid():
        return False
    _running.pop(directory, None)
    pid, obj, stop = found
    reference = weakref.ref(obj)
    del found, obj
    gc.collect()
    in_use = reference()
    if in_use is not None:
        _running[directory] = pid, in_use, stop
        return False
    stop()
    return True
