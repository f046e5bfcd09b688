"""Checks whether this process can open more file descriptors.

libzmq aborts the process if it runs out of descriptors while creating a context, binding a TCP address, or accepting a
connection on a Unix socket, so coord checks first.
"""

from __future__ import annotations

import contextlib
import errno
import math
import os
import sys

if sys.platform != "win32":
    import resource

#: The file descriptors needed for a context and its first sockets.
CONTEXT = 12
#: The file descriptors needed to bind a TCP address, including libzmq's lookup of the network interfaces.
BIND = 2
#: The ROUTER's Unix socket is hidden while fewer than this many file descriptors are free.
_FREE_MIN = 32


def descriptor_limit() -> float:
    """Return how many file descriptors this process may open. Infinity means that sockets have no such limit."""
    if sys.platform == "win32":
        return math.inf
    limit = resource.getrlimit(resource.RLIMIT_NOFILE)[0]
    return math.inf if limit == resource.RLIM_INFINITY else limit


def check_free_descriptors(count: int) -> None:
    """Raise OSError (EMFILE) unless this process can open `count` more file descriptors now."""
    with contextlib.ExitStack() as opened:
        for _ in range(count):
            opened.callback(os.close, _open_one())


def _open_one() -> int:
    return os.open(os.devnull, os.O_RDONLY)


def has_spare_descriptors(newest: int, share: float = 0.25) -> bool:
    """Return whether the process is using less than the fraction `share` of its file descriptor limit.

    Usage is estimated from `newest`, the number of the most recently opened descriptor.
    """
    return newest < descriptor_limit() * share


def descriptors_are_scarce() -> bool:
    """Return whether the process is close to its file descriptor limit.

    Usage is estimated from the lowest unused descriptor number.
    """
    try:
        lowest = _open_one()
    except OSError as error:
        return error.errno in (errno.EMFILE, errno.ENFILE)
    with contextlib.suppress(OSError):
        os.close(lowest)
    limit = descriptor_limit()
    return limit < math.inf and lowest >= limit - min(_FREE_MIN, limit // 8)
