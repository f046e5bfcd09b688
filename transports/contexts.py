"""Manages libzmq contexts, each of which runs two threads. A member has its own context. All clients of a process share
one context, because there may be hundreds of clients.
"""

import os
import threading

import zmq

from coord._platform.own_threads import new_thread
from coord.transports.descriptor_limit import CONTEXT, check_free_descriptors
from coord.transports.zmq_descriptors import TrackedContext

#: Seconds that libzmq's threads may take to end, out of the second in which a transport's `close` must return.
TERM_TIMEOUT = 0.7
#: Each connection uses three libzmq sockets. This limit is high enough that file descriptors run out first.
_SOCKETS_MAX = 65_535


class _SharedContext:
    """The reference-counted libzmq context that all client transports in a process share."""

    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._context: zmq.Context[zmq.Socket[bytes]] | None = None
        self._users = 0

    def acquire(self) -> zmq.Context[zmq.Socket[bytes]]:
        with self._lock:
            if self._context is None:
                self._context = new_context()
                self._context.set(zmq.MAX_SOCKETS, min(_SOCKETS_MAX, int(self._context.get(zmq.SOCKET_LIMIT))))
            self._users += 1
            return self._context

    def release(self) -> None:
        with self._lock:
            self._users -= 1
            if self._users:
                return
            context, self._context = self._context, None
        assert context is not None
        terminate(context)


#: Contexts by PID. A forked child has none of libzmq's threads, and must not use or terminate its parent's context.
#: That context moves to `_orphans`, so that a later process that reuses the parent's PID does not find it.
_shared: dict[int, _SharedContext] = {}
_orphans: list[_SharedContext] = []


def new_context() -> zmq.Context[zmq.Socket[bytes]]:
    """Return a new context. Raises OSError if the process has too few file descriptors left."""
    check_free_descriptors(CONTEXT)
    return TrackedContext()


def acquire() -> zmq.Context[zmq.Socket[bytes]]:
    """Return the context that this process's clients share. Each caller must release it with `release`."""
    return _shared.setdefault(os.getpid(), _SharedContext()).acquire()


def release() -> None:
    """Release the shared context after closing all sockets. The last release terminates the context."""
    _shared[os.getpid()].release()


def abandon() -> None:
    """Stop using the parent's context in a forked child, without terminating it. Idempotent."""
    for pid in _shared.keys() - {os.getpid()}:
        _orphans.append(_shared.pop(pid))


def terminate(context: zmq.Context[zmq.Socket[bytes]]) -> None:
    """Terminate the context's threads. This normally takes a millisecond, but has a timeout in case libzmq hangs."""
    thread = new_thread(context.term, name="coord-zmq-term")
    try:
        thread.start()
    except RuntimeError:
        # No thread can start (too many threads, or interpreter shutdown). Accept a small risk of hanging to avoid a
        # leak.
        context.term()
    else:
        thread.join(TERM_TIMEOUT)
