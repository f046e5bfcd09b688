"""Checks whether this process can open more file descriptors.

libzmq aborts the process if it runs out of descriptors while creating a context, binding a TCP address, or accepting a
connection on a Unix socket, so coord checks first.
"""

import contextlib
import errno
import math
import os
import sys

from coord._logs.logs import Log
from coord._logs.warn_once import WarnOnce

if sys.platform != "win32":
    import resource

_log = Log("coord.net")

#: The file descriptors needed for a context and its first sockets.
CONTEXT = 12
#: The file descriptors needed to bind a TCP address, including libzmq's lookup of the network interfaces.
BIND = 2
#: The ROUTER's Unix socket is hidden while fewer than this many file descriptors are free.
_FREE_MIN = 32
#: The shares of the limit at which a member warns, and below which it is ready to warn again.
_LOW_SHARE = 0.85
_RECOVERED_SHARE = 0.5


def descriptor_limit() -> float:
    """Return how many file descriptors this process may open. Infinity means that sockets have no such limit."""
    if sys.platform != "win32":
        limit = resource.getrlimit(resource.RLIMIT_NOFILE)[0]
        return math.inf if limit == resource.RLIM_INFINITY else limit
    return math.inf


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
    """Return whether the process is close to its file descriptor limit."""
    limit = descriptor_limit()
    return limit < math.inf and _in_use() >= limit - min(_FREE_MIN, limit // 8)


class LowDescriptorWarning:
    """Warns when the process runs low on file descriptors. It warns again only after usage has fallen."""

    def __init__(self) -> None:
        self._warning = WarnOnce()

    def check(self) -> None:
        limit = descriptor_limit()
        if limit == math.inf:
            return
        used = _in_use()
        if used < limit * _RECOVERED_SHARE:
            self._warning.forget()
        elif used >= limit * _LOW_SHARE and self._warning.is_first():
            _log.warning(
                "This process is running out of file descriptors: at least %d of %d are in use. Its member may stop if "
                "none is left. Raise the limit (ulimit -n, or LimitNOFILE in a systemd unit), or lower max_clients.",
                used,
                limit,
            )


def _in_use() -> float:
    """Estimate how many file descriptors are open, from the lowest unused number."""
    try:
        lowest = _open_one()
    except OSError as error:
        return descriptor_limit() if error.errno in (errno.EMFILE, errno.ENFILE) else 0
    with contextlib.suppress(OSError):
        os.close(lowest)
    return lowest
