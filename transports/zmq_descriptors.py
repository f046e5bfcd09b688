"""Tracks the eventfd and epoll descriptors inside libzmq, so that a forked child can close them.

libzmq cannot be called in a child, and reports only the descriptor of each socket. The descriptors of a context are
identified by their kinds and numbers: the kernel always assigns the lowest free one. If another thread opens a file at
the same moment, or the system is not Linux, they stay open in children. They hold no lock, port or connection.
"""

import io
import os
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress
from typing import Any

import zmq

from coord._platform import forks

_EVENTFD, _EPOLL = "anon_inode:[eventfd]", "anon_inode:[eventpoll]"
#: The descriptors that libzmq opens, in order: for a context or monitor, and for the threads of the first socket.
_MAILBOX, _THREADS = (_EVENTFD,), (_EVENTFD, _EPOLL) * 2


class _TrackedSocket(zmq.Socket[bytes]):
    # pyzmq treats attributes that the class does not declare as socket options.
    descriptor = -1
    _of_monitor: frozenset[int] = frozenset()
    context: TrackedContext

    def monitor(self, addr: Any, events: int = zmq.EVENT_ALL) -> None:
        """Start or stop the socket monitor, and track the file descriptor that libzmq opens for it."""
        opened: set[int] = set()
        with forks.postponed():
            self.context.descriptors -= self._of_monitor
            with _recording(opened, () if addr is None else _MAILBOX):
                super().monitor(addr, events)
            self._of_monitor = frozenset(opened)
            self.context.descriptors |= opened

    def close(self, linger: int | None = None) -> None:
        with forks.postponed():
            if self.descriptor >= 0:
                self.context.descriptors -= {self.descriptor, *self._of_monitor}
                self.descriptor = -1
            super().close(linger)


class TrackedContext(zmq.Context[zmq.Socket[bytes]]):
    """A libzmq context with one I/O thread. Its internal file descriptors are closed in every forked child."""

    descriptors: set[int] = set()  # noqa: RUF012 - declared for pyzmq, and replaced in each instance
    _has_threads = False

    def __init__(self) -> None:
        descriptors: set[int] = set()
        with _recording(descriptors, _MAILBOX):
            super().__init__(io_threads=1)
            self.descriptors = descriptors
            forks.register(self)

    def socket(self, socket_type: int, socket_class: Any = _TrackedSocket, **options: Any) -> zmq.Socket[bytes]:
        with _recording(self.descriptors, () if self._has_threads else _THREADS + _MAILBOX):
            made = super().socket(socket_type, socket_class, **options)
            self._has_threads = True
            made.descriptor = descriptor = made.fileno()
            self.descriptors.add(descriptor)
        return made

    def term(self) -> None:
        self.descriptors.clear()
        super().term()

    def _release_in_child(self) -> None:
        while self.descriptors:
            if _kind(descriptor := self.descriptors.pop()) in (_EVENTFD, _EPOLL):
                os.close(descriptor)


@contextmanager
def _recording(descriptors: set[int], kinds: tuple[str, ...]) -> Iterator[None]:
    """Add the file descriptors that libzmq opens during the `with` block to `descriptors`.

    Nothing is added unless the new descriptors match `kinds` and can be attributed to libzmq.
    """
    with forks.postponed():
        free = _lowest_free(len(kinds) + 1) if kinds else []
        yield
        if free and _lowest_free(1) == free[-1:] and _are_of_libzmq(free[:-1], kinds):
            descriptors.update(free[:-1])


def _are_of_libzmq(numbers: list[int], kinds: tuple[str, ...]) -> bool:
    """Return whether these file descriptors appear to belong to libzmq.

    They must have the expected kinds, and each epoll descriptor must be watching the descriptor that precedes it in the
    list.

    Comparing numbers is not enough, because another thread may have replaced an event loop at the same moment.
    """
    return tuple(map(_kind, numbers)) == kinds and all(
        _watches(numbers[place], numbers[place - 1]) for place, kind in enumerate(kinds) if kind == _EPOLL
    )


def _watches(epoll: int, descriptor: int) -> bool:
    with suppress(OSError), io.open(f"/proc/self/fdinfo/{epoll}", "rb") as file:
        return any(line.split()[:2] == [b"tfd:", b"%d" % descriptor] for line in file)
    return False


def _lowest_free(count: int) -> list[int]:
    """Return the numbers that the next `count` file descriptors will get, or an empty list if too few are free."""
    numbers = []
    with suppress(OSError), ExitStack() as opened:
        for _ in range(count):
            numbers.append(os.open(os.devnull, os.O_RDONLY))
            opened.callback(os.close, numbers[-1])
        return numbers
    return []


def _kind(descriptor: int) -> str:
    try:
        return os.readlink(f"/proc/self/fd/{descriptor}")
    except OSError:
        return ""
