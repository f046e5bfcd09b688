"""Starts a member's control server lazily, when the first command connects.

Until then, the server has no thread. The background thread watches the socket, and on the first connection passes it to
a new thread, which creates the server.
"""

import _thread
import errno
import os
import threading
import weakref
from functools import partial

from coord._backends.control.listener import Listener, address_in
from coord._backends.control.server import ControlServer
from coord._client.loop import Loop
from coord._concurrency.threads import ReentrantEvent
from coord._coordinator.coordinator import Coordinator
from coord._logs.logs import Log
from coord.errors import ConfigurationError
from coord.transports.address import Address

_log = Log("coord.host")

#: Seconds that `close` waits for a thread that is still creating the server.
_END_SECONDS = 1.0
#: Retry delay, in seconds, if no file descriptor or thread was available.
_RETRY_SECONDS = 0.5


class Control:
    """Starts the control server when the first command connects.

    Create this object before starting the background thread, which opens the socket.
    """

    def __init__(
        self,
        node: Coordinator,
        loop: Loop,
        address: Address | None,
        directory: str | None,
        *,
        bind: str | None,
        encrypted: bool,
    ) -> None:
        """Schedule the opening of the control socket.

        address: where to listen. If listening fails, `start` fails. None means the data directory, if its path allows.
        directory: the data directory. If None, the member accepts commands only at `address`.
        bind, encrypted: the member's listen address for peers, and whether it uses keys.
        """
        # Use a weak reference, so that coord can detect when the application no longer uses the member.
        self._node, self._loop = weakref.ref(node), loop
        self._address, self._directory = address, directory
        self._bind, self._encrypted = bind, encrypted
        self._pid = os.getpid()
        self._listener: Listener | None = None
        self._server: ControlServer | None = None
        #: Prevents creating a server once the member stops. Re-entrant, because a signal handler may call `stop`.
        self._lock = threading.RLock()
        self._ending = False
        #: `_starting` is true once a thread was started to create the server.
        #: `_start_finished` is set when that thread finishes.
        self._starting = False
        self._start_finished = ReentrantEvent()
        if address is not None or directory is not None:
            # Open the socket inside a loop iteration, because a fork waits for the current iteration to finish.
            # A posted function would run even after a failed start, when the transport is closed.
            loop.later(0.0, self._open)

    # -- on the loop's thread

    def _open(self) -> None:
        try:
            listener = self._listener = Listener(self._address or address_in(self._directory or ""))
        except ConfigurationError as error:
            if self._address is not None:
                raise
            _log.warning("%s: the coord command cannot reach this member: %s", self._loop.name, error)
            if getattr(error.__cause__, "errno", None) in (errno.EMFILE, errno.ENFILE):
                self._loop.later(_RETRY_SECONDS, self._open)
            return
        self._loop.at_end.append(partial(self._close_listener, listener))
        self._loop.periodic_tasks.append(partial(self._rebind, listener))
        self._watch(listener)

    def _rebind(self, listener: Listener) -> None:
        """Listen again if the socket file was deleted or replaced."""
        # If the whole data directory is gone, an essential task has failed the member. Do not recreate anything.
        if self._loop.engine.failure is not None or not self._lock.acquire(blocking=False):
            return
        try:
            if self._ending or (new := listener.renew()) is None:
                return
            self._loop.network.forget(listener.socket.fileno())
            listener.replace(new)
            if self._server is not None:
                self._server.listener_changed()
            elif not self._starting:
                self._watch(listener)
        finally:
            self._lock.release()

    def _watch(self, listener: Listener) -> None:
        descriptor = listener.socket.fileno()
        if descriptor >= 0:
            self._loop.network.watch(descriptor, partial(self._begin, listener, descriptor))

    def _begin(self, listener: Listener, descriptor: int) -> None:
        """Start a thread that creates the server. Called when the first command connects."""
        self._loop.network.forget(descriptor)
        with self._lock:
            if self._ending:
                return
            self._starting = True
            self._start_finished.clear()
            try:
                # `Thread.start` would wait until the new thread runs: for seconds, if many threads are busy.
                _thread.start_new_thread(self._serve, (listener,))
            except RuntimeError as error:
                self._retry_later(listener, error)

    def _close_listener(self, listener: Listener) -> None:
        """Close the listener when the event loop ends, or in a forked child.

        If the server has started in this process, it keeps the listener and returns errors until `close` is called.
        """
        if os.getpid() != self._pid or not self._starting:
            listener.close()

    # -- on a separate thread

    def _serve(self, listener: Listener) -> None:
        try:
            node = self._node()
            with self._lock:
                if not self._ending and node is not None:
                    self._server = ControlServer(
                        node, listener, self._directory, bind=self._bind, encrypted=self._encrypted
                    )
        except (OSError, RuntimeError) as error:
            self._retry_later(listener, error)
        self._start_finished.set()

    def _retry_later(self, listener: Listener, error: Exception) -> None:
        """Schedule a retry because no file descriptor or thread was available. The command waits in the meantime."""
        _log.warning("%s: cannot accept commands at the moment: %s. Retrying.", self._loop.name, error)
        self._starting = False
        self._loop.later(_RETRY_SECONDS, partial(self._watch, listener))

    @property
    def in_use(self) -> bool:
        """Whether a command is connected or holds a lock. If so, stopping the member would interrupt that command."""
        return self._server is not None and self._server.in_use

    # -- shutdown steps, in order

    def begin_shutdown(self) -> None:
        """Stop accepting commands, and ask the supervised programs to exit. Does not wait for them.

        Supervised programs are those started by `coord lock run` and `coord run-if-leader`.
        """
        with self._lock:
            self._ending = True
        if self._server is not None:
            self._server.begin_shutdown()

    def wait_for_programs(self, timeout: float) -> bool:
        """Wait until the supervised programs have exited.

        Returns False if some may keep running until their leases expire, in which case their locks must stay held.
        """
        return self._server is None or self._server.wait_for_programs(timeout)

    def close(self, timeout: float) -> None:
        """Give running commands `timeout` seconds to finish, then close all sockets.

        Call this after the event loop has ended.
        """
        self.begin_shutdown()
        if self._server is not None:
            self._server.close(timeout)
        elif self._starting:
            self._start_finished.wait(_END_SECONDS)
        if self._listener is not None:
            self._listener.close()
