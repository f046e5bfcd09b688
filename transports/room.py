"""Whether this process may open more descriptors. libzmq ends the whole process if it lacks one at the wrong moment:
while it makes a context, binds a TCP address, or accepts a connection on a Unix socket. So coord checks first.
"""

from __future__ import annotations

import contextlib
import errno
import os
import resource

#: What a context takes, with its first sockets.
CONTEXT = 12
#: What binding a TCP address takes, including libzmq's lookup of the network interfaces.
BIND = 2
#: Below so many, the ROUTER's Unix socket is hidden until there are more.
_FEW = 32


def check_room(count: int) -> None:
    """OSError (EMFILE) unless this process can open so many descriptors now."""
    with contextlib.ExitStack() as opened:
        for _ in range(count):
            opened.callback(os.close, _open_one())


def _open_one() -> int:
    return os.open(os.devnull, os.O_RDONLY | os.O_CLOEXEC)


def is_plenty(newest: int, share: float = 0.25) -> bool:
    """Whether descriptors may be spent on speed alone, to judge by the newest one: less than `share` is used."""
    limit = resource.getrlimit(resource.RLIMIT_NOFILE)[0]
    return limit == resource.RLIM_INFINITY or newest < limit * share


def is_scarce() -> bool:
    """Whether few descriptors are left. The system gives out the lowest free number, which tells how many are used."""
    try:
        lowest = _open_one()
    except OSError as error:
        return error.errno in (errno.EMFILE, errno.ENFILE)
    with contextlib.suppress(OSError):
        os.close(lowest)
    limit = resource.getrlimit(resource.RLIMIT_NOFILE)[0]
    return limit != resource.RLIM_INFINITY and lowest >= limit - min(_FEW, limit // 8)
