"""Waits for sockets on every system. `new_poll` returns an object with the interface of `select.poll`.

Windows has only `select`, which accepts neither pipes nor files.
"""

import errno
import math
import select
import sys
import time

from coord._platform.sleeping import sleep

#: FD_SETSIZE in CPython for Windows. Incoming connections do not count, because libzmq polls them.
SELECT_MAX = 512
#: Ctrl-C does not interrupt `select` on Windows, so Python handles it only between two calls.
_SLICE_SECONDS = 0.2


class SelectPoll:
    """Implements the interface of `select.poll` with `select.select`."""

    def __init__(self) -> None:
        self._events: dict[int, int] = {}

    def register(self, fd: int, events: int) -> None:
        if fd not in self._events and len(self._events) >= SELECT_MAX:
            raise OSError(errno.EMFILE, f"One thread cannot wait for more than {SELECT_MAX} sockets on this system")
        self._events[fd] = events

    modify = register

    def unregister(self, fd: int) -> None:
        del self._events[fd]

    def poll(self, milliseconds: float | None) -> list[tuple[int, int]]:
        """Return each socket that is ready, failed or closed, with the events that it was registered for."""
        deadline = math.inf if milliseconds is None else time.monotonic() + milliseconds / 1000
        while True:
            left = max(0.0, deadline - time.monotonic())
            ready = _select(self._events, min(left, _SLICE_SECONDS))
            if ready or left <= _SLICE_SECONDS:
                return [(fd, self._events[fd]) for fd in ready]


def _select(events: dict[int, int], seconds: float) -> set[int]:
    if not events:
        sleep(seconds)  # Winsock rejects three empty sets
        return set()
    readers = [fd for fd in events if events[fd] & READABLE]
    writers = [fd for fd in events if events[fd] & WRITABLE]
    try:
        # Winsock reports a failed `connect` only in the third set.
        readable, writable, failed = select.select(readers, writers, writers, seconds)
    except OSError as error:
        if error.errno not in (errno.EBADF, errno.ENOTSOCK):
            raise
        # One closed socket fails the whole call, whereas `poll` reports that socket.
        return {fd for fd in events if len(events) == 1 or _select({fd: events[fd]}, 0.0)}
    return {*readable, *writable, *failed}


if sys.platform == "win32":
    READABLE = 1
    WRITABLE = 4
    CAN_POLL_PIPES = False
    new_poll = SelectPoll
else:
    READABLE = select.POLLIN
    WRITABLE = select.POLLOUT
    CAN_POLL_PIPES = True

    def new_poll() -> select.poll:
        return select.poll()  # not an alias, because gevent may replace the function after this import
