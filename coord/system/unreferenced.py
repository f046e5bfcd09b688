"""Keeps members running after the application drops its last reference, as when a notebook cell is run again.

Such a member runs until the process exits, or until the application starts another member in the same data directory.
"""

from __future__ import annotations

import gc
import os
import weakref
from collections.abc import Callable

#: Maps each data directory to the pid, the user-facing object, and a stop function that does not reference that object.
_running: dict[str, tuple[int, object, Callable[[], None]]] = {}


def keep(one: object, place: str, stop: Callable[[], None]) -> None:
    """Keep an object alive until `release` is called. `stop` must not hold a reference to the object."""
    _running[place] = os.getpid(), one, stop


def release(one: object, place: str) -> None:
    """Drop the reference to an object that has been stopped. Idempotent."""
    found = _running.get(place)
    if found is not None and found[1] is one:
        _running.pop(place, None)  # a signal handler may have stopped it meanwhile


def stop_if_unreferenced(place: str) -> bool:
    """Stop the member in the data directory `place` if the application no longer references it.

    Returns False if there is no such member, if it is still referenced, or if it belongs to the parent process.
    """
    found = _running.get(place)
    if found is None or found[0] != os.getpid():
        return False
    _running.pop(place, None)
    pid, one, stop = found
    reference = weakref.ref(one)
    del found, one
    gc.collect()
    in_use = reference()
    if in_use is not None:
        _running[place] = pid, in_use, stop
        return False
    stop()
    return True
