"""A low-overhead poller that sleeps until a file descriptor is ready or another thread wakes it.

It uses epoll, or else `new_poll`, on file descriptors, including those of libzmq. This costs a fifth as much as
`zmq_poll` on sockets. However, libzmq's descriptors are edge-triggered, so each handler must drain its socket before
the next sleep.
"""

import contextlib
import math
import select
import socket
import sys
from collections.abc import Callable, Sequence
from functools import partial
from typing import Any

from coord._platform.green_threads import is_gevent_patched
from coord._platform.polling import CAN_POLL_PIPES, READABLE, new_poll
from coord._platform.posix import os
from coord.transports import nonblocking

_ONE = (1).to_bytes(8, sys.byteorder)
#: poll(2) takes an int of milliseconds.
_TIMEOUT_MAX = 3600.0


class Poller:
    """Waits for file descriptors to become ready. One thread sleeps in `poll`, and any thread may call `wake`.

    A wake-up makes a system call only while the owner sleeps. No wake-up is lost: the waker sets `_woken` and then
    reads `_parked`, and the owner sets `_parked` and then reads `_woken`, so at least one of them sees the other's
    write.
    """

    def __init__(self) -> None:
        # gevent switches to other greenlets in `poll(2)`, but not in epoll.
        self._has_epoll = sys.platform == "linux" and hasattr(select, "epoll") and not is_gevent_patched()
        self._poll: Any
        if sys.platform == "linux" and self._has_epoll:
            self._poll = select.epoll()
        else:
            self._poll = new_poll()
        self._handlers: dict[int, Callable[[], None]] = {}
        self._parked = False
        self._woken = False
        try:
            self._ends: _Ends | _SocketEnds | None = _Ends() if CAN_POLL_PIPES else _SocketEnds()
            if sys.platform == "linux" and self._has_epoll and self._ends.read_fd == self._ends.write_fd:
                # Each write to an eventfd is an edge, and it never fills up, so it need not be read.
                self._poll.register(self._ends.read_fd, select.EPOLLIN | select.EPOLLET)
            else:
                self.watch(self._ends.read_fd, self._drain_wakeups)
        except BaseException:
            self.close()  # a traceback may keep this object alive
            raise

    def watch(self, fd: int, handler: Callable[[], None], events: int = READABLE) -> None:
        """Call `handler` from `poll` whenever `fd` is ready. Replaces any earlier handler for `fd`."""
        (self._poll.modify if fd in self._handlers else self._poll.register)(fd, events)
        self._handlers[fd] = handler

    def forget(self, fd: int) -> None:
        """Stop watching `fd`, if it is watched. Call this before closing `fd`."""
        if self._handlers.pop(fd, None) is not None:
            self._poll.unregister(fd)

    def poll(self, timeout: float) -> None:
        """Sleep for up to `timeout` seconds, until a descriptor is ready or `wake` is called. Then run the handlers."""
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
        """Return a file descriptor that another poller can watch, or -1 if epoll is not in use.

        After `park`, the descriptor is readable whenever `poll` would not block.
        """
        return int(self._poll.fileno()) if self._has_epoll else -1

    def park(self) -> bool:
        """Prepare to sleep in another poller that watches `fileno`. Return False if a wake-up is already pending."""
        self._parked = True
        return not self._woken

    def wake(self) -> None:
        """Interrupt the current or next `poll`. Safe in any thread or signal handler, even after `close`."""
        self._woken = True
        if self._parked:
            try:
                # Other callers need not write too, since the sleeper is already waking: each write releases the GIL.
                self._parked = False
            finally:
                self._write()

    def _write(self) -> None:
        ends = self._ends
        if type(ends) is _SocketEnds:
            ends.write(_ONE)
        elif ends is not None:
            nonblocking.write(ends.write_fd, _ONE)  # if it is full, the sleeper cannot miss it

    def close(self) -> None:
        """Release the file descriptors. Idempotent."""
        self._parked = False
        self._ends = None
        self._handlers.clear()
        if self._has_epoll:
            self._poll.close()

    def abandon(self) -> None:
        """Close the poller in a forked child, even if a thread of the parent was in the middle of `wake`."""
        ends = self._ends
        self.close()
        if ends is not None:
            ends.close()

    def _drain_wakeups(self) -> None:
        if self._ends is not None:
            with contextlib.suppress(BlockingIOError):
                self._ends.read(4096)


class _Ends:
    """The read and write ends of the wake-up channel. The constructor may raise OSError.

    The descriptors are closed when the last reference is dropped. Otherwise, a late wake-up could write to a file that
    has reused the number. A lock would also prevent that, but could deadlock: its holder may be interrupted by a signal
    handler that waits for a result, which another thread can deliver only through a wake-up.
    """

    read_fd = write_fd = -1

    def __init__(self) -> None:
        self.read_fd, self.write_fd = _open_wake_fds()
        self.read = partial(os.read, self.read_fd)

    def close(self) -> None:
        fds, self.read_fd, self.write_fd = {self.read_fd, self.write_fd}, -1, -1
        for fd in fds - {-1}:
            os.close(fd)

    __del__ = close


class _SocketEnds:
    """Like `_Ends`, for a system that can poll only sockets."""

    _pair: tuple[socket.socket, ...] = ()

    def __init__(self) -> None:
        reader, writer = self._pair = socket.socketpair()
        reader.setblocking(False)
        writer.setblocking(False)
        if writer.family in (socket.AF_INET, socket.AF_INET6):
            writer.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        self.read_fd = reader.fileno()
        self.write_fd = writer.fileno()
        self.read = reader.recv
        self.write = partial(nonblocking.send, writer)

    def close(self) -> None:
        for end in self._pair:
            end.close()

    __del__ = close


def wait_readable(descriptors: Sequence[int], seconds: float) -> list[int]:
    """Wait up to `seconds`, which may be infinite, and return the descriptors that are readable or at EOF.

    This is for threads without a poller. `select.select` cannot handle descriptors numbered 1024 or higher. On
    Windows, the descriptors must be sockets.
    """
    poll = new_poll()
    for descriptor in descriptors:
        poll.register(descriptor, READABLE)
    # Round up, to avoid repeated wake-ups just before the deadline.
    timeout = None if seconds == math.inf else max(0, math.ceil(min(seconds, 1e6) * 1000))
    return [descriptor for descriptor, _ in poll.poll(timeout)]


def _open_wake_fds() -> tuple[int, int]:
    """Return the read and write ends: an eventfd where available, otherwise a pipe. May raise OSError."""
    if sys.platform == "linux" and hasattr(os, "eventfd"):
        fd = os.eventfd(0, os.EFD_NONBLOCK | os.EFD_CLOEXEC)
        return fd, fd
    read_fd, write_fd = os.pipe()
    os.set_blocking(read_fd, False)
    os.set_blocking(write_fd, False)
    return read_fd, write_fd
