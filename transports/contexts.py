"""The contexts of libzmq: each has two threads, which send and receive. A member has one of its own. All clients of a
process share one, because there may be hundreds of them.
"""

from __future__ import annotations

import os
import threading

import zmq

from coord.transports.room import CONTEXT, check_room
from coord.transports.zmq_descriptors import TrackedContext

#: Seconds that libzmq's threads may take to end, out of the second in which a transport's `close` must return.
TERM_TIMEOUT = 0.7
#: Each connection takes three sockets of libzmq: enough for as many descriptors as a process can have.
_SOCKETS_MAX = 65_535


class _Shared:
    """The context that all dialers of one process use, for as long as there is one."""

    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._context: zmq.Context[zmq.Socket[bytes]] | None = None
        self._users = 0

    def take(self) -> zmq.Context[zmq.Socket[bytes]]:
        with self._lock:
            if self._context is None:
                self._context = new_context()
                self._context.set(zmq.MAX_SOCKETS, _SOCKETS_MAX)
            self._users += 1
            return self._context

    def give_back(self) -> None:
        with self._lock:
            self._users -= 1
            if self._users:
                return
            context, self._context = self._context, None
        assert context is not None
        terminate(context)


#: By process: a forked child has none of the threads, and must not touch its parent's context, not even to end it. So
#: that is kept in `_orphans`, out of the way of a later process with the parent's number.
_shared: dict[int, _Shared] = {}
_orphans: list[_Shared] = []


def new_context() -> zmq.Context[zmq.Socket[bytes]]:
    """Return a new context. Raises OSError if the process has too few file descriptors left."""
    check_room(CONTEXT)
    return TrackedContext()


def take() -> zmq.Context[zmq.Socket[bytes]]:
    """The context that the clients of this process share. Each has to give it back."""
    return _shared.setdefault(os.getpid(), _Shared()).take()


def give_back() -> None:
    """The caller has closed its sockets. The last one ends the context."""
    _shared[os.getpid()].give_back()


def abandon() -> None:
    """In a forked child: the context is the parent's. Harmless to repeat."""
    for pid in _shared.keys() - {os.getpid()}:
        _orphans.append(_shared.pop(pid))


def terminate(context: zmq.Context[zmq.Socket[bytes]]) -> None:
    """End the context's threads. It takes a millisecond; if libzmq should ever hang, the host does not."""
    thread = threading.Thread(target=context.term, name="coord-zmq-term", daemon=True)
    try:
        thread.start()
    except RuntimeError:
        # There is no thread to be had: too many, or the interpreter ends. Better a small risk than what is left behind.
        context.term()
    else:
        thread.join(TERM_TIMEOUT)
