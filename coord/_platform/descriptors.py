"""File descriptors that are closed automatically in every forked child, regardless of when the fork happens.

A child that kept them would hold its parent's locks and ports after the parent's death, and peers would not see the
parent's connections end.
"""

import os
import socket
from collections.abc import Callable
from contextlib import suppress

from coord._platform import files, forks

#: The owners with open file descriptors. A lock may be left open on purpose, so they are referenced strongly.
_owners: set[Descriptors] = set()


class Descriptors:
    """A set of open files that are closed automatically in every forked child."""

    def __init__(self) -> None:
        self._open: set[int] = set()

    def open(self, path: str, flags: int) -> int:
        """Open a file with `open_file`, and have forked children close it."""
        forks.register(self)
        with forks.postponed():
            descriptor = files.open_file(path, flags)
            self._open.add(descriptor)
            _owners.add(self)
        return descriptor

    def close(self, descriptor: int) -> None:
        """Close the file, unless the fork hook has already closed it.

        In that case the file descriptor may now refer to a different file.
        """
        with forks.postponed():
            if descriptor in self._open:
                self._open.discard(descriptor)
                if not self._open:
                    _owners.discard(self)
                files.close(descriptor)

    def _release_in_child(self) -> None:
        _owners.discard(self)
        while self._open:
            with suppress(OSError):
                os.close(self._open.pop())


class _Sockets:
    def __init__(self) -> None:
        self.open: forks.WeakOrderedSet[socket.socket] = forks.WeakOrderedSet()

    def _release_in_child(self) -> None:
        for one in self.open.all():
            # Unlike `close`, this does not wait for the files from `makefile`, which other threads of the parent have.
            if (descriptor := one.detach()) >= 0:
                with suppress(OSError):
                    os.close(descriptor)
        self.open.clear()


_sockets = _Sockets()


def owned_socket(make: Callable[[], socket.socket]) -> socket.socket:
    """Create a socket that is closed in every forked child. `make` creates the socket and must not block."""
    forks.register(_sockets)
    with forks.postponed():
        made = make()
        _sockets.open.add(made)
    return made


def owned_socket_pair() -> tuple[socket.socket, socket.socket]:
    """Create a socket pair like `socket.socketpair`. Every forked child closes both sockets."""
    with forks.postponed():
        one, other = socket.socketpair()
        return owned_socket(lambda: one), owned_socket(lambda: other)


def close_socket_if(descriptor: int, matches: Callable[[socket.socket], bool]) -> None:
    """Close a libzmq socket in a forked child, but only if `matches` recognizes it. libzmq may have closed the socket
    just before the fork, and the application may have reused the file descriptor."""
    with suppress(OSError):
        found = socket.socket(fileno=descriptor)
        try:
            if matches(found):
                found.close()
        finally:
            found.detach()
