"""Waits until a process on this machine stops listening, without polling.

The kernel ends a connection when its listener closes, even if the connection was never accepted. An unused connection
therefore reports the exit of a process that is paused or still starting, also in another container.
"""

import math
import socket
import sys
from collections.abc import Callable
from contextlib import ExitStack

from coord._concurrency.threads import ReentrantEvent
from coord._platform import forks
from coord._platform.clock import clock
from coord._platform.descriptors import owned_socket
from coord._platform.interrupts import ignoring, reraise_interrupt
from coord._platform.sockets import AF_UNIX
from coord.transports.address import Target
from coord.transports.poller import Poller

#: Whether a Unix socket can have a name that is not a file.
HAS_ABSTRACT_NAMES = sys.platform == "linux"
#: Seconds between two calls of the caller's own check, which finds the changes that no socket reports.
_CHECK_SECONDS = 2.0
#: The timeout for connecting to a loopback port. Windows takes seconds to report a refusal.
_CONNECT_SECONDS = 0.05


def await_hangup(
    target: Target,
    interrupt: ReentrantEvent,
    *,
    timeout: float = math.inf,
    check: Callable[[], bool] = lambda: True,
    on_silence: Callable[[bool], None] = lambda is_silent: None,
) -> bool:
    """Connect to `target`, and sleep until it hangs up, `interrupt` is set, `timeout` passes or `check` returns False.

    Return False if there is no connection to wait for, so that the caller has to poll.

    on_silence: called before each sleep with whether `target` has yet to send anything, and with False at the end.
    """
    deadline = clock() + timeout
    with ignoring(OSError), ExitStack() as cleanup:
        connection = cleanup.enter_context(owned_socket(lambda: socket.socket(target.family, socket.SOCK_STREAM)))
        connection.settimeout(0.0 if target.family == AF_UNIX else _CONNECT_SECONDS)
        connection.connect(target.sockaddr)
        connection.setblocking(False)
        watch = _Watch(connection, cleanup)
        interrupt.listeners.append(watch.poller.wake)
        cleanup.callback(interrupt.listeners.remove, watch.poller.wake)
        cleanup.callback(on_silence, False)
        while watch.is_open and not interrupt.is_set() and (left := deadline - clock()) > 0 and check():
            on_silence(watch.is_silent)
            watch.poller.poll(min(left, _CHECK_SECONDS))
        return True
    return False


class _Watch:
    """A poller for one connection. `cleanup` closes the poller."""

    def __init__(self, connection: socket.socket, cleanup: ExitStack) -> None:
        self._connection = connection
        self.is_open = self.is_silent = True
        with forks.postponed():
            self.poller = Poller()
            cleanup.callback(self.poller.close)
            forks.register(self)
        self.poller.watch(connection.fileno(), self._discard_input)

    def _discard_input(self) -> None:
        """Read the greeting that a member sends when it accepts a connection, or the end of the connection."""
        try:
            self.is_open = bool(self._connection.recv(4096))
            self.is_silent = False
        except OSError as error:
            reraise_interrupt(error)
            self.is_open = isinstance(error, BlockingIOError)

    def _release_in_child(self) -> None:
        self.is_open = False  # a greenlet continues in the child
        self.poller.abandon()
