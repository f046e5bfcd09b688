"""Tracks the eventfd and epoll descriptors inside libzmq, so that a forked child can close them.

libzmq cannot be called in a child, and reports only the descriptor of each socket. The descriptors of a context are
identified by their numbers: the kernel always assigns the lowest free one. If another thread opens a file at the same
moment, or the system is not Linux, they stay open in children. They hold no lock, port or connection.
"""

from __future__ import annotations

import os
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress
from typing import Any

import zmq

from coord.system import forks

#: Descriptors that libzmq opens for a new context, and with its first socket: two for each thread, and the socket's.
_FOR_CONTEXT, _FOR_FIRST_SOCKET = 1, 5


class _TrackedSocket(zmq.Socket[bytes]):
    # pyzmq takes attributes that the class does not declare for socket options.
    descriptor = -1
    _of_monitor: frozenset[int] = frozenset()
    context: TrackedContext

    def monitor(self, addr: Any, events: int = zmq.EVENT_ALL) -> None:
        """Start or stop the monitor, which has a socket inside libzmq."""
        opened: set[int] = set()
        with forks.postponed():
            self.context.descriptors -= self._of_monitor
            with _recording(opened, 0 if addr is None else 1):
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
    """A context with one I/O thread, whose internal descriptors every forked child closes."""

    descriptors: set[int] = set()  # noqa: RUF012 - declared for pyzmq, and replaced in each instance
    _has_threads = False

    def __init__(self) -> None:
        descriptors: set[int] = set()
        with _recording(descriptors, _FOR_CONTEXT):
            super().__init__(io_threads=1)
            self.descriptors = descriptors
            forks.mind(self)

    def socket(self, socket_type: int, socket_class: Any = _TrackedSocket, **options: Any) -> zmq.Socket[bytes]:
        with _recording(self.descriptors, 0 if self._has_threads else _FOR_FIRST_SOCKET):
            made = super().socket(socket_type, socket_class, **options)
            self._has_threads = True
            made.descriptor = descriptor = made.fileno()
            self.descriptors.add(descriptor)
        return made

    def term(self) -> None:
        self.descriptors.clear()
        super().term()

    def _let_go_in_child(self) -> None:
        while self.descriptors:
            if _is_anonymous(descriptor := self.descriptors.pop()):
                os.close(descriptor)


@contextmanager
def _recording(descriptors: set[int], count: int) -> Iterator[None]:
    """Add the `count` descriptors that the block opens to `descriptors`, unless it is uncertain which they are."""
    with forks.postponed():
        free = _lowest_free(count + 1) if count else []
        yield
        if free and _lowest_free(1) == free[-1:] and all(map(_is_anonymous, free[:-1])):
            descriptors.update(free[:-1])


def _lowest_free(count: int) -> list[int]:
    """Return the numbers that the next `count` descriptors will get, or no numbers if there are not that many."""
    numbers = []
    with suppress(OSError), ExitStack() as opened:
        for _ in range(count):
            numbers.append(os.open(os.devnull, os.O_RDONLY | os.O_CLOEXEC))
            opened.callback(os.close, numbers[-1])
        return numbers
    return []


def _is_anonymous(descriptor: int) -> bool:
    try:
        return os.readlink(f"/proc/self/fd/{descriptor}") in ("anon_inode:[eventfd]", "anon_inode:[eventpoll]")
    except OSError:
        return False
