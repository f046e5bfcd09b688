"""Sleeps until a file descriptor is ready or another thread wakes the sleeper, at little cost.

It uses epoll, or else `poll(2)`, over descriptors, libzmq's included: that costs a fifth of `zmq_poll` over sockets.
The price: libzmq's are edge-triggered, so each handler must drain its socket before the next sleep.
What must not live here: sockets of any kind.
"""

from __future__ import annotations

import contextlib
import math
import os
import select
import sys
from collections.abc import Callable, Sequence
from typing import Any

from coord.system.green_threads import instead_of_threads
from coord.transports import nonblocking

_ONE = (1).to_bytes(8, sys.byteorder)
#: poll(2) takes an int of milliseconds.
_TIMEOUT_MAX = 3600.0


class Poller:
    """One thread sleeps in `poll`; any thread may `wake` it.

    A wake-up is a system call only while the owner sleeps. No wake-up is lost: the waker sets `_woken` and then looks
    at `_parked`, the owner sets `_parked` and then looks at `_woken`, so at least one of them sees the other.
    """

    def __init__(self) -> None:
        # gevent lets other greenlets go on in `poll(2)` only.
        self._has_epoll = hasattr(select, "epoll") and not instead_of_threads()
        self._poll: Any = select.epoll() if self._has_epoll else select.poll()
        self._handlers: dict[int, Callable[[], None]] = {}
        self._parked = False
        self._woken = False
        self._ends: _Ends | None = _Ends()
        if self._has_epoll and self._ends.read_fd == self._ends.write_fd:
            # Each write to an eventfd is an edge, and it never fills up, so it need not be read.
            self._poll.register(self._ends.read_fd, select.EPOLLIN | select.EPOLLET)
        else:
            self.watch(self._ends.read_fd, self._swallow)

    def watch(self, fd: int, handler: Callable[[], None], events: int = select.POLLIN) -> None:
        """Call `handler` from `poll` whenever `fd` is ready. It replaces an earlier watch."""
        (self._poll.modify if fd in self._handlers else self._poll.register)(fd, events)
        self._handlers[fd] = handler

    def forget(self, fd: int) -> None:
        """End the watch, if there is one. Call it before `fd` is closed."""
        if self._handlers.pop(fd, None) is not None:
            self._poll.unregister(fd)

    def poll(self, timeout: float) -> None:
        """Sleep until something is ready or `wake`, at most `timeout` seconds; then run the handlers."""
        self._parked = True
        if self._woken or timeout < 0.0:
            timeout = 0.0
        elif timeout > _TIMEOUT_MAX:
            timeout = _TIMEOUT_MAX
        ready = self._poll.poll(timeout, len(self._handlers) + 1) if self._has_epoll else self._poll.poll(timeout * 1e3)
        self._parked = False
        self._woken = False
        for fd, _ in ready:
            # An earlier handler may have ended this one's watch.
            handler = self._handlers.get(fd)
            if handler is not None:
                handler()

    def fileno(self) -> int:
        """A descriptor that is readable when `poll` would return at once, after `park`; -1 if the system has none."""
        return int(self._poll.fileno()) if self._has_epoll else -1

    def park(self) -> bool:
        """The owner goes to sleep elsewhere, where it watches `fileno`. False: it must not, as it was woken before."""
        self._parked = True
        return not self._woken

    def wake(self) -> None:
        """End the current or next `poll` at once. From any thread or signal handler, also after `close`."""
        self._woken = True
        if self._parked:
            try:
                # Other callers need not write too, since the sleeper is already waking: each write releases the GIL.
                self._parked = False
            finally:
                self._write()

    def _write(self) -> None:
        ends = self._ends
        if ends is not None:
            nonblocking.write(ends.write_fd, _ONE)  # if it is full, the sleeper cannot miss it

    def close(self) -> None:
        """Let go of the descriptors. Idempotent."""
        self._parked = False
        self._ends = None
        self._handlers.clear()
        if self._has_epoll:
            self._poll.close()

    def abandon(self) -> None:
        """`close` in a forked child, where a thread that no longer exists may have been about to wake."""
        ends = self._ends
        self.close()
        if ends is not None:
            ends.close()

    def _swallow(self) -> None:
        if self._ends is not None:
            with contextlib.suppress(BlockingIOError):
                os.read(self._ends.read_fd, 4096)


class _Ends:
    """What a wake-up is written to and read from. Raises OSError.

    Closed once nobody refers to it any more. Otherwise a late wake-up could write into a file that has since got the
    number. A lock would prevent that, too, but whoever holds it may stand still, in a signal handler that waits for
    what another thread can tell only by a wake-up.
    """

    read_fd = write_fd = -1

    def __init__(self) -> None:
        self.read_fd, self.write_fd = _open_wake_fds()

    def close(self) -> None:
        fds, self.read_fd, self.write_fd = {self.read_fd, self.write_fd}, -1, -1
        for fd in fds - {-1}:
            os.close(fd)

    __del__ = close


def wait_readable(descriptors: Sequence[int], seconds: float) -> list[int]:
    """Returns the descriptors that can be read or have ended; none after `seconds` (infinity: waits for ever). For
    threads without a poller; `select.select` does not take the descriptors of a process that has more than 1024."""
    poll = select.poll()
    for descriptor in descriptors:
        poll.register(descriptor, select.POLLIN)
    # Rounded up: otherwise it would wake just before the time, again and again.
    timeout = None if seconds == math.inf else max(0, math.ceil(min(seconds, 1e6) * 1000))
    return [descriptor for descriptor, _ in poll.poll(timeout)]


def _open_wake_fds() -> tuple[int, int]:
    """The ends to read from and to write to: one eventfd where there is one, a pipe elsewhere. Raises OSError."""
    if sys.platform == "linux" and hasattr(os, "eventfd"):
        fd = os.eventfd(0, os.EFD_NONBLOCK | os.EFD_CLOEXEC)
        return fd, fd
    read_fd, write_fd = os.pipe()
    os.set_blocking(read_fd, False)
    os.set_blocking(write_fd, False)
    return read_fd, write_fd
